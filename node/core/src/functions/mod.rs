//! The registered functions: owners, numbered versions with their specs, and launch health.

mod accessories;
mod alias;
mod app;
mod app_hosts;
mod authors;
mod background;
mod callee;
mod canary;
mod container;
mod cors;
mod edit;
mod egress;
mod environments;
mod event_filter;
mod former_hosts;
mod health;
mod helper_guards;
mod hosting;
mod image;
mod parent;
mod path_prefixes;
mod release;
mod renewal;
mod restore;
mod restriction;
mod reuse_evidence;
mod rollback;
mod routes;
mod scaling;
mod seeded;
mod settings;
mod spec;
mod stack;
mod take_routes;
mod traffic;
mod transfer;
mod webhook;
mod workers;

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

pub use accessories::{AccessorySpec, REVISION};
pub use alias::*;
pub use app::*;
pub use app_hosts::AppHosts;
pub use authors::Author;
pub use background::*;
pub use callee::*;
pub use canary::{Calls, CanaryCalls};
pub use container::Container;
pub use cors::Cors;
pub use edit::{Edit, SpecEdit};
pub use egress::{EgressRule, EgressTarget};
pub use environments::{ENVIRONMENTS_SINCE, Environment};
pub use event_filter::EventFilter;
pub(crate) use former_hosts::FormerHosts;
pub use health::*;
pub use hosting::*;
pub use image::*;
pub use parent::{ChildKind, Parent, Purpose};
pub use path_prefixes::PathPrefixes;
pub use release::Release;
pub use restore::{RESTORES_SINCE, Restore, RestoreTenants, RestoredTenant, RestoredVolume};
pub use reuse_evidence::ReuseEvidence;
pub use rollback::ROUTES_KEPT_SINCE;
pub use routes::*;
pub use scaling::*;
pub use seeded::{SEEDS_SINCE, Seed, Seeded};
pub use settings::{PUBLISHED_MAX, Qualifier, Settings};
pub use spec::*;
pub(crate) use stack::member;
pub use stack::{FORWARDER, Publish, Restart, Stack, THE_APP};
pub use traffic::*;
pub use transfer::Transfer;
pub use webhook::*;
pub use workers::{APPS_SINCE, WorkerSpec};

pub use crate::rejection::InvalidSpec;

use crate::accounts::{self, Limits};
use crate::ids::{AccountName, AliasName, ChangeId, FunctionName};
use crate::layout::Since;
use crate::rejection::{Rejection, ResourceKind};
use crate::units::{Millis, Timestamp};

/// Functions in one cluster. Every node keeps them all in memory.
pub const FUNCTIONS_MAX: usize = 100_000;
/// A start without a request is attempted for this much longer than an instance may take to become ready.
pub const START_MARGIN: Millis = Millis::from_secs(30);
/// Versions that are kept of one function, besides published ones. A live instance has its own copy of what it needs.
pub const VERSIONS_MAX: usize = 10;
/// The numbers that each function skips when writes were lost. Far more than its changes between two backups.
const LOST_CHANGES_MAX: u64 = 10_000;

