//! Which variables an environment or a preview would take from production, although nobody has said that it may.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use muster_client::api::FunctionSpec;
use muster_project::production_dotenv;
use muster_project::random_secrets::{is_made_for, is_of_compose, is_random};

use super::overrides::Given;
use super::own_secrets::SECRETS_DIR;
use crate::failure::Failure;
use crate::function_file::FunctionFile;

pub(super) struct Variable {
    /// Where it is set: a key such as `accessories.db.env`, or the path of a `.env` file.
    pub(super) place: String,
    pub(super) name: String,
}

/// Those that are not in `shared_env`, not given with `--env`, and name nothing of the copy's own.
///
/// A variable of the spec takes the place of that in a `.env` file, which is then withheld from the package.
pub(super) fn find(dir: &Path, file: &mut FunctionFile) -> Result<Vec<Variable>, Failure> {
    let dotenv_files = production_dotenv::read(dir, file)?;
    let spec = &file.spec;
    let mut found = Vec::new();
    let mut add = |place: String,
                   variables: &BTreeMap<String, String>,
                   is_own: &dyn Fn(&String, &str) -> bool| {
        let others =
            variables.iter().filter(|(name, value)| !file.shared_env.contains(*name) && !is_own(name, value));
        found.extend(others.map(|(name, _)| Variable { place: place.clone(), name: name.clone() }));
    };
    let leads_to_own = |_: &String, value: &str| {
        let is_own_file =
            value.strip_prefix(SECRETS_DIR).is_some_and(|secret| is_made_for(&file.name, secret));
        // The mount is judged instead.
        let mut containers = spec.accessories.values().map(|it| &it.container).chain([&spec.container]);
        let is_mounted = containers.any(|container| container.mounts.contains_key(value));
        value.is_empty() || is_own_file || is_mounted || names_accessory(spec, value)
    };
    let is_own_mount = |_: &String, source: &str| {
        source.strip_prefix(SECRETS_DIR).is_none_or(|it| is_made_for(&file.name, it))
    };
    // These have been replaced, or are the address of an accessory.
    let is_own_secret = |_: &String, secret: &str| is_random(secret) || is_of_compose(secret);
    let given = Given::of(spec).env;
    add("env".to_owned(), &spec.env, &|name, value| given.contains(name) || leads_to_own(name, value));
    add("secret_env".to_owned(), &spec.secret_env, &is_own_secret);
    add("container.mounts".to_owned(), &spec.container.mounts, &is_own_mount);
    for (key, accessory) in &spec.accessories {
        add(format!("accessories.{key}.container.mounts"), &accessory.container.mounts, &is_own_mount);
        add(format!("accessories.{key}.env"), &accessory.env, &leads_to_own);
        add(format!("accessories.{key}.secret_env"), &accessory.secret_env, &is_own_secret);
    }
    let of_accessories = spec.accessories.values().flat_map(|accessory| accessory.secret_env.keys());
    let replaced: BTreeSet<_> = spec.env.keys().chain(spec.secret_env.keys()).chain(of_accessories).collect();
    let mut lacking = BTreeSet::new();
    for (path, dotenv) in &dotenv_files {
        let is_own = |name: &String, value: &str| replaced.contains(name) || leads_to_own(name, value);
        add(path.display().to_string(), &dotenv.variables, &is_own);
        let is_withheld = |name: &&String| {
            spec.secret_env.contains_key(*name) || replaced.contains(name) && !file.shared_env.contains(*name)
        };
        lacking.extend(dotenv.variables.keys().filter(is_withheld).cloned());
    }
    file.spec.note_withheld(&lacking);
    file.withheld.extend(lacking);
    Ok(found)
}

/// `remedy` says how the copy gets its own values.
pub(super) fn refuse(copy: &str, inherited: &[Variable], remedy: &str) -> Result<(), Failure> {
    if inherited.is_empty() {
        return Ok(());
    }
    let mut places: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for Variable { place, name } in inherited {
        places.entry(place).or_default().push(name);
    }
    let lines: Vec<_> =
        places.iter().map(|(place, names)| format!("  - in `{place}`: {}\n", names.join(", "))).collect();
    Err(Failure::Usage(format!(
        "nothing was changed, because `{copy}` would inherit these variables from production:\n{}  give it its own {remedy}\n  \
         list those that are the same everywhere in function.toml, as in `shared_env = [\"LOG_LEVEL\"]`",
        lines.concat()
    )))
}

/// Whether the value is one host or URL, and that is an accessory's.
fn names_accessory(spec: &FunctionSpec, value: &str) -> bool {
    let address = match value.split_once("://") {
        // A second address, or a parameter that replaces the host.
        Some((_, rest)) if rest.contains("://") || rest.contains("host=") => return false,
        Some((_, rest)) => {
            rest.split(['/', '?']).next().and_then(|start| start.rsplit('@').next()).unwrap_or(rest)
        }
        None => value,
    };
    let with_port = address.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    let host = with_port.map_or(address, |(host, _)| host);
    let host = host.strip_suffix(".internal").unwrap_or(host);
    let names = spec.accessories.iter().flat_map(|(key, accessory)| accessory.aliases.iter().chain([key]));
    names
        .chain(spec.stack.iter().flat_map(|stack| &stack.aliases))
        .any(|name| name.eq_ignore_ascii_case(host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_shared_or_names_an_accessory_is_inherited() {
        for (variable, is_inherited) in [
            ("A = 'postgres://me@db:5432/x?a=b'", true),
            ("A = 'redis://db.internal'", true),
            ("A = 'db:5432'", true),
            ("A = 'pg'", true),
            ("A = ''", true),
            ("SHARED = 'postgres://db.example'", true),
            ("A = 'debug'", false),
            ("A = '10.0.0.5'", false),
            ("A = 'postgres://db@db.example/db'", false),
            ("A = 'postgres://db:5432,other:5432/x'", false),
            ("A = 'postgres://db/x?host=other'", false),
            ("A = 'redis://db/0,redis://other/0'", false),
            ("A = 'other.internal'", false),
            ("A = '/run/secrets/compose.shop.key'", false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let text = format!(
                "name = 'a'\nimage = 'b'\nshared_env = ['SHARED']\nenv.{variable}\n\
                 [accessories.db]\nimage = 'c'\naliases = ['pg']\nenv.{variable}"
            );
            let mut file = crate::function_file::parse(&text, false).unwrap();
            let refused: Vec<_> =
                find(dir.path(), &mut file).unwrap().into_iter().map(|it| it.place).collect();
            let expected: &[&str] = if is_inherited { &[] } else { &["env", "accessories.db.env"] };
            assert_eq!(refused, expected, "{variable}");
        }
    }
}
