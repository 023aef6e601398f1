//! Secrets as environment variables.
//!
//! A process or sandbox gets them at its `exec`. Docker stores a container's variables on disk and shows them in `docker inspect`,
//! so there the adapter reads them from a file in memory, and then replaces itself with the program.

use std::collections::BTreeMap;
use std::fmt;

use muster_core::functions::{InvalidSpec, SECRET_ENV_BYTES_MAX, Spec};

use crate::adapter::MountedAdapter;
use crate::secrets::{IN_CONTAINER, SecretValues};

/// The file beside a container's secrets. No secret can have this name.
pub(crate) const FILE: &str = ".environ";

/// Shorter values, such as `true` or `5432`, also occur by chance.
const MASKED_BYTES_MIN: usize = 8;

/// The variables of `secret_env`. Their values are never printed.
#[derive(Clone, Default)]
pub struct SecretEnv(BTreeMap<String, String>);

impl SecretEnv {
    /// The variables of a spec whose secrets are in `values`.
    ///
    /// # Errors
    /// If an environment cannot hold them.
    pub fn of(spec: &Spec, values: &SecretValues) -> Result<Self, InvalidSpec> {
        let mut variables = BTreeMap::new();
        for (variable, secret) in &spec.app.secret_env {
            let Some(value) = values.get(secret) else { continue };
            let text = str::from_utf8(value.reveal()).ok().filter(|text| !text.contains('\0'));
            let text = text.ok_or_else(|| InvalidSpec {
                field: format!("secret_env.{variable}"),
                problem: format!("the secret `{secret}` must be UTF-8 without NUL characters: use `secrets` for binary values"),
            })?;
            variables.insert(variable.clone(), text.to_owned());
        }
        if variables.values().map(String::len).sum::<usize>() > SECRET_ENV_BYTES_MAX {
            let problem = format!(
                "the values exceed {} KiB together: use `secrets` for large ones",
                SECRET_ENV_BYTES_MAX >> 10
            );
            return Err(InvalidSpec { field: "secret_env".into(), problem });
        }
        Ok(SecretEnv(variables))
    }

    /// Replaces the values in a program's output, line by line, because the output may begin within a value.
    pub fn mask(&self, output: String) -> String {
        let lines = self.0.values().flat_map(|value| value.lines()).map(str::trim);
        let mut lines: Vec<_> = lines.filter(|line| line.len() >= MASKED_BYTES_MIN).collect();
        // One value may contain another.
        lines.sort_by_key(|line| std::cmp::Reverse(line.len()));
        lines.into_iter().fold(output, |output, line| output.replace(line, "(hidden)"))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn reveal(&self) -> BTreeMap<String, String> {
        self.0.clone()
    }

    /// The content of [`FILE`], in the format of `/proc/PID/environ`.
    pub(crate) fn to_file(&self) -> String {
        self.0.iter().flat_map(|(name, value)| [name.as_str(), "=", value.as_str(), "\0"]).collect()
    }
}

impl fmt::Debug for SecretEnv {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// Precedes the command of a container, so that it loads [`FILE`] first.
pub(crate) fn loading(adapter: &MountedAdapter) -> Vec<String> {
    [adapter.command("env"), vec![format!("{IN_CONTAINER}/{FILE}")]].concat()
}

#[cfg(test)]
mod tests {
    use muster_core::functions::Program;

    use super::*;
    use crate::SecretValue;

    #[test]
    fn values_must_fit_an_environment_and_are_never_printed() {
        let mut spec = Spec::new(Program::Image("a".into()).into());
        spec.app.secret_env = ["A", "B"].map(|name| (name.to_owned(), "s".parse().unwrap())).into();
        let with =
            |value: &[u8]| SecretEnv::of(&spec, &[("s".parse().unwrap(), SecretValue::new(value))].into());
        let good = with(b"x=\n").unwrap();
        assert_eq!([good.to_file(), format!("{good:?}")], ["A=x=\n\0B=x=\n\0", r#"{"A", "B"}"#]);
        assert_eq!(with(b"x\0C=y").unwrap_err().field, "secret_env.A");
        assert_eq!(with(b"\xff").unwrap_err().field, "secret_env.A");
        assert_eq!(with(&vec![b'x'; SECRET_ENV_BYTES_MAX / 2 + 1]).unwrap_err().field, "secret_env");
    }
}