#[expect(clippy::large_enum_variant, reason = "nearly all commands are `Put`, so a box would save nothing")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates the function or adds a version to it. `change` identifies a repetition of the same change.
    Put {
        name: FunctionName,
        spec: Spec,
        /// The account that deploys. It becomes the owner of a new function.
        owner: AccountName,
        change: ChangeId,
        /// The image that the name in the spec stands for now, if the proposer knows it.
        image: Option<PinnedImage>,
        /// Whether to add a version even if nothing has changed.
        restart: bool,
        /// Refuses the change unless this is the current version. 0: unless the function is new.
        if_version: Option<u64>,
    },
    /// Deletes the function. Without `force` it must not have live instances.
    Delete {
        name: FunctionName,
        force: bool,
    },
    /// Changes the owner of a function that uses nothing else. From cluster version 17 on, nodes propose `Transfer` instead.
    SetOwner {
        name: FunctionName,
        owner: AccountName,
    },
    /// Records the exact image that a version runs. Later records for the same version are ignored.
    Pin {
        name: FunctionName,
        change: ChangeId,
        image: PinnedImage,
    },
    /// Adds a version with the spec and image of an earlier one. `to`: `None` for the last other one that worked.
    RollBack {
        name: FunctionName,
        to: Option<u64>,
        by: AccountName,
        change: ChangeId,
    },
    SetAlias {
        name: FunctionName,
        alias: AliasName,
        setting: Alias,
    },
    DeleteAlias {
        name: FunctionName,
        alias: AliasName,
    },
    /// Takes the newest version out of an alias, because it fails too often. Refused if the alias was changed since
    /// `set_by`, or if the calls do not show it.
    TakeBack {
        name: FunctionName,
        alias: AliasName,
        set_by: ChangeId,
        calls: CanaryCalls,
        /// Identifies a repetition.
        change: ChangeId,
    },
    /// Asks for one instance of the current version without a request, to see whether it starts. Ignored if one is
    /// ready.
    Start {
        name: FunctionName,
    },
    /// Sets [`Version::passed_probe`].
    PassProbe {
        name: FunctionName,
        change: ChangeId,
    },
    /// Adds to [`Version::reuse`].
    RecordReuse {
        name: FunctionName,
        change: ChangeId,
        evidence: ReuseEvidence,
    },
    Edit {
        name: FunctionName,
        edit: Edit,
        by: AccountName,
        /// Identifies a repetition.
        change: ChangeId,
    },
    /// Refused while an alias names the version. `change`: for the version that replaces the current one.
    DeleteVersion {
        name: FunctionName,
        version: u64,
        change: ChangeId,
    },
    /// Replaces the routes of the current version, and takes them from the functions that have them.
    TakeRoutes {
        name: FunctionName,
        routes: Vec<Route>,
        by: AccountName,
    },
    Transfer(Transfer),
    Restore(Box<Restore>),
    Seeded(Box<Seeded>),
    RestoreTenants(Box<RestoreTenants>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PutOutcome {
    Created,
    Changed,
    Unchanged,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// From 1. Never reused while the function exists.
    pub number: u64,
    pub change: ChangeId,
    pub spec: Arc<Spec>,
    pub created_at: Timestamp,
    /// The exact image, once a node has resolved its name. `None` for images from packages.
    pub image: Option<PinnedImage>,
    /// The account that chose the source; images are pulled with its credentials. A later version with the same
    /// source keeps this account, unless an admin deploys it.
    pub source_by: AccountName,
    /// The account that deployed this version.
    pub by: AccountName,
    /// The earlier version that this one restores, after a rollback.
    pub restores: Option<u64>,
    /// Whether an instance of this version has been ready.
    pub has_worked: bool,
    /// Whether it has responded to the startup probe with another status than 500. Then a later version must do so too.
    #[serde(with = "Since::<4>")]
    pub passed_probe: bool,
    #[serde(with = "Since::<5>")]
    pub reuse: ReuseEvidence,
    #[serde(with = "Since::<10>")]
    pub release: Release,
    /// Unlike `by`, it gives no rights, and stays when the function gets another owner.
    #[serde(with = "Since::<19>")]
    pub author: Option<Arc<Author>>,
}

/// The parts of a deployment besides the spec.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deployment {
    pub(crate) change: ChangeId,
    pub(crate) image: Option<PinnedImage>,
    pub(crate) restart: bool,
    pub(crate) by_admin: bool,
}

impl Deployment {
    fn version(
        self,
        number: u64,
        spec: &Spec,
        (by, source_by): (&AccountName, &AccountName),
        now: Timestamp,
    ) -> Version {
        let Deployment { change, image, .. } = self;
        let release = Release::of(spec);
        let spec = Arc::new(spec.clone());
        let source_by = source_by.clone();
        let by = by.clone();
        Version {
            number,
            change,
            spec,
            created_at: now,
            image,
            source_by,
            by,
            restores: None,
            has_worked: false,
            passed_probe: false,
            reuse: ReuseEvidence::default(),
            release,
            author: None,
        }
    }

