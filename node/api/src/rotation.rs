//! The rotation of the peer secret and of the key for secrets.

use serde::{Deserialize, Serialize};

/// The cluster's keys, and how far their rotation has come. It contains no key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct KeyRotation {
    /// What is being replaced: `peer-secret` or `secrets-key`. Absent if no rotation is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotating: Option<String>,
    /// The nodes that have not confirmed the latest step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes_behind: Vec<u64>,
    /// The fingerprint of the certificate authority that the responding node uses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<String>,
    /// The id of the key that encrypts new secrets. Absent before the first secret or rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secrets_key: Option<String>,
    /// The values that are still encrypted with an earlier key.
    pub values_with_old_keys: u64,
    /// The responding node.
    pub node: u64,
    /// Its `secrets.key_file`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_file: Option<String>,
}
