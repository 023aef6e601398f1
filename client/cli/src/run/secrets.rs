//! What a cluster would give a function: its secrets, the addresses of its services, and a key for calls of other functions.

use std::env;
use std::path::{Path, PathBuf};

use muster_client::api::FunctionSpec;

use super::super::failure::Failure;
use super::super::output::note;
use super::super::project;
use crate::project::dotenv::Dotenv;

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
    for service in spec.services.iter().chain(spec.accessories.keys()) {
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

/// Adds the variables of `secret_env`. A value comes from the secret's file, or else from this environment or the project's `.env`.
pub(super) fn provide_variables(dir: &Path, spec: &mut FunctionSpec) -> Result<(), Failure> {
    let folder =
        env::var_os(FOLDER_VARIABLE).map_or_else(|| dir.join(project::BUILD_DIR).join(FOLDER), PathBuf::from);
    let dotenv = dir.join(".env");
    for (variable, secret) in spec.secret_env.clone() {
        let invalid =
            |why: &str| Failure::Usage(format!("in function.toml: field `secret_env.{variable}`: {why}"));
        secret
            .parse::<muster_core::secrets::SecretName>()
            .map_err(|_| invalid("must be the name of a secret, not its value"))?;
        if spec.env.contains_key(&variable) {
            return Err(invalid("is also in `env`: remove one of the two"));
        }
        let file = folder.join(secret);
        let value = match env::var(&variable) {
            _ if file.exists() => Some(
                std::fs::read_to_string(&file)
                    .map_err(|why| invalid(&format!("cannot read {}: {why}", file.display())))?,
            ),
            Err(_) if dotenv.is_file() => Dotenv::read(&dotenv)?.variables.remove(&variable),
            value => value.ok(),
        };
        match value {
            Some(value) => drop(spec.env.insert(variable, value)),
            None => note(&format!(
                "a secret is missing: set {variable} here or in .env, or write its value to {}",
                file.display()
            )),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secrets_file_precedes_the_dotenv_file() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join(".muster/secrets")).unwrap();
        std::fs::write(dir.path().join(".muster/secrets/a"), "file").unwrap();
        std::fs::write(dir.path().join(".env"), "SHOP_A=1\nSHOP_B=2\nUNNAMED=3").unwrap();
        let mut spec: FunctionSpec =
            toml::from_str("secret_env = { SHOP_A = 'a', SHOP_B = 'b', SHOP_C = 'c' }").unwrap();
        assert!(provide_variables(dir.path(), &mut spec).is_ok());
        assert_eq!(spec.env.values().collect::<Vec<_>>(), ["file", "2"]);
    }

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
