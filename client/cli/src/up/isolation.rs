//! Keeps an environment or a preview away from the data and the traffic of production.

use muster_wire::FunctionSpec;
use serde_json::{Value, json};

use super::{chosen_name, random_secrets};
use crate::failure::Failure;
use crate::function_file::FunctionFile;
use crate::output::note;

/// The keys that name a secret, a service, or another function.
pub(super) const REACHING: [&str; 7] =
    ["secrets", "services", "calls", "sends_events_to", "on_success", "on_failure", "webhook"];
/// The keys through which production gets its requests.
const RECEIVING: [&str; 2] = ["routes", "events"];

/// The file of an environment. It has only those ways to production that its own table names.
pub(super) fn environment(production: &FunctionFile, name: &str) -> Result<FunctionFile, Failure> {
    let mut file = production.in_environment(name)?;
    let is_told = |key: &str, entry: Option<&str>| production.sets(name, key, entry);
    let withheld = withhold(&mut file, REACHING.iter().chain(&RECEIVING), is_told);
    file.withheld.extend(production.spec.secret_env.keys().cloned());
    give_own_keys(&mut file, |variable| is_told("secret_env", Some(variable)));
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

/// Removes `keys`, and the variables that may lead to data, unless `is_told` for a key and its entry. Returns what it has removed.
pub(super) fn withhold<'k>(
    file: &mut FunctionFile,
    keys: impl IntoIterator<Item = &'k &'k str>,
    is_told: impl Fn(&str, Option<&str>) -> bool,
) -> Vec<String> {
    let mut removed = Vec::new();
    for (key, variable) in
        ways_to_data(&file.spec).into_iter().filter(|(key, name)| !is_told(key, Some(name)))
    {
        file.spec.env.remove(&variable);
        file.spec.secret_env.remove(&variable);
        removed.push(format!("`{key}.{variable}`"));
        file.withheld.insert(variable);
    }
    let had_webhook = file.spec.webhook.is_some();
    removed.extend(remove(&mut file.spec, keys.into_iter().copied().filter(|key| !is_told(key, None))));
    // A webhook refuses unsigned requests even where the function is public.
    if had_webhook && file.spec.webhook.is_none() {
        if std::mem::take(&mut file.spec.public) {
            removed.push("`public`".to_owned());
        }
        removed.extend(remove(&mut file.spec, ["public_paths"]));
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

/// The key and the name of each variable that may lead to a database, a queue or an account elsewhere.
pub(super) fn ways_to_data(spec: &FunctionSpec) -> Vec<(&'static str, String)> {
    let secret = spec.secret_env.iter().filter(|(_, secret)| !random_secrets::is_random(secret));
    // A URL without a host, such as `sqlite:///data/db`, is a file of the instance.
    let is_address = |(name, value): &(&String, &String)| {
        name.ends_with("_HOST")
            || *name == "PGHOST"
            || value.split_once("://").is_some_and(|(scheme, rest)| {
                !rest.starts_with('/') || !(scheme.starts_with("sqlite") || scheme == "file")
            })
    };
    let plain = spec.env.iter().filter(is_address).map(|(name, _)| ("env", name.clone()));
    secret.map(|(name, _)| ("secret_env", name.clone())).chain(plain).collect()
}

/// Replaces the random keys, so that a cookie of one function is not valid for the other.
pub(super) fn give_own_keys(file: &mut FunctionFile, is_told: impl Fn(&str) -> bool) {
    for (variable, secret) in &mut file.spec.secret_env {
        if random_secrets::is_random(secret) && !is_told(variable) {
            *secret = random_secrets::name_for(&file.name, variable);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_function_that_loses_its_webhook_is_not_left_open() {
        const WEBHOOK: &str = "webhook = { scheme = 'github', secret = 'hook' }";
        for (more, is_told, is_public) in [(WEBHOOK, false, false), (WEBHOOK, true, true), ("", false, true)]
        {
            let text = format!("name = 'a'\ncommand = ['b']\npublic = true\n{more}");
            let mut file = crate::function_file::parse(&text, false).unwrap();
            withhold(&mut file, &REACHING, |_, _| is_told);
            assert_eq!(file.spec.public, is_public, "{more}, told: {is_told}");
        }
    }
}