    /// Whether the name of the image stands for another image now than when `version` was deployed.
    fn has_moved(&self, version: &Version) -> bool {
        version.image.zip(self.image).is_some_and(|(old, new)| !old.is_same(&new))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Function {
    pub owner: AccountName,
    pub created_at: Timestamp,
    /// Oldest first, at least one, at most [`VERSIONS_MAX`] besides the published ones.
    versions: Vec<Version>,
    /// Of instances that serve the function.
    pub health: LaunchHealth,
    aliases: BTreeMap<AliasName, Alias>,
    /// Of instances that serve only requests for their version. Only versions whose last launch failed have an entry.
    health_by_version: BTreeMap<u64, LaunchHealth>,
    /// Until then, one instance of the current version is wanted also without requests. `None` once one is ready.
    pub start_until: Option<Timestamp>,
    /// Of instances that were launched because the current version cannot start.
    fallback_health: LaunchHealth,
    /// `None` until the first [`Edit`].
    #[serde(with = "Since::<7>")]
    qualified: Option<Arc<settings::Qualified>>,
    /// Whether it is a worker or accessory that the state has derived from an app, and deletes with it.
    #[serde(with = "Since::<16>")]
    follows_app: bool,
    /// The numbers after that of the current version which lost writes may have used.
    #[serde(with = "Since::<19>")]
    skipped_numbers: u64,
}

impl Function {
    pub fn current(&self) -> &Version {
        self.versions.last().expect("a function has at least one version")
    }

    /// The account whose limits apply to the function's instances. This is the owner. But if the owner is an admin,
    /// who has no limits, it is the account that deployed the current version: a user who may manage an admin's
    /// function must not get around the user's own limits.
    pub fn accountable(&self, is_admin: impl Fn(&AccountName) -> bool) -> &AccountName {
        let by = &self.current().by;
        if is_admin(&self.owner) && !is_admin(by) { by } else { &self.owner }
    }

    /// Whether one instance is wanted only to see whether the current version starts.
    pub fn is_start_wanted(&self, now: Timestamp) -> bool {
        (self.start_until.is_some_and(|until| now < until) || self.awaits_proof())
            && self.current().release.has_passed()
    }

    pub fn is_adaptive(&self) -> bool {
        self.current().spec.scaling.is_adaptive()
    }

    /// The kept versions, oldest first.
    pub fn versions(&self) -> &[Version] {
        &self.versions
    }

    /// The version with this number, if it may be launched for calls of the function: the current one, and the one that
    /// worked last.
    pub fn launchable(&self, number: u64) -> Option<&Version> {
        if number == self.current().number || self.has_worked_last(number) {
            self.version(number)
        } else {
            None
        }
    }

    /// The versions that have worked, newest first.
    fn worked(&self) -> impl Iterator<Item = &Version> {
        self.versions.iter().rev().filter(|version| version.has_worked)
    }

    fn has_worked_last(&self, number: u64) -> bool {
        self.last_good().is_some_and(|version| version.number == number)
    }

    /// The version that serves the function if the current one cannot start. `None` if the current version has been
    /// ready, or if no other version has.
    pub fn fallback(&self) -> Option<ResolvedCallee<'_>> {
        let version = self.last_good().filter(|version| version.number != self.current().number)?;
        Some(ResolvedCallee {
            function: self,
            version,
            health: &self.fallback_health,
            by_version: false,
            is_tenant: false,
        })
    }

    /// The versions whose packages are kept even if nothing runs: the current one, the previous one, the last two that
    /// worked, for a rollback, and those that are published or have an alias. A version that leaves this set may lose its package, and
    /// then [must not return](Functions::drop_lost_versions).
    pub(crate) fn needed_versions(&self) -> impl Iterator<Item = &Version> {
        let first_needed = self.versions.len().saturating_sub(2);
        let has_worked = |number| self.worked().take(2).any(|version| version.number == number);
        let versions = self.versions.iter().enumerate();
        let needed = versions.filter(move |(at, version)| {
            *at >= first_needed || self.is_kept(version.number) || has_worked(version.number)
        });
        needed.map(|(_, version)| version)
    }

    fn deployed_by(&mut self, name: &FunctionName, change: ChangeId) -> Result<&mut Version, Rejection> {
        let version = self.versions.iter_mut().find(|version| version.change == change);
        version.ok_or_else(|| Rejection::Stale(format!("`{name}` has no version {change}")))
    }

    /// The modification time of the files of a version, in seconds. Each version has a later one, because caches compare
    /// whole seconds.
    pub fn file_time(&self, number: u64) -> u64 {
        let versions = self.versions.iter().take_while(|version| version.number <= number);
        versions.fold(0, |earlier, version| (version.created_at.0 / 1000).max(earlier + 1))
    }

    /// Whether a version is kept however old it is.
    fn is_kept(&self, number: u64) -> bool {
        self.is_published(number) || self.is_aliased(number) || self.has_worked_last(number)
    }

    fn next_number(&self) -> u64 {
        self.current().number + self.skipped_numbers + 1
    }

    fn add_version(&mut self, version: Version) {
        self.versions.push(version);
        self.skipped_numbers = 0;
        self.follow_current();
        if self.versions.iter().filter(|version| !self.is_published(version.number)).count() > VERSIONS_MAX {
            self.drop_oldest_version();
        }
        // The new version may fix the failure, so it is launched without delay.
        self.health = LaunchHealth::default();
        self.start_until = None;
    }

    /// Drops the oldest version, but never the current one, the one that worked last, or one that is published or has an alias.
    /// Versions that are equal to the next one go first: new values of secrets make many of them. Returns whether there was one to drop.
    fn drop_oldest_version(&mut self) -> bool {
        let is_repeated = |pair: &&[Version]| pair[0].spec == pair[1].spec && pair[0].image == pair[1].image;
        let droppable =
            || self.versions.windows(2).enumerate().filter(|(_, pair)| !self.is_kept(pair[0].number));
        let repeated = droppable().find(|(_, pair)| is_repeated(pair));
        let Some((at, _)) = repeated.or_else(|| droppable().next()) else { return false };
        let dropped = self.versions.remove(at);
        self.health_by_version.remove(&dropped.number);
        true
    }
}

/// The functions of one account, as limits count them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerTotals {
    pub functions: u64,
    /// The sum of [`Spec::weight`].
    pub spec_bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Functions {
    #[serde(deserialize_with = "crate::maps::map")]
    by_name: OrdMap<FunctionName, Arc<Function>>,
    /// Only accounts that own functions have an entry.
    #[serde(deserialize_with = "crate::maps::map")]
    owned: OrdMap<AccountName, OwnerTotals>,
    /// The functions whose current versions have routes, by host and prefix.
    #[serde(deserialize_with = "crate::maps::map")]
    routes: OrdMap<String, BTreeMap<String, FunctionName>>,
}

impl Functions {
    /// A quick check that nothing has changed since `earlier` was cloned.
    pub fn is_clone_of(&self, earlier: &Functions) -> bool {
        self.by_name.ptr_eq(&earlier.by_name)
    }

