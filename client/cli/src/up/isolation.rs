//! Keeps an environment or a preview away from the data and the traffic of production.

use std::collections::BTreeMap;

use muster_client::api::FunctionSpec;
use muster_project::random_secrets::is_of_compose;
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
/// In the variables of a server, these hosts say where it listens or whom it admits.
const LISTENING: [&str; 4] = ["0.0.0.0", "127.0.0.1", "localhost", "%"];

type Variables = BTreeMap<String, String>;

/// The file of an environment. It has only those ways to production that its own table names.
pub(super) fn environment(production: &FunctionFile, name: &str) -> Result<FunctionFile, Failure> {
    let mut file = production.in_environment(name)?;
    let is_told = |key: &str, entry: Option<&str>| production.sets(name, key, entry);
    give_own_keys(&mut file, &production.name, |key, variable, _| is_told(key, Some(variable)));
    let withheld = withhold(&mut file, REACHING.iter().chain(&RECEIVING), is_told);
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
        let spec = &mut file.spec;
        let tables = match key.split('.').nth(1).and_then(|accessory| spec.accessories.get_mut(accessory)) {
            Some(accessory) => [&mut accessory.env, &mut accessory.secret_env],
            None => [&mut spec.env, &mut spec.secret_env],
        };
        for table in tables {
            table.remove(&variable);
        }
        removed.push(format!("`{key}.{variable}`"));
        file.withheld.insert(variable);
    }
    for (key, accessory) in &mut file.spec.accessories {
        let key = format!("accessories.{key}.secrets");
        if !is_told(&key, None) && !accessory.secrets.iter().all(|secret| is_of_compose(secret)) {
            accessory.secrets.retain(|secret| is_of_compose(secret));
            removed.push(format!("`{key}`"));
        }
    }
    // The app and its own accessory read the same password from such a file.
    let mounted: Vec<String> = file.spec.accessories.values().flat_map(|it| it.secrets.clone()).collect();
    let shared: Vec<String> =
        file.spec.secrets.extract_if(.., |it| is_of_compose(it) && mounted.contains(it)).collect();
    let had_webhook = file.spec.webhook.is_some();
    removed.extend(remove(&mut file.spec, keys.into_iter().copied().filter(|key| !is_told(key, None))));
    file.spec.secrets.extend(shared);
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
pub(super) fn ways_to_data(spec: &FunctionSpec) -> Vec<(String, String)> {
    let own_hosts: Vec<&str> = (spec.accessories.iter())
        .flat_map(|(key, accessory)| accessory.aliases.iter().chain([key]))
        .map(String::as_str)
        .collect();
    let mut ways = ways_in("", &spec.env, &spec.secret_env, &own_hosts);
    let own_hosts = [own_hosts.as_slice(), LISTENING.as_slice()].concat();
    for (key, accessory) in &spec.accessories {
        ways.extend(ways_in(
            &format!("accessories.{key}."),
            &accessory.env,
            &accessory.secret_env,
            &own_hosts,
        ));
    }
    ways
}

fn ways_in(
    table: &str,
    env: &Variables,
    secret_env: &Variables,
    own_hosts: &[&str],
) -> Vec<(String, String)> {
    let secret =
        secret_env.iter().filter(|(_, secret)| !random_secrets::is_random(secret) && !is_of_compose(secret));
    let is_own = |host: &str| own_hosts.iter().any(|own| own.eq_ignore_ascii_case(host));
    let plain = env.iter().filter(|(name, value)| host_in(name, value).is_some_and(|host| !is_own(host)));
    (secret.map(|(name, _)| (format!("{table}secret_env"), name.clone())))
        .chain(plain.map(|(name, _)| (format!("{table}env"), name.clone())))
        .collect()
}

/// The host of a variable that holds an address, without `.internal`.
fn host_in<'a>(name: &str, value: &'a str) -> Option<&'a str> {
    let is_host = name.ends_with("_HOST") || name == "PGHOST";
    // A URL without a host, such as `sqlite:///data/db`, is a file of the instance.
    let is_file = |scheme: &str, rest: &str| {
        rest.starts_with('/') && (scheme.starts_with("sqlite") || scheme == "file")
    };
    let address = match value.split_once("://") {
        Some((scheme, rest)) if !is_file(scheme, rest) => {
            rest.split(['/', '?']).next()?.rsplit('@').next()?
        }
        _ if is_host => value,
        _ => return None,
    };
    let host = address.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    let host = host.map_or(address, |(host, _)| host);
    Some(host.strip_suffix(".internal").unwrap_or(host))
}

/// Replaces the random keys, so that a cookie of one function is not valid for the other, and the secrets of accessories, which
/// start without data. `keeps` gets a key of the file, a variable and its secret.
pub(super) fn give_own_keys(
    file: &mut FunctionFile,
    original: &str,
    keeps: impl Fn(&str, &str, &str) -> bool,
) {
    let mut passwords = BTreeMap::new();
    for (key, accessory) in &mut file.spec.accessories {
        for (variable, secret) in &mut accessory.secret_env {
            if !is_of_compose(secret) && !keeps(&format!("accessories.{key}.secret_env"), variable, secret) {
                let own = random_secrets::name_in(&file.name, original, secret);
                passwords.insert(std::mem::replace(secret, own.clone()), own);
            }
        }
    }
    for (variable, secret) in &mut file.spec.secret_env {
        if keeps("secret_env", variable, secret) {
            continue;
        }
        if let Some(own) = passwords.get(secret.as_str()) {
            secret.clone_from(own);
        } else if random_secrets::is_random(secret) {
            *secret = random_secrets::name_for(&file.name, variable);
        }
    }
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
    fn an_environment_keeps_only_the_addresses_of_its_own_accessories() {
        for (variable, is_kept) in [
            ("A = 'postgres://me@db:5432/x?a=b'", true),
            ("A = 'redis://db.internal'", true),
            ("A_HOST = 'db:5432'", true),
            ("PGHOST = 'pg'", true),
            ("A = 'sqlite:///data/db'", true),
            ("A = 'postgres://db@db.example/db'", false),
            ("A = 'postgres://db:5432,other:5432/x'", false),
            ("A = 'postgres:///x'", false),
            ("A_HOST = 'other.internal'", false),
        ] {
            let spec = staging(&format!(
                "env.{variable}\n[accessories.db]\nimage = 'c'\naliases = ['pg']\nenv.{variable}\n[environments.staging]"
            ));
            assert_eq!(!spec.env.is_empty(), is_kept, "{variable}");
            assert_eq!(spec.accessories["db"].env, spec.env, "{variable}");
        }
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
            json!({"A": "random.a-staging.db", "B": "random.a-staging.chosen"})
        );
        assert_eq!(
            json!(db.secret_env),
            json!({"X": "random.a-staging.db", "Y": "random.a-staging.chosen", "Z": "z"})
        );
        assert!(db.secrets.is_empty());
    }

    #[test]
    fn an_app_keeps_the_password_file_of_its_accessory() {
        let spec = staging(
            "secrets = ['compose.a.db', 'compose.a.payments']\n\
             [accessories.db]\nimage = 'c'\nsecrets = ['compose.a.db']\n[environments.staging]",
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
            withhold(&mut file, &REACHING, |_, _| is_told);
            assert_eq!(file.spec.public, is_public, "{more}, told: {is_told}");
        }
    }
}
