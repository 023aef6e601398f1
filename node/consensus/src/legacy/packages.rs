//! The list of packages. Their files are in the data directories of 36a0362, not in its backups.

use std::collections::{BTreeMap, BTreeSet};

use muster_core::ids::{AccountName, PackageDigest};
use muster_core::units::Timestamp;
use serde::{Deserialize, Serialize};

use super::functions::Functions;
use super::root;

#[derive(Serialize, Deserialize)]
pub(super) struct Packages(BTreeMap<PackageDigest, Package>);

#[derive(Serialize, Deserialize)]
struct Package {
    bytes: u64,
    #[serde(skip_deserializing)]
    unpacked_bytes: u64,
    #[serde(skip_deserializing)]
    owners: BTreeSet<AccountName>,
    stored_at: Timestamp,
    uses: u32,
    unused_since: Timestamp,
}

impl Packages {
    /// Gives each package to the owners of the functions that name it, and counts its uses again: in 36a0362 every kept
    /// version was a use. A package that only older versions name is unused from `now` on.
    pub(super) fn fill_new_fields(&mut self, functions: &Functions, now: Timestamp) {
        for package in self.0.values_mut() {
            // The unpacked size was not recorded.
            package.unpacked_bytes = package.bytes;
            if std::mem::take(&mut package.uses) > 0 {
                package.unused_since = now;
            }
        }
        for function in functions.by_name.values() {
            for (digest, is_used) in function.packages() {
                if let Some(package) = self.0.get_mut(&digest) {
                    package.owners.insert(function.owner.clone());
                    package.uses += u32::from(is_used);
                }
            }
        }
        for package in self.0.values_mut().filter(|package| package.owners.is_empty()) {
            package.owners.insert(root());
        }
    }

    pub(super) fn bytes_by_owner(&self) -> BTreeMap<AccountName, u64> {
        let mut bytes = BTreeMap::new();
        for package in self.0.values() {
            for owner in &package.owners {
                *bytes.entry(owner.clone()).or_default() += package.bytes;
            }
        }
        bytes
    }
}