    pub fn get(&self, name: &str) -> Option<&Arc<Function>> {
        self.by_name.get(name)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&FunctionName, &Arc<Function>)> {
        self.by_name.iter()
    }

    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Whether the function exists and has an adaptive keep-alive.
    pub fn is_adaptive(&self, name: &FunctionName) -> bool {
        self.by_name.get(name).is_some_and(|function| function.is_adaptive())
    }

    /// Whether the function exists and is served without a quorum. Its current version decides for all versions, as it does
    /// for other permissions.
    pub fn serves_without_quorum(&self, name: &str) -> bool {
        self.by_name.get(name).is_some_and(|function| function.current().spec.serve_without_quorum)
    }

    /// One of the functions that the account owns.
    pub fn owned_by(&self, account: &AccountName) -> Option<&FunctionName> {
        self.owned.get(account)?;
        self.by_name.iter().find(|(_, f)| f.owner == *account).map(|(name, _)| name)
    }

    pub fn owned(&self, account: &AccountName) -> OwnerTotals {
        self.owned.get(account).copied().unwrap_or_default()
    }

    /// Replaces or removes a function and updates the totals of its owners.
    fn replace(&mut self, name: &FunctionName, function: Option<Function>) {
        self.index_routes(name, function.as_ref().map_or(&[], |function| &function.current().spec.routes));
        if let Some(before) = self.by_name.get(name) {
            let owner = before.owner.clone();
            let weight = before.weight();
            let owned = self.owned.get_mut(&owner).expect("an owner's functions are counted");
            owned.functions -= 1;
            owned.spec_bytes -= weight;
            if owned.functions == 0 {
                self.owned.remove(&owner);
            }
        }
        match function {
            Some(function) => {
                let owned = self.owned.entry(function.owner.clone()).or_default();
                owned.functions += 1;
                owned.spec_bytes += function.weight();
                self.by_name.insert(name.clone(), Arc::new(function));
            }
            None => drop(self.by_name.remove(name)),
        }
    }

