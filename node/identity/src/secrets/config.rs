//! The section `[secrets]` of a node's configuration.

use std::path::PathBuf;

use serde::Deserialize;

/// The encryption of the secrets that users store.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SecretsConfig {
    /// The file with the encryption keys, outside of `data_dir`. The node writes it, and all nodes have the keys in use.
    /// Keep a copy, but not with the backups. If absent, `secrets.key` next to the configuration file.
    pub key_file: Option<PathBuf>,
}
