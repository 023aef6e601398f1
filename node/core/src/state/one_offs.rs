//! The rules for one-off instances: who may run a command and where, and that the releases of a function never overlap.

use std::collections::BTreeSet;

use super::{ClusterState, CommandResult, Reply};
use crate::functions::{Callee, Release, START_MARGIN, Spec, Version};
use crate::ids::{AccountName, FunctionName, Generation, InstanceId, NodeId, TenantId};
use crate::instances::{
    DrainReason, EXECS_MAX, Exec, Instance, InstanceTotals, LaunchCause, Phase, RELEASE_FENCE,
    RELEASE_INTERRUPTIONS_MAX, Trigger,
};
use crate::nodes::{Node, Resources};
use crate::rejection::{Rejection, ResourceKind};
use crate::scheduler::{self, Candidate, Fitness, NoSuitableNode, Requirements};
use crate::units::{Millis, Timestamp};
use crate::{accounts, mutant};

/// Why a release that is due cannot be started now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ReleaseObstacle {
    #[error("the release command of version {0} is running")]
    Running(u64),
    #[error("the release command waits until an interrupted one has certainly ended")]
    Fenced,
    #[error("the release command waits because the cluster is paused")]
    Paused,
}

impl ClusterState {
    /// The node for a user's command. `silent`: the nodes that do not respond to the proposer.
    ///
    /// # Errors
    /// If no node has room.
    pub fn node_for_exec(
        &self,
        name: &FunctionName,
        tenant: Option<&TenantId>,
        version: &Version,
        silent: &BTreeSet<NodeId>,
    ) -> Result<NodeId, NoSuitableNode> {
        let spec = &version.spec;
        let needs = self.placement_needs(spec, self.clock);
        let candidate = |id: NodeId, node: &Node| Candidate {
            node: id,
            condition: node.condition,
            reporting: !silent.contains(&id),
            fitness: if node.impairment.is_none() && !node.profile.would_fail(spec) {
                Fitness::Sound
            } else {
                Fitness::LastResort
            },
            has_engine: node.has_engine_for(spec),
            has_labels: spec.hosting.is_placed_at(&node.profile.labels),
            lacks_interpreter: node.lacks(&needs),
            capacity: node.profile.capacity,
            free: node.free(),
            has_image: self.instances.of_function(name.as_str()).any(|(_, instance)| instance.node == id),
            may_fetch: false,
            backlog: Millis::ZERO,
            has_demand: false,
            instances: 0,
            zone_instances: 0,
            failures: 0,
        };
        let choose = |only: Option<NodeId>| {
            let nodes = self.nodes.iter().filter(|(id, _)| only.is_none_or(|only| only == *id));
            let candidates: Vec<_> = nodes.map(|(id, node)| candidate(id, node)).collect();
            scheduler::choose(
                &candidates,
                Requirements { resources: spec.resources(), engine: spec.engine() },
            )
        };
        // If the volumes allow no node, the placement says why.
        match self.volume_host(name, tenant, version, true, self.clock) {
            Ok(Some(host)) => choose(Some(host)),
            _ => choose(self.volume_home(name, tenant, spec)).or_else(|_| choose(None)),
        }
    }

    /// It goes by the name, so the release of a deleted function counts too.
    pub(crate) fn release_obstacle(&self, name: &FunctionName, now: Timestamp) -> Option<ReleaseObstacle> {
        let mut live = self.instances.of_function(name.as_str());
        if let Some((_, running)) =
            live.find(|(_, i)| i.cause.trigger == Trigger::Release && i.tenant.is_none())
        {
            return Some(ReleaseObstacle::Running(running.version));
        }
        if self.release_fences.get(name).is_some_and(|until| now < *until) && !mutant!("release-not-fenced") {
            return Some(ReleaseObstacle::Fenced);
        }
        self.paused.then_some(ReleaseObstacle::Paused)
    }

    /// Refuses an instance that the state of its version's release does not allow.
    pub(super) fn check_release(
        &self,
        name: &FunctionName,
        version: &Version,
        trigger: Trigger,
    ) -> Result<(), Rejection> {
        let problem = match trigger {
            Trigger::Exec => None,
            Trigger::Release if version.release.is_due() => {
                self.release_obstacle(name, self.clock).map(|obstacle| obstacle.to_string())
            }
            Trigger::Release => Some("no release command is due".to_owned()),
            _ => (!version.release.has_passed()).then(|| "the release command has not passed".to_owned()),
        };
        problem.map_or(Ok(()), |problem| Err(Rejection::Stale(problem)))
    }

