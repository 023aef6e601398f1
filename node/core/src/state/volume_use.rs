//! Which volumes a function gets, and where and when its instances may run.

use std::fmt;

use super::ClusterState;
use crate::accounts::{self, Action, Limits};
use crate::functions::{Alias, Callee, ChildKind, Function, Spec, Version};
use crate::ids::{AccountName, FunctionName, InstanceId, NodeId, TenantId, VolumeId, VolumeName};
use crate::instances::{Instance, Trigger};
use crate::mutant;
use crate::rejection::Rejection;
use crate::units::{Millis, Timestamp};
use crate::version::SAFE_DEFAULTS_SINCE;
use crate::volumes::{Cause, Durability, SIZE_MB_ELASTIC, Trouble, VOLUMES_MAX, Volume, size_with_room_mb};

const RESIZED: &str = "its volume gets another size";

/// Why an instance cannot have its volumes now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VolumeObstacle {
    #[error("its app has no volume `{0}` any more")]
    Gone(VolumeName),
    #[error("only one version can have a volume, so no other can be invoked by its number or an alias")]
    NotCurrent,
    #[error("the app has one instance because of its volume, so a version gets none of its own")]
    SingleWriter,
    #[error("version {0} has its volume, and stops first")]
    OtherVersion(u64),
    #[error("volume {0} is being restored")]
    Restoring(VolumeId),
    #[error("volume {0} waits until its previous host has certainly stopped writing")]
    Fenced(VolumeId),
    #[error("volume {0} is being recovered from its log")]
    Sealed(VolumeId),
    #[error("its volumes are on different hosts, until one of them is closed")]
    Split,
    #[error("volume {0} is new, and its app has it to itself until it has been ready once")]
    FirstStart(VolumeId),
    #[error("volume {0} is new, so the first start waits until no command uses it, and it has been saved")]
    Prepared(VolumeId),
    #[error(
        "a first start on the new volume {0} has ended early. It is not undone, because it may have moved files there from an \
         older volume. `muster volume list {0}` shows the snapshots. With `muster volume restore {0} --snapshot N`, choose the \
         first one to begin again, or the latest to keep its files"
    )]
    Unfinished(VolumeId),
    #[error("{0}")]
    Stranded(Stranding),
}

impl VolumeObstacle {
    /// Whether a command waits for it, because it passes by itself.
    pub fn passes(&self) -> bool {
        match self {
            Self::Restoring(_) | Self::Fenced(_) | Self::Sealed(_) | Self::FirstStart(_) => true,
            Self::Stranded(stranding) => stranding.is_brief,
            _ => false,
        }
    }
}

/// An open volume whose copy is out of reach. Every account may read the text, so it names no app.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stranding {
    pub volume: VolumeId,
    pub node: NodeId,
    pub since: Timestamp,
    /// It continues from its log in a moment, so nobody has to act.
    pub is_brief: bool,
    is_missing: bool,
    /// The age of the latest snapshot when the host was lost. `None` if the cluster no longer knows when that was.
    unsaved: Option<Millis>,
}

impl fmt::Display for Stranding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Stranding { volume, node, is_missing, unsaved, .. } = self;
        if self.is_brief {
            return write!(
                f,
                "volume {volume} is lost on node {node}, and continues from its log in a moment"
            );
        }
        let what = if *is_missing { "whose disk lacks its current files" } else { "which is down" };
        write!(f, "volume {volume} waits for node {node}, {what}. ")?;
        if let Some(unsaved) = unsaved {
            write!(f, "Its latest snapshot was {} s old by then. ", unsaved.0.div_ceil(1000))?;
        }
        write!(
            f,
            "To continue from the latest snapshot and lose later writes, run `muster volume restore {volume} --accept-loss`"
        )
    }
}

impl ClusterState {
    pub fn stranding(&self, id: VolumeId) -> Option<Stranding> {
        let volume = self.volumes.get(id)?;
        let (node, since) = volume.open_on().zip(self.stranded_since(volume))?;
        let lost_at =
            if since > Timestamp(0) { Some(since) } else { self.nodes.get(node).map(|it| it.changed_at) };
        let is_missing = volume.trouble == Some(Trouble::Missing);
        Some(Stranding {
            volume: id,
            node,
            since,
            is_brief: self.continues_from_log(volume),
            is_missing,
            unsaved: lost_at.map(|at| at.since(volume.saved_at)),
        })
    }