    /// Refuses a function that its new owner has no room for.
    fn check_new(&self, function: &Function, limits: &Limits) -> Result<(), Rejection> {
        let owned = self.owned(&function.owner);
        accounts::check_limit("functions", owned.functions + 1, limits.functions)?;
        accounts::check_limit(
            "bytes of function specs",
            owned.spec_bytes + function.weight(),
            limits.spec_bytes,
        )
    }

    /// Drops old versions of a changed function until its owner is within the limits. If that is not enough, refuses
    /// the change, unless the new spec is smaller than the current one.
    fn fit(&self, function: &mut Function, before: &Function, limits: &Limits) -> Result<(), Rejection> {
        let others = self.owned(&function.owner).spec_bytes - before.weight();
        let exceeds =
            |function: &Function| limits.spec_bytes.is_some_and(|max| others + function.weight() > max);
        while exceeds(function) && function.drop_oldest_version() {}
        let grows = function.current().spec.weight() > before.current().spec.weight();
        let wanted = others + function.weight();
        let limit = if grows { limits.spec_bytes } else { None };
        accounts::check_limit("bytes of function specs", wanted, limit)
    }

    /// `limits`: those of the function's owner, which is `owner` if the function is new.
    pub(crate) fn put(
        &mut self,
        name: &FunctionName,
        spec: &Spec,
        owner: &AccountName,
        limits: &Limits,
        deployment: Deployment,
        now: Timestamp,
    ) -> Result<(u64, PutOutcome), Rejection> {
        spec.validate().map_err(Rejection::Invalid)?;
        let Some(existing) = self.by_name.get(name) else {
            if self.by_name.len() >= FUNCTIONS_MAX {
                return Err(Rejection::Limit { what: "functions".into(), max: FUNCTIONS_MAX as u64 });
            }
            let first = deployment.version(1, spec, (owner, owner), now);
            let function = Function {
                owner: owner.clone(),
                created_at: now,
                versions: vec![first],
                health: LaunchHealth::default(),
                aliases: BTreeMap::new(),
                health_by_version: BTreeMap::new(),
                start_until: None,
                fallback_health: LaunchHealth::default(),
                qualified: None,
                follows_app: false,
                skipped_numbers: 0,
            };
            self.check_new(&function, limits)?;
            self.replace(name, Some(function));
            return Ok((1, PutOutcome::Created));
        };
        if let Some(known) = existing.versions.iter().find(|v| v.change == deployment.change) {
            return Ok((known.number, PutOutcome::Unchanged));
        }
        let current = existing.current();
        if current.spec.is_equivalent(spec) && !deployment.restart && !deployment.has_moved(current) {
            let number = current.number;
            let has_failed = current.release.has_failed();
            // A repeated deployment asks for another attempt, so the back-off ends.
            if existing.health != LaunchHealth::default() {
                self.update_health(&name.clone().into(), LaunchHealth::ended_well);
            }
            if has_failed {
                self.set_release(name, number, Release::of(spec));
            }
            return Ok((number, PutOutcome::Unchanged));
        }
        let number = existing.next_number();
        let same_source = current.spec.source == spec.source;
        let source_by = if same_source && !deployment.by_admin { &current.source_by } else { owner };
        let mut function = Function::clone(existing);
        function.add_version(deployment.version(number, spec, (owner, source_by), now));
        self.fit_and_replace(name, function, limits)?;
        Ok((number, PutOutcome::Changed))
    }

