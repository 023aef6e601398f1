//! The section `[secrets]` of a node's configuration.

use std::path::PathBuf;

use serde::Deserialize;

/// The encryption of secrets.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SecretsConfig {
    /// The file with the keys, outside of `data_dir`. The node writes it. `secrets.key` beside the configuration if
    /// absent.
    pub key_file: Option<PathBuf>,
}