    pub(super) fn exec(&mut self, exec: &Exec) -> CommandResult {
        let Exec { instance, function: name, version, node, by, tenant, .. } = exec;
        if let Some(placed) = self.instances.get(*instance).filter(|placed| placed.is_exec_of(by)) {
            return Ok(Reply::Placed { generation: placed.generation });
        }
        let function = self.functions.get(name.as_str());
        let function = function.ok_or_else(|| Rejection::missing(ResourceKind::Function, name))?;
        let spec = &function.find_version(name, *version)?.spec;
        if *version != function.current().number {
            // An earlier version may have secrets or services that the owner has since withdrawn from its managers.
            self.check_uses(name, &Spec { routes: Vec::new(), ..Spec::clone(spec) }, by)?;
        }
        let live = self.instances.of_function(name.as_str());
        if live.filter(|(_, i)| i.cause.trigger == Trigger::Exec).count() >= EXECS_MAX {
            let what = format!("commands at a time in `{name}`");
            return Err(Rejection::Limit { what, max: EXECS_MAX as u64 });
        }
        // As with deployments, a user who manages an admin's function does not get around the user's own limits.
        let owner = function.owner.clone();
        let is_accountable = self.accounts.is_admin(&owner) && !self.accounts.is_admin(by);
        if is_accountable {
            self.check_account_room(by, spec.resources())?;
        }
        let cause = LaunchCause { trigger: Trigger::Exec, accounts: vec![(by.clone(), 1)] };
        let callee = Callee { function: name.clone(), version: None, tenant: tenant.clone() };
        let placed = self.place(*instance, &callee, *version, *node, &cause)?;
        if is_accountable {
            self.instances.give(*instance, &owner, by, self.clock);
        }
        Ok(placed)
    }

    fn check_account_room(&self, name: &AccountName, demand: Resources) -> Result<(), Rejection> {
        let wanted = self.instances.totals(name).plus(InstanceTotals::one(demand));
        let limits = match self.accounts.get(name.as_str()) {
            Some(account) if wanted.instances == 1 => account.limits,
            _ => self.limits_of(name),
        };
        accounts::check_limit("live instances", wanted.instances, limits.instances)?;
        accounts::check_limit("MB of memory reserved", wanted.resources.memory_mb, limits.memory_mb)?;
        accounts::check_limit(
            "thousandths of a core reserved",
            wanted.resources.cpu_millis,
            limits.cpu_millis,
        )
    }

    pub(super) fn pass_release(&mut self, id: InstanceId, generation: Generation) -> CommandResult {
        let instance = Instance::clone(self.instances.live_one(id, Some(generation))?);
        if instance.cause.trigger != Trigger::Release {
            return Err(Rejection::Stale(format!("instance {id} runs no release command")));
        }
        let name = &instance.function;
        if let Some(tenant) = &instance.tenant {
            // One that is draining may have run on files that a restore replaces.
            if instance.phase != Phase::Draining {
                self.tenants.update(name, tenant, |known| {
                    known.released = instance.version;
                    known.is_mid_release = false;
                });
            }
        } else if let Some(version) = self.version_to_release(&instance) {
            let start_until = self.clock + version.spec.startup_timeout + START_MARGIN;
            let before = self.packages_of(name);
            self.functions.set_release(name, instance.version, Release::Passed);
            self.packages.replace_uses(&before, &self.packages_of(name), self.clock);
            // The release may have taken longer than a start is attempted.
            if self.functions.get(name.as_str()).is_some_and(|function| function.start_until.is_some()) {
                self.functions.start(name, Some(start_until));
            }
            self.settle_workers(name);
            self.settle_tenants(name);
            if let Some(roster) = self.tenants.roster_mut(name) {
                roster.released = instance.version;
            }
        }
        self.keep_release(&instance);
        let reason = Some("the release command has passed".to_owned());
        self.close_instance(id, None, Phase::Stopped, reason.clone(), reason, self.clock)?;
        Ok(Reply::Done)
    }

    /// A release instance has ended without passing. Unless it has failed, it was interrupted, and its command may still run.
    pub(super) fn after_release(&mut self, ended: &Instance) {
        let name = &ended.function;
        let now = self.clock;
        // The command is started only in a ready instance.
        if ended.phase != Phase::Failed && ended.ready_at.is_some() {
            self.release_fences.retain(|_, until| now < *until);
            self.release_fences.insert(name.clone(), now + RELEASE_FENCE);
        }
        let release = self.version_to_release(ended).map(|version| &version.release);
        let Some(&Release::Due { interruptions }) = release else { return };
        let release = if ended.phase == Phase::Failed {
            let reason = ended.reason.clone().unwrap_or_default();
            let observed = ended.observed.clone();
            Release::Failed { at: ended.placed_at, reason, observed }
        } else if interruptions + 1 < RELEASE_INTERRUPTIONS_MAX {
            Release::Due { interruptions: interruptions + 1 }
        } else {
            let why = format!("it was interrupted {RELEASE_INTERRUPTIONS_MAX} times");
            Release::Failed { at: now, reason: why.as_str().into(), observed: Some(why) }
        };
        self.functions.set_release(name, ended.version, release);
    }

    /// `None` if the version is gone, even if a new function has the same name and number.
    fn version_to_release(&self, instance: &Instance) -> Option<&Version> {
        let version = self.functions.get(instance.function.as_str())?.version(instance.version)?;
        let was_deleted = instance.drain_reason == Some(DrainReason::FunctionDeleted);
        (!was_deleted && version.created_at <= instance.placed_at).then_some(version)
    }
}