    /// For a function that was deleted, and whose name is free.
    pub(crate) fn bring_back(
        &mut self,
        name: &FunctionName,
        deleted: &Function,
        limits: &Limits,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        if self.by_name.len() >= FUNCTIONS_MAX {
            return Err(Rejection::Limit { what: "functions".into(), max: FUNCTIONS_MAX as u64 });
        }
        self.check_new(deleted, limits)?;
        self.replace(name, Some(Function { created_at: now, ..deleted.clone() }));
        Ok(())
    }

    /// Replaces a function by one with a new version, if that is within the limits of its owner.
    fn fit_and_replace(
        &mut self,
        name: &FunctionName,
        mut function: Function,
        limits: &Limits,
    ) -> Result<(), Rejection> {
        self.fit(&mut function, &self.by_name[name], limits)?;
        self.replace(name, Some(function));
        Ok(())
    }

    /// When a version is deleted or dropped, an older one may become needed in its place. This drops those that have lost
    /// their package meanwhile.
    pub(crate) fn drop_lost_versions(&mut self, name: &FunctionName, is_lost: impl Fn(&Version) -> bool) {
        while let Some(known) = self.by_name.get(name) {
            let lost = known.needed_versions().find(|version| is_lost(version)).map(|version| version.number);
            let Some(number) = lost else { return };
            let mut function = Function::clone(known);
            function.versions.retain(|version| version.number != number);
            function.health_by_version.remove(&number);
            self.replace(name, Some(function));
        }
    }

    /// Skips the version numbers and revisions that clients may have seen in lost writes, like etcd's `--bump-revision`.
    pub(crate) fn skip_lost_numbers(&mut self) {
        let names: Vec<FunctionName> = self.by_name.keys().cloned().collect();
        for name in names {
            let function = self.by_name.get_mut(&name).expect("it was just listed");
            Arc::make_mut(function).skipped_numbers += LOST_CHANGES_MAX;
        }
    }

    fn copy_of(&self, name: &FunctionName) -> Result<Function, Rejection> {
        let known = self.by_name.get(name).ok_or_else(|| Rejection::missing(ResourceKind::Function, name))?;
        Ok(Function::clone(known))
    }

    pub(crate) fn pin(
        &mut self,
        name: &FunctionName,
        change: ChangeId,
        image: PinnedImage,
    ) -> Result<(), Rejection> {
        let mut function = self.copy_of(name)?;
        let version = function.deployed_by(name, change)?;
        if version.image.is_none() {
            version.image = Some(image);
            self.by_name.insert(name.clone(), Arc::new(function));
        }
        Ok(())
    }

    pub(crate) fn pass_probe(&mut self, name: &FunctionName, change: ChangeId) -> Result<(), Rejection> {
        let mut function = self.copy_of(name)?;
        function.deployed_by(name, change)?.passed_probe = true;
        self.by_name.insert(name.clone(), Arc::new(function));
        Ok(())
    }

    pub(crate) fn remove(&mut self, name: &FunctionName) -> Result<(), Rejection> {
        if !self.by_name.contains_key(name) {
            return Err(Rejection::missing(ResourceKind::Function, name));
        }
        self.replace(name, None);
        Ok(())
    }

    pub(crate) fn update_health(&mut self, callee: &Callee, update: impl FnOnce(&mut LaunchHealth)) {
        let Ok(mut function) = self.copy_of(&callee.function) else { return };
        match callee.version {
            None => update(&mut function.health),
            Some(version) => {
                let mut health = function.health_by_version.remove(&version).unwrap_or_default();
                update(&mut health);
                if health != LaunchHealth::HEALTHY {
                    function.health_by_version.insert(version, health);
                }
            }
        }
        self.by_name.insert(callee.function.clone(), Arc::new(function));
    }

    /// Updates the health of the version that worked last.
    pub(crate) fn update_fallback(&mut self, name: &FunctionName, update: impl FnOnce(&mut LaunchHealth)) {
        let Ok(mut function) = self.copy_of(name) else { return };
        update(&mut function.fallback_health);
        self.by_name.insert(name.clone(), Arc::new(function));
    }

