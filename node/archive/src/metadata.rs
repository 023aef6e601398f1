//! The description of a backup, which can be read without a node.

use serde::{Deserialize, Serialize};

use crate::VolumeGap;

/// Which cluster a backup is of, and when it was taken. Stored as JSON. Fields may be added: readers ignore unknown ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metadata {
    /// The id of the cluster.
    pub cluster: String,
    /// The index of the last log entry that the backup contains.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The cluster's time when the backup was taken, in RFC 3339. Instance time is charged up to then.
    pub taken_at: String,
    /// The node that wrote it.
    pub node: u64,
    /// The version of `muster-node` that wrote it.
    pub version: String,
    pub counts: Counts,
}

/// The numbers of objects in a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    pub functions: u64,
    pub accounts: u64,
    pub nodes: u64,
    /// Instances that exist.
    pub instances: u64,
    /// Rows of usage and of instance time.
    pub ledger_rows: u64,
    /// Packages that functions need. Their files may be missing from the backup: see [`Summary::packages`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub packages: u64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// A file in a backup: a package, or bodies of async invocations. Stored as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Package {
    /// `sha256:` and the SHA-256 of the file in hexadecimal.
    pub digest: String,
    pub bytes: u64,
}

/// What a complete archive contains.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    #[serde(flatten)]
    pub metadata: Metadata,
    /// The bytes of the state.
    pub state_bytes: u64,
    /// The packages whose files the archive contains.
    pub packages: Vec<Package>,
}

/// What a backup must contain besides the state, so that it can be checked without decoding the state. Stored as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// The packages that the state refers to, including unused ones, and the snapshots that could not be taken.
    pub packages: u64,
    /// The files with bodies of async invocations that the state refers to.
    pub bodies: u64,
    /// Whether the packages were left out on request.
    pub without_packages: bool,
    /// Nodes that did not confirm that their usage is in the ledger. Their latest usage may be missing.
    pub unsettled_nodes: Vec<u64>,
    /// The size of the packages with their pieces, for a writer that must plan ahead. `None` if the release recorded none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub package_bytes: Option<u64>,
}

/// A [`Summary`] that also covers the bodies of async invocations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Report {
    #[serde(flatten)]
    pub summary: Summary,
    /// `None` if the release that wrote the backup recorded none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inventory: Option<Inventory>,
    /// The number of files with bodies.
    pub bodies: u64,
    pub body_bytes: u64,
    /// The size of the pieces that the manifests among the packages list.
    #[serde(skip_serializing_if = "is_zero")]
    pub piece_bytes: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volume_gaps: Vec<VolumeGap>,
}

impl Report {
    /// Whether the packages were left out on request. Without an inventory, that is assumed if all are missing.
    pub fn is_without_packages(&self) -> bool {
        match &self.inventory {
            Some(inventory) => inventory.without_packages,
            None => self.summary.metadata.counts.packages > 0 && self.summary.packages.is_empty(),
        }
    }

    /// The number of packages that the backup should contain and lacks.
    pub fn missing_packages(&self) -> u64 {
        let in_use = self.summary.metadata.counts.packages;
        let wanted = self.inventory.as_ref().map_or(in_use, |inventory| inventory.packages);
        if self.is_without_packages() { 0 } else { wanted.saturating_sub(self.summary.packages.len() as u64) }
    }

    /// The number of files with bodies that the backup lacks. 0 without an inventory, where only the state can tell.
    pub fn missing_bodies(&self) -> u64 {
        self.inventory.as_ref().map_or(0, |inventory| inventory.bodies.saturating_sub(self.bodies))
    }
}

/// The payload of the metadata frame.
#[derive(Serialize, Deserialize)]
pub(crate) struct MetadataFrame {
    #[serde(flatten)]
    pub(crate) metadata: Metadata,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) inventory: Option<Inventory>,
}

/// The payload of a package frame.
#[derive(Serialize, Deserialize)]
pub(crate) struct PackageFrame {
    #[serde(flatten)]
    pub(crate) package: Package,
    /// The files that a bundle of bodies consists of, in order. Empty for anything else.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) bodies: Vec<Package>,
    /// The files that a bundle of pieces consists of, in order. Empty for anything else.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) pieces: Vec<Package>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) volume_gaps: Vec<VolumeGap>,
}
