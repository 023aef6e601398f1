//! The settings of a connector, from the command line or from a file.

use std::collections::BTreeMap;
use std::path::Path;

use muster_core::ids::{AliasName, FunctionName, InvalidId};
use muster_core::secrets::SecretName;
use serde::Deserialize;

use super::source::Source;
use crate::failure::Failure;
use crate::file;

pub(crate) const FILE: &str = "connector.toml";

/// The keys of the file, which mean what the options of `muster connect` do.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Settings {
    pub(super) name: Option<String>,
    pub(super) from: String,
    pub(super) to: String,
    pub(super) password_secret: Option<String>,
    pub(super) ca_secret: Option<String>,
    pub(super) cert_secret: Option<String>,
    #[serde(default)]
    pub(super) services: Vec<String>,
    #[serde(default)]
    pub(super) placement: BTreeMap<String, String>,
    pub(super) memory_mb: Option<u32>,
}

/// Settings that have been checked.
pub(crate) struct Connector {
    name: String,
    pub(super) source: Source,
    /// The alias of the target. `settings.to` has only the function.
    pub(super) alias: Option<String>,
    pub(super) settings: Settings,
}

impl Connector {
    /// Without the key `name`, a connector is named after its file, or after the directory of a `connector.toml`.
    pub(crate) fn read(path: &Path) -> Result<Connector, Failure> {
        let read = file::read(path, |text| {
            let settings: Settings = file::from_toml(text, |_| ())?;
            let absolute = dunce::canonicalize(path).unwrap_or_default();
            let named = if path.ends_with(FILE) {
                absolute.parent().and_then(Path::file_name)
            } else {
                path.file_stem()
            };
            let name = settings
                .name
                .clone()
                .unwrap_or_else(|| named.unwrap_or_default().to_string_lossy().into_owned());
            let connector = Connector::new(name, settings).map_err(|problem| format!(": {problem}"))?;
            match connector.source.password {
                Some(_) => {
                    Err(": `from` has a password: put it into a secret, and name that in `password_secret`"
                        .to_owned())
                }
                None => Ok(connector),
            }
        });
        Ok(read?)
    }

    pub(super) fn new(name: String, mut settings: Settings) -> Result<Connector, String> {
        let invalid = |error: InvalidId| error.to_string();
        let mut alias = None;
        if let Some((function, named)) = settings.to.clone().split_once(':') {
            AliasName::new(named).map_err(invalid)?;
            settings.to = function.to_owned();
            alias = Some(named.to_owned());
        }
        FunctionName::new(&name).and(FunctionName::new(&settings.to)).map_err(invalid)?;
        if name == settings.to {
            return Err(format!("the connector needs another name than its target, such as `{name}-feed`"));
        }
        let has_password = settings.password_secret.is_some();
        let has_tls = settings.ca_secret.is_some() || settings.cert_secret.is_some();
        // Only the parsed URL is kept, so that the password cannot get into the spec.
        let source = Source::parse(&std::mem::take(&mut settings.from), has_password, has_tls);
        let source = source.map_err(|rule| format!("the broker's URL is not valid: {rule}"))?;
        if source.password.is_some() {
            if has_password {
                return Err("give the password in the URL or in a secret, not both".to_owned());
            }
            settings.password_secret = Some(own_secret(&name));
        }
        if source.broker.scheme == "kafka" && source.user.is_some() != settings.password_secret.is_some() {
            return Err("Kafka needs both a user in the URL and a password, or neither".to_owned());
        }
        let connector = Connector { name, source, alias, settings };
        connector.secrets().try_for_each(|secret| secret.parse::<SecretName>().map(drop)).map_err(invalid)?;
        Ok(connector)
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn target(&self) -> &str {
        &self.settings.to
    }

    pub(super) fn secrets(&self) -> impl Iterator<Item = &String> {
        let Settings { password_secret, ca_secret, cert_secret, .. } = &self.settings;
        [password_secret, ca_secret, cert_secret].into_iter().flatten()
    }
}

/// The secret for a password that was given in the URL.
pub(super) fn own_secret(connector: &str) -> String {
    format!("{connector}.password")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_checked_without_a_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("feed.toml");
        let read = |text: &str| {
            std::fs::write(&path, text).unwrap();
            Connector::read(&path).map(|connector| connector.name).map_err(|failure| failure.to_string())
        };
        assert_eq!(read("from = 'redis://h/s'\nto = 'f'").unwrap(), "feed");
        for (text, problem) in [
            ("from = 'redis://:hunter2@h/s'\nto = 'f'", "`password_secret`"),
            ("from = 'redis://h/s'\nto = 'feed'", "another name"),
            ("from = 'redis://h/s'\nto = 'f g'", "f g"),
            ("from = 'redis://h/s'\nto = 'feed:live'", "another name"),
            ("from = 'redis://h/s'\nto = 'f:'", "alias"),
            ("from = 'kafka://ada@h/t'\nto = 'f'", "or neither"),
            ("from = 'redis://h/s'\nto = 'f'\nca = 'x'", "ca"),
            ("from = 'redis://h/s'", "`to`"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(problem) && !error.contains("hunter2"), "{error}");
        }
    }
}
