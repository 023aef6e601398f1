//! Packages: uploaded files that functions run from, identified by their SHA-256. The replicated state lists them;
//! the files are on the nodes' disks.
//!
//! A package may name another one as its *dependencies*, which many versions then share. These are in use while the package
//! is, and no package outlives its dependencies.
//!
//! A package's file is an archive, or a manifest that lists *pieces*. The state does not know the pieces. It has each owner's
//! *share* of the package: what the package adds to that owner's others.

use std::collections::{BTreeMap, BTreeSet};

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::accounts::{self, Limits, PACKAGES_PER_ACCOUNT_MAX};
use crate::headroom::Level;
use crate::ids::{AccountName, PackageDigest};
use crate::interpreters::Linkage;
use crate::layout::Since;
use crate::rejection::Rejection;
use crate::units::Timestamp;
use crate::version::Version;
use crate::volumes::Content;

/// Packages in the cluster. Each is a row in the state and may be a file on every node.
pub const PACKAGES_MAX: usize = 100_000;
pub const PIECES_SINCE: Version = Version(14);
/// Packages in one [`Command::Forget`] or [`Command::Recount`].
pub const FORGOTTEN_MAX: usize = 64;
/// If this is the first entry of a package, it contains the digest of its dependencies.
pub const DEPENDENCIES_FILE: &str = ".muster/dependencies";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Adds a package whose file is stored in the cluster and that `owner` has uploaded. If the package exists, its
    /// retention time begins again.
    Store {
        package: PackageDigest,
        sizes: Sizes,
        owner: AccountName,
        #[serde(with = "Since::<4>")]
        dependencies: Option<PackageDigest>,
        /// Set if the file is a manifest.
        #[serde(with = "Since::<14>")]
        share: Option<Sizes>,
    },
    /// Removes packages that have been unused since exactly the given time, and ignores the others. The proposer
    /// decides how long unused packages are kept.
    Forget { packages: Vec<(PackageDigest, Timestamp)> },
    /// Corrects the shares of an owner, and ignores packages in which it has none.
    Recount { owner: AccountName, shares: Vec<(PackageDigest, Sizes)> },
    /// Records what a node has found in the files of a package, unless that package is gone.
    SetLinkage { package: PackageDigest, linkage: Linkage },
}

/// The size of a package on a node's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sizes {
    /// The size of the file.
    pub bytes: u64,
    /// The size of its contents after unpacking.
    pub unpacked_bytes: u64,
}

impl Sizes {
    /// The size that counts towards limits: the larger of both, because a small file may unpack to gigabytes.
    pub fn counted(self) -> u64 {
        self.bytes.max(self.unpacked_bytes)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Package {
    pub sizes: Sizes,
    /// The accounts that have uploaded this file. Only they may use it.
    pub owners: BTreeSet<AccountName>,
    pub stored_at: Timestamp,
    /// The number of live instances, function versions and used packages that use it.
    uses: u32,
    /// Valid only while `uses` is 0.
    unused_since: Timestamp,
    /// A package without dependencies of its own.
    #[serde(with = "Since::<4>")]
    pub dependencies: Option<PackageDigest>,
    /// `None` for an archive.
    #[serde(with = "Since::<14>")]
    shares: Option<BTreeMap<AccountName, Sizes>>,
    /// Whether it is the snapshot of a [volume](crate::volumes). It is stored, copied and backed up like a package, but has
    /// no owner, and nothing can be deployed from it.
    #[serde(with = "Since::<15>")]
    pub is_snapshot: bool,
    /// `None` until a node has read it. Only the packages of deployed commands are read.
    #[serde(with = "Since::<19>")]
    pub linkage: Option<Box<Linkage>>,
}

impl Package {
    pub fn has_pieces(&self) -> bool {
        self.shares.is_some()
    }

    /// What it counts as for an owner. For anybody else, and for the cluster, that is the largest share.
    pub fn share(&self, owner: Option<&AccountName>) -> Sizes {
        let Some(shares) = &self.shares else { return self.sizes };
        let largest = || shares.values().max_by_key(|share| share.counted());
        owner.and_then(|owner| shares.get(owner)).or_else(largest).copied().unwrap_or_default()
    }

    fn add_owner(&mut self, owner: &AccountName, share: Sizes) {
        if self.owners.insert(owner.clone())
            && let Some(shares) = &mut self.shares
        {
            shares.insert(owner.clone(), share);
        }
    }

    /// The time since which nothing uses it; `None` while it is used.
    pub fn unused_since(&self) -> Option<Timestamp> {
        (self.uses == 0).then_some(self.unused_since)
    }
}

/// What the cluster or one account may store.
#[derive(Clone, Copy, Debug)]
struct Room {
    count: u64,
    bytes: u64,
}

impl Room {
    fn of_cluster(version: Version) -> Room {
        if version >= Version::THIRD {
            Room { count: PACKAGES_MAX as u64, bytes: 1 << 40 }
        } else {
            Room { count: 1_024, bytes: 64 << 30 }
        }
    }

    /// `None` if the account has no limit. The count grows with the number of functions that it may have.
    fn of_account(limits: &Limits, version: Version) -> Option<Room> {
        let functions = if version >= Version::THIRD { limits.functions } else { None };
        let functions = functions.unwrap_or_default();
        let count = functions.saturating_mul(2).max(PACKAGES_PER_ACCOUNT_MAX as u64);
        Some(Room { count, bytes: limits.package_bytes? })
    }
}

/// The number and size of some packages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sum {
    count: u64,
    bytes: u64,
}

impl Sum {
    fn leaves_room(self, bytes: u64, room: Room) -> bool {
        self.count < room.count && self.bytes.saturating_add(bytes) <= room.bytes
    }

