//! What a cluster would give a function: its secrets, the addresses of its services, and a key for calls of other functions.

use std::env;
use std::path::{Path, PathBuf};

use muster_client::api::FunctionSpec;

use super::super::failure::Failure;
use super::super::output::note;
use super::super::project;

pub(super) const FOLDER_VARIABLE: &str = "MUSTER_SECRETS_DIR";
/// The folder for secrets in [`project::BUILD_DIR`], which is neither packed nor in version control.
const FOLDER: &str = "secrets";
/// The key that the function gets here. The developer's own key may do more than the function will on a node.
const KEY_VARIABLE: &str = "MUSTER_FUNCTION_KEY";

/// Adds the variables for secrets, services and calls to the function's environment, and says what is missing.
pub(super) fn provide(dir: &Path, spec: &mut FunctionSpec) -> Result<(), Failure> {
    if !spec.secrets.is_empty() {
        let own = dir.join(project::BUILD_DIR).join(FOLDER);
        let folder = match env::var_os(FOLDER_VARIABLE) {
            Some(folder) => PathBuf::from(folder),
            None => {
                project::prepare(&own)
                    .map_err(|why| Failure::failed(format!("cannot create {}: {why}", own.display())))?;
                own
            }
        };
        for file in spec.secrets.iter().map(|name| folder.join(name)).filter(|file| !file.is_file()) {
            note(&format!("a secret is missing: write its value to {}", file.display()));
        }
        spec.env.insert(FOLDER_VARIABLE.to_owned(), folder.display().to_string());
    }
    for service in &spec.services {
        let variable = format!("MUSTER_SERVICE_{}", service.to_ascii_uppercase().replace('-', "_"));
        match env::var(&variable) {
            Ok(address) => drop(spec.env.insert(variable, address)),
            Err(_) => note(&format!(
                "{service}.internal exists only on nodes: set {variable} to HOST:PORT for `muster run`"
            )),
        }
    }
    if !spec.calls.is_empty() {
        let variables = [("MUSTER_URL", "MUSTER_URL"), (KEY_VARIABLE, "MUSTER_KEY")];
        for (here, there) in variables {
            match env::var(here) {
                // Of several nodes, the function gets one, as on a node.
                Ok(value) => {
                    let first = value.split(',').next().unwrap_or_default().to_owned();
                    spec.env.insert(there.to_owned(), first);
                }
                Err(_) => note(&format!("the function cannot invoke others: set {here} for `muster run`")),
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_files_in_the_functions_folder() {
        let dir = tempfile::tempdir().unwrap();
        let spec = serde_json::json!({"command": ["a"], "secrets": ["token"], "calls": ["other"]});
        let mut spec: FunctionSpec = serde_json::from_value(spec).unwrap();
        provide(dir.path(), &mut spec).unwrap_or_else(|_| panic!("the folder can be created"));
        let folder = dir.path().join(".muster/secrets");
        assert_eq!(spec.env[FOLDER_VARIABLE], folder.to_str().unwrap());
        assert!(folder.is_dir() && dir.path().join(".muster/.gitignore").is_file());
        assert!(!spec.env.contains_key("MUSTER_KEY"), "it would be the developer's");
    }
}
