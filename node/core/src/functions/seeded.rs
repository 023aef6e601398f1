//! A deployment whose volumes begin with the data of another app.

use serde::{Deserialize, Serialize};

use super::{PinnedImage, Spec};
use crate::ids::{AccountName, ChangeId, FunctionName, VolumeId};
use crate::secrets;
use crate::version::Version;

pub const SEEDS_SINCE: Version = Version(19);

/// Deploys a version and seeds its volumes in one step, so that no instance finds them empty. The fields up to `if_version` are
/// those of [`Command::Put`](super::Command::Put). There is always a new version, so that its release command sees the data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seeded {
    pub name: FunctionName,
    pub spec: Spec,
    pub owner: AccountName,
    pub change: ChangeId,
    pub image: Option<PinnedImage>,
    pub if_version: Option<u64>,
    pub seeds: Vec<Seed>,
    /// Whether a volume that has files gets a seed too. Otherwise the command is refused.
    pub replaces: bool,
    /// Set the passwords that belong to the data.
    pub secrets: Vec<secrets::Command>,
}

/// Gives a volume the content of another one's snapshot. Both refer to the same stored files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seed {
    /// The app or accessory. Its volume has the same name as `from`.
    pub function: FunctionName,
    pub from: VolumeId,
    pub snapshot: u64,
}