    fn levels(self, room: Option<Room>) -> [Level; 2] {
        [
            Level { what: "packages in use", used: self.count, max: room.map(|room| room.count) },
            Level {
                what: "bytes of packages and volumes",
                used: self.bytes,
                max: room.map(|room| room.bytes),
            },
        ]
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Totals {
    all: Sum,
    used: Sum,
}

impl Totals {
    fn count(&mut self, package: &Package, owner: Option<&AccountName>, add: bool) {
        let step = |total: u64, by| if add { total.wrapping_add(by) } else { total.wrapping_sub(by) };
        for sum in [Some(&mut self.all), (package.uses > 0).then_some(&mut self.used)].into_iter().flatten() {
            *sum = Sum { count: step(sum.count, 1), bytes: step(sum.bytes, package.share(owner).counted()) };
        }
    }
}

/// Only the packages are stored. The totals are computed when they are read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct Packages {
    by_digest: OrdMap<PackageDigest, Package>,
    totals: Totals,
    /// Only accounts that have packages.
    by_owner: OrdMap<AccountName, Totals>,
    /// Pairs of dependencies and a package that names them.
    dependents: OrdSet<(PackageDigest, PackageDigest)>,
}

#[derive(Serialize, Deserialize)]
struct Stored(#[serde(deserialize_with = "crate::maps::map")] OrdMap<PackageDigest, Package>);

impl From<Stored> for Packages {
    fn from(Stored(by_digest): Stored) -> Self {
        let mut packages = Packages::default();
        by_digest.iter().for_each(|(digest, package)| packages.count(*digest, package, true));
        Packages { by_digest, ..packages }
    }
}

impl From<Packages> for Stored {
    fn from(packages: Packages) -> Self {
        Stored(packages.by_digest)
    }
}

impl Packages {
    pub fn get(&self, package: PackageDigest) -> Option<&Package> {
        self.by_digest.get(&package)
    }

    pub fn iter(&self) -> impl Iterator<Item = (PackageDigest, &Package)> {
        self.by_digest.iter().map(|(digest, package)| (*digest, package))
    }

    /// The packages from this digest on, in order.
    pub fn iter_from(&self, first: PackageDigest) -> impl Iterator<Item = (PackageDigest, &Package)> {
        self.by_digest.range(first..).map(|(digest, package)| (*digest, package))
    }

    pub fn len(&self) -> usize {
        self.by_digest.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_digest.is_empty()
    }

    /// The size of all packages, as limits count it.
    pub fn total_bytes(&self) -> u64 {
        self.totals.all.bytes
    }

    /// The packages that an account has uploaded.
    pub fn owned_by(&self, account: &AccountName) -> impl Iterator<Item = (PackageDigest, &Package)> {
        self.iter().filter(move |(_, package)| package.owners.contains(account))
    }

    /// The accounts that have packages.
    pub(crate) fn owners(&self) -> impl Iterator<Item = &AccountName> {
        self.by_owner.keys()
    }

    /// The size of an account's packages, as its limit counts it.
    pub fn owned_bytes(&self, account: &AccountName) -> u64 {
        self.totals_of(account).all.bytes
    }

    /// The size of those that are in use.
    pub(crate) fn used_bytes(&self, account: &AccountName) -> u64 {
        self.totals_of(account).used.bytes
    }

    /// The packages in use, against the limits of the cluster.
    pub(crate) fn levels(&self, version: Version) -> [Level; 2] {
        self.totals.used.levels(Some(Room::of_cluster(version)))
    }

    /// The same for an account, whose volumes share the limit on bytes.
    pub(crate) fn levels_of(
        &self,
        owner: &AccountName,
        volume_bytes: u64,
        limits: &Limits,
        version: Version,
    ) -> [Level; 2] {
        let used = self.totals_of(owner).used;
        Sum { bytes: used.bytes + volume_bytes, ..used }.levels(Room::of_account(limits, version))
    }

    fn totals_of(&self, account: &AccountName) -> Totals {
        self.by_owner.get(account).copied().unwrap_or_default()
    }

    fn count(&mut self, digest: PackageDigest, package: &Package, add: bool) {
        self.totals.count(package, None, add);
        match package.dependencies {
            Some(dependencies) if add => drop(self.dependents.insert((dependencies, digest))),
            Some(dependencies) => drop(self.dependents.remove(&(dependencies, digest))),
            None => {}
        }
        for owner in &package.owners {
            let totals = self.by_owner.entry(owner.clone()).or_default();
            totals.count(package, Some(owner), add);
            if totals.all.count == 0 {
                self.by_owner.remove(owner);
            }
        }
    }

    fn insert(&mut self, digest: PackageDigest, package: Package) {
        self.count(digest, &package, true);
        self.by_digest.insert(digest, package);
    }

    fn remove(&mut self, digest: PackageDigest) -> Option<Package> {
        self.by_digest.remove(&digest).inspect(|package| self.count(digest, package, false))
    }

    /// Removes an unused package, and those that need it.
    fn delete(&mut self, digest: PackageDigest) {
        let pairs =
            self.dependents.range((digest, PackageDigest([0; 32]))..=(digest, PackageDigest([u8::MAX; 32])));
        for dependent in pairs.map(|(_, dependent)| *dependent).chain([digest]).collect::<Vec<_>>() {
            self.remove(dependent);
        }
    }

    /// A package and its dependencies.
    pub fn with_dependencies(&self, package: PackageDigest) -> impl Iterator<Item = PackageDigest> + use<> {
        [Some(package), self.get(package).and_then(|known| known.dependencies)].into_iter().flatten()
    }

    /// Changes a package that exists.
    fn update(&mut self, digest: PackageDigest, change: impl FnOnce(&mut Package)) {
        let mut package = self.remove(digest).expect("a package in use is not forgotten");
        change(&mut package);
        self.insert(digest, package);
    }

    /// Checks that an account with these limits may store another package of `bytes`. Its unused packages do not
    /// count, since they can be removed.
    ///
    /// # Errors
    /// [`Rejection::AccountLimit`].
    pub fn check_share(
        &self,
        owner: &AccountName,
        bytes: u64,
        limits: &Limits,
        version: Version,
    ) -> Result<(), Rejection> {
        let used = self.totals_of(owner).used;
        let room = Room::of_account(limits, version);
        accounts::check_limit("packages in use", used.count + 1, room.map(|room| room.count))?;
        accounts::check_limit(
            "bytes of packages in use beside its volumes",
            used.bytes.saturating_add(bytes),
            limits.package_bytes,
        )
    }

    /// Removes unused packages from an account until it may store another one of `bytes`.
    fn make_share(&mut self, owner: &AccountName, bytes: u64, room: Room) {
        let fits = |packages: &Self| packages.totals_of(owner).all.leaves_room(bytes, room);
        if fits(self) {
            return;
        }
        for digest in longest_unused(self.owned_by(owner)) {
            self.take_from(digest, owner);
            if fits(self) {
                return;
            }
        }
    }

    /// Removes the account from the package's owners. An unused package without owners is deleted.
    fn take_from(&mut self, digest: PackageDigest, owner: &AccountName) {
        let Some(mut package) = self.remove(digest) else { return };
        package.owners.remove(owner);
        package.shares.iter_mut().for_each(|shares| _ = shares.remove(owner));
        if !package.owners.is_empty() || package.uses > 0 {
            self.insert(digest, package);
        } else {
            self.delete(digest);
        }
    }

    /// Checks that the cluster has room for another package of `bytes`. Unused packages do not count, since they can
    /// be removed.
    pub fn check_room(&self, bytes: u64, version: Version) -> Result<(), Rejection> {
        let used = self.totals.used;
        let room = Room::of_cluster(version);
        if used.count >= room.count {
            return Err(Rejection::Limit { what: "packages in use".into(), max: room.count });
        }
        if used.bytes.saturating_add(bytes) > room.bytes {
            return Err(Rejection::Limit { what: "bytes of packages in use".into(), max: room.bytes });
        }
        Ok(())
    }

    /// Deletes unused packages until there is room for another one of `bytes`.
    fn make_room(&mut self, bytes: u64, room: Room) {
        if self.totals.all.leaves_room(bytes, room) {
            return;
        }
        for digest in longest_unused(self.iter()) {
            self.delete(digest);
            if self.totals.all.leaves_room(bytes, room) {
                return;
            }
        }
    }

    /// The packages that have been unused since before `before`, at most [`FORGOTTEN_MAX`].
    pub fn unused_before(&self, before: Timestamp) -> Vec<(PackageDigest, Timestamp)> {
        let unused = self.iter().filter_map(|(digest, package)| Some((digest, package.unused_since()?)));
        unused.filter(|(_, since)| *since < before).take(FORGOTTEN_MAX).collect()
    }

    /// Whether an account has uploaded this package.
    pub fn is_owned_by(&self, package: PackageDigest, account: &AccountName) -> bool {
        self.get(package).is_some_and(|known| known.owners.contains(account))
    }

    /// Refuses a package that `account` has not uploaded. The message does not reveal whether another account has it.
    pub fn check_usable(
        &self,
        package: PackageDigest,
        account: &AccountName,
        is_admin: bool,
    ) -> Result<(), Rejection> {
        if self.is_owned_by(package, account)
            || (is_admin && self.get(package).is_some_and(|known| !known.is_snapshot))
        {
            Ok(())
        } else {
            Err(Rejection::Conflict(format!(
                "the account `{account}` has not uploaded the package `{package}`: upload it first with \
                 `PUT /v1/packages/{package}`"
            )))
        }
    }

    /// `limits`: those of `owner`. If the packages in use leave no room, no unused one is removed.
    pub(crate) fn store(
        &mut self,
        package: PackageDigest,
        (sizes, share): (Sizes, Option<Sizes>),
        owner: &AccountName,
        limits: &Limits,
        version: Version,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        // Otherwise whoever has only the text of a manifest could upload it as an archive, and own its pieces.
        if self.get(package).is_some_and(|known| known.has_pieces() != share.is_some()) {
            return Err(Rejection::Conflict(format!("`{package}` cannot be both a manifest and an archive")));
        }
        if self.get(package).is_some_and(|known| known.is_snapshot) {
            return Err(Rejection::Conflict(format!("`{package}` is no package")));
        }
        let shares = share.map(|_| BTreeMap::new());
        let share = share.unwrap_or(sizes);
        let bytes = share.counted();
        if !self.is_owned_by(package, owner) {
            self.check_share(owner, bytes, limits, version)?;
            if let Some(room) = Room::of_account(limits, version) {
                self.make_share(owner, bytes, room);
            }
        }
        if self.get(package).is_some() {
            self.update(package, |known| {
                known.add_owner(owner, share);
                known.unused_since = now;
            });
            return Ok(());
        }
        self.check_room(bytes, version)?;
        self.make_room(bytes, Room::of_cluster(version));
        let owners = BTreeSet::new();
        let mut new = Package {
            sizes,
            owners,
            stored_at: now,
            uses: 0,
            unused_since: now,
            dependencies: None,
            shares,
            is_snapshot: false,
            linkage: None,
        };
        new.add_owner(owner, share);
        self.insert(package, new);
        Ok(())
    }

    pub(crate) fn recount(&mut self, owner: &AccountName, shares: &[(PackageDigest, Sizes)]) {
        for (digest, share) in shares {
            if self.is_owned_by(*digest, owner) {
                self.update(*digest, |known| {
                    known.shares.iter_mut().for_each(|all| _ = all.insert(owner.clone(), *share))
                });
            }
        }
    }

    pub(crate) fn set_linkage(&mut self, package: PackageDigest, linkage: &Linkage) {
        if let Some(known) = self.by_digest.get_mut(&package) {
            known.linkage = Some(Box::new(linkage.clone()));
        }
    }

    /// Calls `store` for a package that has dependencies, which are not removed to make room for it.
    pub(crate) fn store_with(
        &mut self,
        package: PackageDigest,
        dependencies: PackageDigest,
        now: Timestamp,
        store: impl FnOnce(&mut Packages) -> Result<(), Rejection>,
    ) -> Result<(), Rejection> {
        if package == dependencies || self.get(dependencies).is_none_or(|known| known.dependencies.is_some())
        {
            return Err(Rejection::Conflict(format!(
                "the dependencies `{dependencies}` have dependencies of their own"
            )));
        }
        let is_new = self.get(package).is_none();
        let mut next = self.clone();
        next.add_use(dependencies);
        store(&mut next)?;
        next.end_use(dependencies, now);
        if is_new {
            next.update(package, |stored| stored.dependencies = Some(dependencies));
        }
        *self = next;
        Ok(())
    }

    /// Deletes packages that have been unused since exactly the given time.
    pub(crate) fn forget(&mut self, packages: &[(PackageDigest, Timestamp)]) {
        for (digest, since) in packages {
            if self.get(*digest).and_then(Package::unused_since) == Some(*since) {
                self.delete(*digest);
            }
        }
    }

    /// Removes a deleted account from all packages, so that a new account with the same name does not get them.
    pub(crate) fn disown(&mut self, account: &AccountName) {
        let owned: Vec<PackageDigest> = self.owned_by(account).map(|(digest, _)| digest).collect();
        owned.into_iter().for_each(|digest| self.take_from(digest, account));
    }

    /// Adds an owner to packages, when the owner of a function that uses them changes.
    pub(crate) fn give(&mut self, packages: &[PackageDigest], owner: &AccountName) {
        for digest in packages.iter().flat_map(|digest| self.with_dependencies(*digest)).collect::<Vec<_>>() {
            self.update(digest, |package| package.add_owner(owner, package.share(None)));
        }
    }

    /// Updates the use counts when a function or an instance changes from the packages `before` to those in `after`.
    /// A package that is used twice is listed twice.
    pub(crate) fn replace_uses(&mut self, before: &[PackageDigest], after: &[PackageDigest], now: Timestamp) {
        if before == after {
            return;
        }
        after.iter().for_each(|digest| self.add_use(*digest));
        before.iter().for_each(|digest| self.end_use(*digest, now));
    }

    /// Like [`replace_uses`](Self::replace_uses), for the snapshots of a volume. Each is listed only while it is in use.
    pub(crate) fn replace_snapshots(
        &mut self,
        before: &[Content],
        after: &[Content],
        version: Version,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        if before == after {
            return Ok(());
        }
        let mut next = self.clone();
        for &Content { manifest, manifest_bytes: bytes, .. } in after {
            match next.get(manifest) {
                Some(known) if known.is_snapshot => {}
                Some(_) => return Err(Rejection::Conflict(format!("`{manifest}` is no snapshot"))),
                None => {
                    // A full cluster must still save its volumes.
                    if after.len() > before.len() || version < crate::version::SAFE_DEFAULTS_SINCE {
                        next.check_room(0, version)?;
                    }
                    next.make_room(0, Room::of_cluster(version));
                    let new = Package {
                        sizes: Sizes { bytes, unpacked_bytes: 0 },
                        owners: BTreeSet::new(),
                        stored_at: now,
                        uses: 0,
                        unused_since: now,
                        dependencies: None,
                        shares: Some(BTreeMap::new()),
                        is_snapshot: true,
                        linkage: None,
                    };
                    next.insert(manifest, new);
                }
            }
            next.add_use(manifest);
        }
        for content in before {
            next.end_use(content.manifest, now);
            next.forget(&[(content.manifest, now)]);
        }
        *self = next;
        Ok(())
    }

    fn add_use(&mut self, digest: PackageDigest) {
        let mut needed = None;
        self.update(digest, |package| {
            package.uses += 1;
            needed = if package.uses == 1 { package.dependencies } else { None };
        });
        if let Some(dependencies) = needed {
            self.add_use(dependencies);
        }
    }

    fn end_use(&mut self, digest: PackageDigest, now: Timestamp) {
        let mut released = None;
        self.update(digest, |package| {
            package.uses -= 1;
            if package.uses == 0 {
                package.unused_since = now;
                released = package.dependencies;
            }
        });
        if let Some(dependencies) = released {
            self.end_use(dependencies, now);
        }
    }
}

/// The unused ones of these packages, beginning with the one that has been unused for longest.
fn longest_unused<'a>(packages: impl Iterator<Item = (PackageDigest, &'a Package)>) -> Vec<PackageDigest> {
    let unused = packages.filter_map(|(digest, package)| Some((package.unused_since()?, digest)));
    unused.collect::<BTreeSet<_>>().into_iter().map(|(_, digest)| digest).collect()
}

#[cfg(test)]
#[path = "packages_tests.rs"]
mod tests;
