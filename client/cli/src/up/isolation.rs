//! Keeps an environment or a preview away from the data and the traffic of production.

use muster_client::api::FunctionSpec;
use serde_json::{Value, json};

use super::{chosen_name, own_secrets};
use crate::failure::Failure;
use crate::function_file::FunctionFile;
use crate::output::note;

/// The keys that name a secret, a service, or another function.
pub(super) const REACHING: [&str; 7] =
    ["secrets", "services", "calls", "sends_events_to", "on_success", "on_failure", "webhook"];
/// The keys through which production gets its requests.
const RECEIVING: [&str; 2] = ["routes", "events"];

/// The file of an environment. Of these keys, it has only those that its own table names.
pub(super) fn environment(production: &FunctionFile, name: &str) -> Result<FunctionFile, Failure> {
    let mut file = production.in_environment(name)?;
    own_secrets::replace_keys(&mut file, &production.name, |key, variable, _| {
        production.sets(name, key, Some(variable))
    });
    let withheld =
        withhold(&mut file, REACHING.iter().chain(&RECEIVING), |key| production.sets(name, key, None));
    file.withheld.extend(production.spec.secret_env.keys().cloned());
    chosen_name::rename(&mut file.spec, &production.name, &file.name);
    note(&format!("deploying the environment `{name}` as `{}`", file.name));
    if !withheld.is_empty() {
        note(&format!(
            "  it does not get production's {}: set what it needs in `[environments.{name}]`",
            withheld.join(", ")
        ));
    }
    Ok(file)
}

/// Removes `keys`, unless `is_told` for one. Returns what it has removed.
///
/// A secret file stays if a variable or a mount has its path, because [`inheritance`](super::inheritance) judges that.
pub(super) fn withhold<'k>(
    file: &mut FunctionFile,
    keys: impl IntoIterator<Item = &'k &'k str>,
    is_told: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut removed = Vec::new();
    for (key, accessory) in &mut file.spec.accessories {
        let key = format!("accessories.{key}.secrets");
        let is_named = |secret: &String| own_secrets::has_path(&accessory.env, &accessory.container, secret);
        if !is_told(&key) && !accessory.secrets.iter().all(is_named) {
            accessory.secrets.retain(is_named);
            removed.push(format!("`{key}`"));
        }
    }
    let spec = &mut file.spec;
    let named: Vec<String> =
        spec.secrets.extract_if(.., |it| own_secrets::has_path(&spec.env, &spec.container, it)).collect();
    let had_webhook = spec.webhook.is_some();
    removed.extend(remove(spec, keys.into_iter().copied().filter(|key| !is_told(key))));
    spec.secrets.extend(named);
    // A webhook refuses unsigned requests even where the function is public.
    if had_webhook && spec.webhook.is_none() {
        if std::mem::take(&mut spec.public) {
            removed.push("`public`".to_owned());
        }
        removed.extend(remove(spec, ["public_paths"]));
    }
    removed
}

/// Resets these keys. Returns those that were set, in backticks.
pub(super) fn remove<'k>(spec: &mut FunctionSpec, keys: impl IntoIterator<Item = &'k str>) -> Vec<String> {
    let mut fields = json!(spec);
    let mut removed = Vec::new();
    for key in keys {
        if is_set(&fields[key]) {
            fields.as_object_mut().expect("a spec is an object").remove(key);
            removed.push(format!("`{key}`"));
        }
    }
    *spec = serde_json::from_value(fields).expect("every field has a default");
    removed
}

pub(super) fn is_set(value: &Value) -> bool {
    !value.is_null() && value.as_array().is_none_or(|items| !items.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn staging(keys: &str) -> FunctionSpec {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("function.toml");
        std::fs::write(&path, format!("name = 'a'\nimage = 'b'\n{keys}")).unwrap();
        environment(&crate::function_file::read(&path, false).unwrap(), "staging").unwrap().spec
    }

    #[test]
    fn an_app_and_its_accessory_share_a_new_password() {
        let spec = staging(
            "secret_env = { A = 'random.a.db', B = 'chosen', C = 'maps' }\n\
             [accessories.db]\nimage = 'c'\nsecrets = ['key']\nsecret_env = { X = 'random.a.db', Y = 'chosen', Z = 'z' }\n\
             [environments.staging]\naccessories.db.secret_env.Z = 'z'",
        );
        let db = &spec.accessories["db"];
        assert_eq!(
            json!(spec.secret_env),
            json!({"A": "random.a-staging.db", "B": "random.a-staging.chosen", "C": "maps"})
        );
        assert_eq!(
            json!(db.secret_env),
            json!({"X": "random.a-staging.db", "Y": "random.a-staging.chosen", "Z": "z"})
        );
        assert!(db.secrets.is_empty());
    }

    #[test]
    fn a_secret_file_stays_only_with_a_variable_that_names_it() {
        let spec = staging(
            "secrets = ['compose.a.db', 'compose.a.payments']\nenv.A = '/run/secrets/compose.a.db'\n[environments.staging]",
        );
        assert_eq!(spec.secrets, ["compose.a.db"]);
    }

    #[test]
    fn a_function_that_loses_its_webhook_is_not_left_open() {
        const WEBHOOK: &str = "webhook = { scheme = 'github', secret = 'hook' }";
        for (more, is_told, is_public) in [(WEBHOOK, false, false), (WEBHOOK, true, true), ("", false, true)]
        {
            let text = format!("name = 'a'\ncommand = ['b']\npublic = true\n{more}");
            let mut file = crate::function_file::parse(&text, false).unwrap();
            withhold(&mut file, &REACHING, |_| is_told);
            assert_eq!(file.spec.public, is_public, "{more}, told: {is_told}");
        }
    }
}