    /// The volumes of an instance with this spec, in its order. Those that a tenant gets at its next placement are missing.
    ///
    /// # Errors
    /// If one was deleted, or a worker and its app have different owners.
    pub fn volumes_for(
        &self,
        name: &FunctionName,
        tenant: Option<&TenantId>,
        spec: &Spec,
    ) -> Result<Vec<(VolumeId, &Volume)>, VolumeObstacle> {
        if spec.hosting.volumes.is_empty() {
            return Ok(Vec::new());
        }
        let app = spec.app_of_volumes(name);
        let function = self.functions.get(name.as_str());
        let is_own = |volume: &Volume| function.is_some_and(|function| function.owner == volume.owner);
        let tenant = if mutant!("tenants-share-a-volume") { None } else { tenant };
        let mut volumes = Vec::new();
        for wanted in &spec.hosting.volumes {
            if !self.volumes.find(&app, &wanted.name).is_some_and(|(_, volume)| is_own(volume)) {
                return Err(VolumeObstacle::Gone(wanted.name.clone()));
            }
            volumes.extend(
                self.volumes.find_for(&app, &wanted.name, tenant).map(|(id, volume)| (id, &**volume)),
            );
        }
        Ok(volumes)
    }

    /// The node on which a new instance of a version must run. `None`: any. `is_exec`: it runs a user's command, which may do so
    /// beside another version.
    ///
    /// # Errors
    /// If it may not run now.
    pub fn volume_host(
        &self,
        name: &FunctionName,
        tenant: Option<&TenantId>,
        version: &Version,
        is_exec: bool,
        now: Timestamp,
    ) -> Result<Option<NodeId>, VolumeObstacle> {
        let mut hosts = Vec::new();
        let mut rival = None;
        let mut of_first_start = None;
        for (id, volume) in
            self.volumes_for(name, tenant, &version.spec)?.into_iter().filter(|(_, it)| !it.is_shared)
        {
            if let Some(stranding) = self.stranding(id) {
                return Err(VolumeObstacle::Stranded(stranding));
            } else if volume.restoring.is_some() {
                return Err(VolumeObstacle::Restoring(id));
            } else if volume.is_sealed() {
                return Err(VolumeObstacle::Sealed(id));
            } else if now < volume.fenced_until {
                return Err(VolumeObstacle::Fenced(id));
            }
            for (_, user) in self.users_of(volume) {
                hosts.push(user.node);
                let is_rival = user.function == *name && user.version != version.number;
                rival = rival.or((is_rival && user.cause.trigger != Trigger::Exec).then_some(user.version));
            }
            hosts.extend(volume.open_on());
            of_first_start =
                of_first_start.or(self.first_start_obstacle((id, volume), &version.spec, is_exec));
        }
        for (_, volume) in self.group_volumes(name, &version.spec) {
            hosts.extend(self.users_of(volume).map(|(_, user)| user.node).chain(volume.open_on()));
        }
        hosts.dedup();
        let rival = if !is_exec && !mutant!("versions-share-a-volume") { rival } else { None };
        match (rival, hosts.as_slice()) {
            (Some(other), _) => Err(VolumeObstacle::OtherVersion(other)),
            (None, [_, _, ..]) => Err(VolumeObstacle::Split),
            (None, _) => of_first_start.map_or(Ok(hosts.first().copied()), Err),
        }
    }

    /// The node that has a copy of a spec's volumes, and so starts soonest.
    pub fn volume_home(&self, name: &FunctionName, tenant: Option<&TenantId>, spec: &Spec) -> Option<NodeId> {
        let local =
            self.volumes_for(name, tenant, spec).ok()?.into_iter().filter(|(_, volume)| !volume.is_shared);
        local.max_by_key(|(_, volume)| volume.used_bytes())?.1.home.map(|home| home.node)
    }

