//! Counts each piece once for an account. The replicated state has only the share of each package. When a package is
//! removed or falls out of use, the leader counts its pieces for the other packages that list them.

use std::collections::BTreeMap;

use muster_core::ids::{AccountName, PackageDigest};
use muster_core::packages::{Command, FORGOTTEN_MAX, Package, Sizes};
use muster_core::{ClusterState, Command as Any};
use muster_pieces::{CountedPieces, Manifest};

use super::{PackageError, Packages};

/// The shares of each account, as they were when they were last found correct.
pub(super) type CheckedShares = BTreeMap<AccountName, Vec<Share>>;

/// The part of a package that counts for one account.
#[derive(PartialEq)]
pub(super) struct Share {
    package: PackageDigest,
    is_used: bool,
    sizes: Sizes,
}

/// What a manifest adds for an account.
#[derive(Clone, Copy, Debug)]
pub struct AddedSizes {
    /// What it adds to all packages of the account.
    pub to_all: Sizes,
    /// What it adds to the packages in use. This must fit the account's limit, because unused ones can be removed for room.
    pub to_used: Sizes,
}

impl Packages {
    pub async fn added_by(
        &self,
        account: &AccountName,
        manifest: &Manifest,
        bytes: u64,
    ) -> Result<AddedSizes, PackageError> {
        let state = self.consensus.cluster_state();
        let mut all = CountedPieces::default();
        let mut used = CountedPieces::default();
        for (package, own) in self.manifests(state.packages.owned_by(account).collect()).await? {
            all.add(&own, 0);
            if state.packages.get(package).is_some_and(is_used) {
                used.add(&own, 0);
            }
        }
        Ok(AddedSizes { to_all: all.add(manifest, bytes), to_used: used.add(manifest, bytes) })
    }

    /// On the leader, proposes to correct the shares that are wrong.
    pub(super) async fn recount(&self, counted: &mut CheckedShares) {
        if !self.consensus.is_leader() {
            return counted.clear();
        }
        let state = self.consensus.cluster_state();
        let owned = by_owner(&state);
        counted.retain(|owner, _| owned.contains_key(owner));
        for (owner, packages) in owned {
            let shares = packages.iter().map(|&(package, known)| Share {
                package,
                is_used: is_used(known),
                sizes: known.share(Some(owner)),
            });
            let present: Vec<_> = shares.collect();
            if counted.get(owner) == Some(&present) {
                continue;
            }
            let Ok(manifests) = self.manifests(packages.clone()).await else { continue };
            let mut tally = CountedPieces::default();
            let mut wrong = Vec::new();
            for &(package, known) in &packages {
                let Some(manifest) = manifests.get(&package) else { continue };
                let share = tally.add(manifest, known.sizes.bytes);
                if share != known.share(Some(owner)) {
                    wrong.push((package, share));
                }
            }
            if wrong.is_empty() && manifests.len() == packages.len() {
                counted.insert(owner.clone(), present);
            }
            for shares in wrong.chunks(FORGOTTEN_MAX) {
                let command = Command::Recount { owner: owner.clone(), shares: shares.to_vec() };
                if let Err(error) = self.consensus.propose(Any::Packages(command)).await {
                    return tracing::warn!(%error, "the sizes of packages could not be corrected");
                }
            }
        }
    }
}

fn is_used(package: &Package) -> bool {
    package.unused_since().is_none()
}

/// The packages with pieces, in the order in which they get their shares: the used ones first, and the oldest first.
fn by_owner(state: &ClusterState) -> BTreeMap<&AccountName, Vec<(PackageDigest, &Package)>> {
    let counted = state.packages.iter().filter(|(_, known)| known.has_pieces() && !known.owners.is_empty());
    let mut packages: Vec<_> = counted.collect();
    packages.sort_by_key(|(_, known)| (!is_used(known), known.stored_at));
    let mut owned = BTreeMap::<_, Vec<_>>::new();
    for (digest, known) in packages {
        for owner in &known.owners {
            owned.entry(owner).or_default().push((digest, known));
        }
    }
    owned
}