    /// Records that an instance of a version is ready.
    pub(crate) fn has_worked(&mut self, name: &FunctionName, version: u64) {
        let is_new = |known: &Version| known.number == version && !known.has_worked;
        if let Some(function) = self.by_name.get(name)
            && let Some(at) = function.versions.iter().position(is_new)
        {
            let mut function = Function::clone(function);
            function.versions[at].has_worked = true;
            function.fallback_health = LaunchHealth::default();
            self.by_name.insert(name.clone(), Arc::new(function));
        }
    }

    /// Asks for one instance of the current version until a moment; `None` ends that.
    pub(crate) fn start(&mut self, name: &FunctionName, until: Option<Timestamp>) {
        if let Some(function) = self.by_name.get(name).filter(|function| function.start_until != until) {
            let function = Function { start_until: until, ..Function::clone(function) };
            self.by_name.insert(name.clone(), Arc::new(function));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::spec::tests::spec;
    use super::*;

    pub(super) const ONE: PinnedImage = PinnedImage { id: ImageDigest([1; 32]), manifest: None };
    const TWO: PinnedImage = PinnedImage { id: ImageDigest([2; 32]), manifest: Some(ImageDigest([9; 32])) };
    /// The same manifest as `TWO`, with the id that it has on another node.
    const TWO_ELSEWHERE: PinnedImage = PinnedImage { id: ImageDigest([3; 32]), ..TWO };

    pub(super) fn put(
        functions: &mut Functions,
        spec: &Spec,
        account: &str,
        change: u64,
        image: Option<PinnedImage>,
        restart: bool,
    ) -> (u64, PutOutcome) {
        let deployment = Deployment { change: ChangeId(change), image, restart, by_admin: account == "root" };
        let name = "f".parse().unwrap();
        let account = account.parse().unwrap();
        functions.put(&name, spec, &account, &Limits::default(), deployment, Timestamp(change)).unwrap()
    }

    #[test]
    fn a_new_image_or_a_restart_makes_a_new_version() {
        use PutOutcome::{Changed, Created, Unchanged};
        let mut functions = Functions::default();
        for (change, image, restart, version, outcome) in [
            (1, Some(ONE), false, 1, Created),
            (2, Some(ONE), false, 1, Unchanged),
            // The proposing node does not know the image.
            (3, None, false, 1, Unchanged),
            (4, Some(TWO), false, 2, Changed),
            (4, Some(ONE), true, 2, Unchanged),
            (5, Some(TWO_ELSEWHERE), false, 2, Unchanged),
            (6, Some(TWO), true, 3, Changed),
        ] {
            let put = put(&mut functions, &spec(), "a", change, image, restart);
            assert_eq!(put, (version, outcome), "change {change}");
        }
    }

    #[test]
    fn a_pinned_image_is_not_replaced() {
        let mut functions = Functions::default();
        put(&mut functions, &spec(), "a", 1, None, false);
        let name = "f".parse().unwrap();
        for image in [ONE, TWO] {
            functions.pin(&name, ChangeId(1), image).unwrap();
            assert_eq!(functions.get("f").unwrap().current().image, Some(ONE));
        }
        // This image was resolved for a deleted function with the same name.
        functions.pin(&name, ChangeId(7), ONE).unwrap_err();
    }

    #[test]
    fn a_version_keeps_the_account_that_chose_its_source() {
        let mut functions = Functions::default();
        let other = Spec { source: Program::Image("other".into()).into(), ..spec() };
        let smaller = Spec { memory_mb: 64, ..spec() };
        for (change, spec, account, source_by) in [
            (1, spec(), "root", "root"),
            (2, smaller, "tenant", "root"),
            (3, other.clone(), "tenant", "tenant"),
            (4, Spec { memory_mb: 64, ..other }, "root", "root"),
            (5, spec(), "root", "root"),
        ] {
            put(&mut functions, &spec, account, change, None, false);
            let function = functions.get("f").unwrap();
            assert_eq!(function.current().source_by.as_str(), source_by, "change {change}");
            assert_eq!(function.owner.as_str(), "root");
        }
    }
}
