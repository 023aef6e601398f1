//! Gives an environment or a preview its own keys, and its accessories their own passwords.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use muster_client::api::{Container, FunctionSpec};
use muster_project::random_secrets::{compose_name_in, is_of_compose, is_random, name_for, name_in};

use crate::deployment::secrets::named_in;
use crate::failure::Failure;
use crate::function_file::FunctionFile;

pub(super) const SECRETS_DIR: &str = "/run/secrets/";

/// The value of each secret that a copy needs, by its name.
pub(super) type Values = BTreeMap<String, Vec<u8>>;

/// Whether one of the variables or mounts has the path of this secret's file.
pub(super) fn has_path(env: &BTreeMap<String, String>, container: &Container, secret: &str) -> bool {
    env.values().chain(container.mounts.values()).any(|value| value.strip_prefix(SECRETS_DIR) == Some(secret))
}

/// Replaces the random keys, so that a cookie of one function is not valid for the other, and the secrets of accessories, which
/// start without data. `keeps` gets a key of the file, a variable and its secret.
pub(super) fn replace_keys(
    file: &mut FunctionFile,
    original: &str,
    keeps: impl Fn(&str, &str, &str) -> bool,
) {
    let keeps = |key: &str, variable: &str, secret: &str| {
        file.shared_env.contains(variable) || is_of_compose(secret) || keeps(key, variable, secret)
    };
    let mut passwords = BTreeMap::new();
    for (key, accessory) in &mut file.spec.accessories {
        for (variable, secret) in &mut accessory.secret_env {
            if !keeps(&format!("accessories.{key}.secret_env"), variable, secret) {
                let own = name_in(&file.name, original, secret);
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
        } else if is_random(secret) {
            *secret = name_for(&file.name, variable);
        }
    }
}

/// Replaces the secrets that hold a password from the Compose file of `app`. A database keeps the password with which it was
/// created, so the copy keeps those of production that it has as `deployed`.
pub(super) fn replace_compose_passwords(
    dir: &Path,
    app: &str,
    file: &mut FunctionFile,
    deployed: Option<&FunctionSpec>,
) -> Result<Values, Failure> {
    let before: BTreeSet<_> = deployed.map(named_in).unwrap_or_default().into_keys().collect();
    let mut inherited: BTreeSet<_> = named_in(&file.spec).into_keys().cloned().collect();
    let shared = shared_secrets(file);
    inherited.retain(|secret| is_of_compose(secret) && !before.contains(secret) && !shared.contains(secret));
    // A secret has the name that the app had at first.
    let Some(first_name) = inherited.first().and_then(|secret| secret.split('.').nth(1)) else {
        return Ok(Values::new());
    };
    let original = if app.starts_with(first_name) { app } else { first_name };
    let composed =
        file.composed.clone().or_else(|| muster_project::compose_beside(dir, original).map(Into::into));
    let mut declared = composed.map(|composed| composed.passwords_for_copy(&file.name));
    let mut values = Values::new();
    for secret in &inherited {
        let own = compose_name_in(&file.name, app, secret);
        match declared.as_mut().map(|declared| declared.remove(secret)) {
            Some(Some(value)) => drop(values.insert(own.clone(), value)),
            _ if before.contains(&own) => {}
            Some(None) => continue,
            None => {
                return Err(Failure::Usage(format!(
                    "nothing was changed: `{}` needs a password in place of `{secret}`, but the Compose file is missing or lacks \
                     a value\n  set the variables that it reads, to any value",
                    file.name
                )));
            }
        }
        rename(&mut file.spec, secret, &own);
    }
    Ok(values)
}

/// The secrets whose variables `shared_env` lists.
fn shared_secrets(file: &FunctionFile) -> BTreeSet<String> {
    let spec = &file.spec;
    let accessories =
        spec.accessories.values().flat_map(|it| [&it.env, &it.secret_env, &it.container.mounts]);
    let variables =
        [&spec.env, &spec.secret_env, &spec.container.mounts].into_iter().chain(accessories).flatten();
    let shared = variables.filter(|(variable, _)| file.shared_env.contains(*variable));
    shared.map(|(_, value)| value.trim_start_matches(SECRETS_DIR).to_owned()).collect()
}

fn rename(spec: &mut FunctionSpec, from: &str, to: &str) {
    let accessories = spec.accessories.values_mut();
    let accessories =
        accessories.map(|it| (&mut it.env, &mut it.container, &mut it.secret_env, &mut it.secrets));
    for (env, container, secret_env, files) in
        accessories.chain([(&mut spec.env, &mut spec.container, &mut spec.secret_env, &mut spec.secrets)])
    {
        for secret in secret_env.values_mut().chain(files).filter(|secret| *secret == from) {
            to.clone_into(secret);
        }
        let paths = env.values_mut().chain(container.mounts.values_mut());
        for path in paths.filter(|value| value.strip_prefix(SECRETS_DIR) == Some(from)) {
            *path = format!("{SECRETS_DIR}{to}");
        }
    }
}