    pub(crate) fn users_of<'a>(
        &'a self,
        volume: &'a Volume,
    ) -> impl Iterator<Item = (InstanceId, &'a Instance)> {
        volume.users.iter().filter_map(|id| Some((*id, &**self.instances.get(*id)?)))
    }

    /// Whether an instance cannot leave its host without the others of its app.
    pub fn has_local_volume(&self, instance: &Instance) -> bool {
        instance.volumes.iter().any(|id| self.volumes.get(*id).is_some_and(|volume| !volume.is_shared))
    }

    /// Refuses a placement that its volumes do not allow. Otherwise returns them.
    pub(super) fn check_volume_host(
        &self,
        callee: &Callee,
        version: &Version,
        trigger: Trigger,
        node: NodeId,
    ) -> Result<Vec<VolumeId>, Rejection> {
        let name = &callee.function;
        let tenant = callee.tenant.as_ref();
        let refused = |obstacle: VolumeObstacle| {
            let why = obstacle.to_string();
            if obstacle.passes() { Rejection::Stale(why) } else { Rejection::Conflict(why) }
        };
        let host =
            self.volume_host(name, tenant, version, trigger == Trigger::Exec, self.clock).map_err(refused)?;
        if let Some(host) = host.filter(|host| *host != node) {
            return Err(Rejection::Stale(format!("the volumes of `{name}` are on node {host}")));
        }
        Ok(self
            .volumes_for(name, tenant, &version.spec)
            .map_err(refused)?
            .into_iter()
            .map(|(id, _)| id)
            .collect())
    }

    /// For an instance that has become live.
    pub(super) fn add_user(&mut self, id: InstanceId, instance: &Instance) {
        let function = self.functions.get(instance.function.as_str());
        let spec = function.and_then(|it| it.version(instance.version)).map(|version| version.spec.clone());
        // Snapshots of half migrated files must not displace the one from before the first attempt.
        let needs_snapshot =
            instance.cause.trigger == Trigger::Release && !self.begin_tenant_release(instance);
        let now = self.clock;
        for (at, volume) in instance.volumes.iter().enumerate() {
            let _no_snapshot_without_room = self.change_volume(*volume, |volume, now| {
                if needs_snapshot && !volume.is_shared {
                    volume.request(Cause::Release, now);
                }
                Ok(())
            });
            let durability =
                spec.as_ref().and_then(|spec| Some(self.durability_of(spec, spec.hosting.volumes.get(at)?)));
            let is_replicated = durability.is_some_and(Durability::survives_host);
            // No client sees the writes of a release before they are saved, so its host may be lost without a loss.
            let is_early = is_replicated
                && instance.cause.trigger == Trigger::Release
                && self.version >= SAFE_DEFAULTS_SINCE;
            self.volumes.update(*volume, |volume| {
                volume.users.insert(id);
                // Otherwise only the instances that send responses decide.
                if !instance.is_task || is_early {
                    let since = volume.replicated_since.unwrap_or(now);
                    volume.replicated_since = is_replicated.then_some(since);
                }
            });
        }
        self.note_first_use(instance);
    }

    /// Whether the files that a lost instance has open are still the current ones.
    pub(super) fn keeps_copies(&self, lost: &Instance) -> bool {
        lost.volumes.iter().all(|id| {
            self.volumes.get(*id).is_some_and(|volume| {
                let is_current = volume
                    .home
                    .is_some_and(|home| home.node == lost.node && Some(home.since) <= lost.ready_at);
                !volume.is_detached
                    && volume.owner == lost.owner
                    && (volume.is_shared || is_current && volume.restoring.is_none())
            })
        })
    }

    /// Whether no instance on another node, or of another version, has taken the volumes of a lost one.
    pub(super) fn has_no_volume_rival(&self, lost: &Instance) -> bool {
        let local =
            lost.volumes.iter().filter_map(|id| self.volumes.get(*id)).filter(|volume| !volume.is_shared);
        local.flat_map(|volume| self.users_of(volume)).all(|(_, user)| {
            user.node == lost.node && (user.function != lost.function || user.version == lost.version)
        })
    }

    /// Refuses a spec with volumes that the caller may not add, or for which there is no room.
    pub(super) fn check_volumes(
        &self,
        name: &FunctionName,
        spec: &Spec,
        caller: &AccountName,
    ) -> Result<(), Rejection> {
        if spec.hosting.volumes.is_empty() {
            return Ok(());
        }
        let app = spec.app_of_volumes(name);
        let function = self.functions.get(name.as_str());
        let owner = function.map_or(caller, |function| &function.owner);
        if spec.parent_as(&ChildKind::Worker).is_some() && app != *name {
            return self.check_worker_volumes(name, spec, owner, caller);
        }
        let mut count = self.volumes.count();
        let mut added_mb = 0;
        for wanted in &spec.hosting.volumes {
            let found = self.volumes.find(&app, &wanted.name);
            if let Some((id, _)) = found.filter(|(_, known)| self.is_unfinished(known)) {
                return Err(Rejection::Conflict(VolumeObstacle::Unfinished(id).to_string()));
            }
            let known = found.map(|(_, known)| known);
            if known.is_some_and(|known| known.is_shared != wanted.shared) {
                return Err(Rejection::Conflict(format!(
                    "`volumes`: `{}` exists with another value of `shared`: give the new volume another name",
                    wanted.name
                )));
            }
            if let Some(known) =
                known.filter(|known| wanted.file_name().is_some_and(|it| Some(it) != known.file))
            {
                let kept =
                    known.file.as_ref().map_or("a directory".into(), |file| format!("the file `{file}`"));
                return Err(Rejection::Conflict(format!(
                    "`volumes`: `{}` is {kept}, so another file would be empty: keep that, or give the new volume another name",
                    wanted.name
                )));
            }
            count += usize::from(known.is_none());
            if !self.is_elastic(spec, wanted) {
                let counted_mb = known.map_or(0, |known| known.counted_bytes() >> 20);
                added_mb += u64::from(wanted.size_in_effect_mb()).saturating_sub(counted_mb);
            }
        }
        if count > VOLUMES_MAX {
            return Err(Rejection::Limit { what: "volumes".into(), max: VOLUMES_MAX as u64 });
        }
        // A user who manages an admin's function does not get around the user's own limit.
        let accountable = if self.accounts.is_admin(owner) { caller } else { owner };
        self.check_volume_room(accountable, added_mb << 20)
    }

    fn check_worker_volumes(
        &self,
        name: &FunctionName,
        spec: &Spec,
        owner: &AccountName,
        caller: &AccountName,
    ) -> Result<(), Rejection> {
        let app = spec.app_of_volumes(name);
        let current = self.functions.get(name.as_str()).map(|it| &it.current().spec);
        let kept = current.filter(|current| current.app_of_volumes(name) == app);
        for wanted in &spec.hosting.volumes {
            let had_it =
                kept.is_some_and(|kept| kept.hosting.volumes.iter().any(|own| own.name == wanted.name));
            let is_usable = self
                .volumes
                .find(&app, &wanted.name)
                .is_some_and(|(_, known)| known.owner == *owner && known.is_shared == wanted.shared);
            if !is_usable || !(had_it || self.allows(caller, Action::Manage, &app)) {
                return Err(Rejection::Forbidden(format!(
                    "`volumes`: a worker gets `{}` only if `{app}` has that volume, has the same owner, and is managed by \
                     `{caller}`",
                    wanted.name
                )));
            }
        }
        Ok(())
    }

    /// Volumes and packages share one limit.
    pub(super) fn check_volume_room(&self, account: &AccountName, added_bytes: u64) -> Result<(), Rejection> {
        let wanted = self.volumes.owned_bytes(account) + self.packages.used_bytes(account) + added_bytes;
        let limit = if added_bytes > 0 { self.limits_of(account).package_bytes } else { None };
        accounts::check_limit("bytes of packages and volumes", wanted, limit)
    }

    /// The limits of an account, less what its volumes take of the room for packages.
    pub fn limits_for_packages(&self, account: &AccountName) -> Limits {
        let limits = self.limits_of(account);
        let left = limits.package_bytes.map(|max| max.saturating_sub(self.volumes.owned_bytes(account)));
        Limits { package_bytes: left, ..limits }
    }

    /// Makes the volumes of a function follow a new version, a new owner or its deletion. None is ever deleted here.
    pub(super) fn settle_volumes(&mut self, name: &FunctionName) {
        self.settle_outside(name);
        if self.volumes.count() == 0
            && self.functions.get(name.as_str()).is_none_or(|it| it.current().spec.hosting.volumes.is_empty())
        {
            return;
        }
        let function = self.functions.get(name.as_str()).cloned();
        for id in self.volumes.of_app(name).map(|(id, _)| id).collect::<Vec<_>>() {
            match &function {
                Some(function) if self.volumes.get(id).is_some_and(|it| it.owner == function.owner) => {}
                Some(function) => self.volumes.update_with_copies(id, |it| it.owner = function.owner.clone()),
                None => self.volumes.detach(id),
            }
        }
        let of_app = self.volumes.iter().filter(|(_, volume)| volume.app == *name).map(|(id, _)| id);
        let used = self.instances.of_function(name.as_str()).flat_map(|(_, it)| it.volumes.iter().copied());
        for id in of_app.chain(used).collect::<Vec<_>>() {
            let Some(volume) = self.volumes.get(id).cloned() else { continue };
            let why = "its volume belongs to another account now, or its app was deleted";
            self.drain_users(id, why, |user| volume.is_detached || user.owner != volume.owner);
        }
        if let Some(function) =
            function.filter(|function| function.current().spec.app_of_volumes(name) == *name)
        {
            self.provide_volumes(name, &function);
        }
        self.charge_packages();
    }

    pub(super) fn provide_volumes(&mut self, name: &FunctionName, function: &Function) {
        let current = function.current();
        for wanted in &current.spec.hosting.volumes {
            let is_elastic = self.is_elastic(&current.spec, wanted);
            // Each tenant gets the size of the app's own volume.
            let is_large = is_elastic && current.spec.app.tenants.is_none();
            let wanted_mb = if is_large { SIZE_MB_ELASTIC } else { wanted.size_in_effect_mb() };
            let Some((id, known)) = self.volumes.find(name, &wanted.name) else {
                let new = Volume::new(name, &function.owner, wanted, self.clock);
                self.volumes.create(current.change.0, Volume { size_mb: wanted_mb, is_elastic, ..new });
                continue;
            };
            let used_mb = size_with_room_mb(known.used_bytes());
            let shrinks = known.is_elastic && (!is_elastic || !is_large && known.size_mb == SIZE_MB_ELASTIC);
            let least_mb = if shrinks { used_mb.min(known.size_mb) } else { known.size_mb };
            let size_mb = least_mb.max(wanted_mb);
            let is_resized = size_mb != known.size_mb && !known.is_shared;
            let is_postponed = is_resized && self.version >= SAFE_DEFAULTS_SINCE && self.has_command(known);
            self.volumes.update(id, |volume| {
                volume.size_mb = size_mb;
                volume.is_elastic = is_elastic;
                volume.failover = wanted.failover;
                volume.is_resize_postponed |= is_postponed;
            });
            if is_resized {
                self.drain_users(id, RESIZED, |user| !user.is_one_off());
            }
        }
    }

    /// For an instance that has ended. The app restarts if a larger size has waited for that.
    pub(super) fn remove_user(&mut self, id: InstanceId, instance: &Instance) {
        for &volume in &instance.volumes {
            self.volumes.update(volume, |volume| _ = volume.users.remove(&id));
            if self.volumes.get(volume).is_some_and(|it| it.is_resize_postponed && !self.has_command(it)) {
                self.volumes.update(volume, |volume| volume.is_resize_postponed = false);
                self.drain_users(volume, RESIZED, |_| true);
            }
        }
        self.undo_first_start(instance);
    }

    /// Whether a command or a release has it.
    pub fn has_command(&self, volume: &Volume) -> bool {
        self.users_of(volume).any(|(_, user)| user.is_one_off())
    }

    /// Refuses an alias for a version with a volume: it would soon run beside a newer one.
    pub(super) fn check_alias(&self, name: &FunctionName, alias: &Alias) -> Result<(), Rejection> {
        let versions = self.functions.get(name.as_str()).into_iter().flat_map(|function| function.versions());
        let mut named = versions.filter(|version| alias.weights.contains_key(&version.number));
        if self.tenancy(name).is_some() || named.clone().any(|version| version.spec.app.tenants.is_some()) {
            return Err(Rejection::Conflict(format!(
                "`{name}` has tenants, which run one version at a time: it cannot have an alias or a canary"
            )));
        }
        named.find(|version| version.spec.has_local_volumes()).map_or(Ok(()), |version| {
            Err(Rejection::Conflict(format!(
                "version {} of `{name}` has a volume, which only one version can have at a time: it cannot have an alias or \
                 be a canary",
                version.number
            )))
        })
    }
}

impl Function {
    /// Whether the current version has failed to start, and the previous one has its volumes back. Each further attempt would
    /// stop that one again, so there is none until the next deployment.
    pub fn has_given_way(&self) -> bool {
        self.health.consecutive_failures > 0
            && self.current().spec.has_local_volumes()
            && self.fallback().is_some_and(|old| old.version.spec.has_local_volumes())
    }

    /// Whether the requests that name a version go to the function's own instance, because a second one must not run.
    pub fn shares_instance_with(&self, version: u64) -> bool {
        let current = self.current();
        current.number == version && current.spec.has_single_writer() && self.may_serve_by_number(current)
    }

    /// Whether a version may have instances for the requests that name it.
    pub fn may_serve_by_number(&self, version: &Version) -> bool {
        if self.tenancy().is_some() || version.spec.app.tenants.is_some() {
            return false;
        }
        !version.spec.has_local_volumes() || version.number == self.current().number && !self.has_given_way()
    }
}
