//! Plans a callee with volumes. Its instances stay on one host, and the old ones stop before others start: at a deployment,
//! when the host drains, and whenever a single writer is replaced.

use super::FunctionPlanner;
use crate::calls;
use crate::functions::ResolvedCallee;
use crate::ids::{InstanceId, NodeId, VolumeId};
use crate::instances::{DrainReason, Instance, Phase};
use crate::nodes::{Condition, Resources};
use crate::planner::function_memory::FunctionMemory;
use crate::scheduler::{self, Candidate, Fitness};
use crate::state::{Command, Stranding, VolumeObstacle, fails_over};
use crate::units::{Millis, Timestamp};
use crate::volumes::{self, Attempt, HOST_AWAY_MAX, Volume};

const JOB_LONG_AFTER: Millis = Millis::from_secs(2);
/// After a deployment.
const JOBS_AWAITED_FOR: Millis = Millis::from_secs(10);

impl<'a> FunctionPlanner<'_, 'a> {
    /// Stops the instances that are in the way of the next launch. Returns whether launches must wait.
    pub(super) fn make_way(&mut self, known: &mut FunctionMemory) -> bool {
        let release = self.due_release();
        let next = release.unwrap_or(self.called);
        let is_wanted = release.is_some() || self.target > 0 && next.version.release.has_passed();
        if next.version.spec.hosting.volumes.is_empty() || !is_wanted {
            return false;
        }
        let serving = std::mem::replace(&mut self.called, next);
        let must_wait = match self.volume_host() {
            Ok(_) if self.leave_draining_host(known) => true,
            // The previous version must not start again beside the release command.
            Ok(host) if release.is_some() && next.version.spec.has_local_volumes() => {
                let has_begun =
                    self.context.state.release_obstacle(&self.callee.function, self.context.now).is_some();
                let goes_first = has_begun || self.choose().is_ok() || self.waits_to_leave(host);
                if goes_first {
                    self.launch_release(known);
                }
                goes_first
            }
            Ok(_) => false,
            Err(obstacle) => {
                self.overcome(known, &obstacle);
                true
            }
        };
        self.called = serving;
        must_wait
    }

    /// Returns whether the called version has a single writer, and an instance that does not count towards its maximum is still
    /// live: one that drains, or one that was launched for the version's number, which is drained here.
    pub(super) fn wait_for_previous_writer(&mut self) -> bool {
        if !self.called.version.spec.has_single_writer() {
            return false;
        }
        let mut previous = self.volume_users();
        previous.retain(|(id, user)| {
            let is_draining = user.phase == Phase::Draining || self.context.draining.contains(id);
            user.function == self.callee.function && !user.is_one_off() && (is_draining || user.by_version)
        });
        self.drain_all(
            &previous,
            DrainReason::AboveMaximum,
            "only one instance of the app may have its volume",
        );
        !previous.is_empty()
    }

    /// Keeps only the node that has the volumes, if it must or can run the instance.
    pub(super) fn keep_volume_host(&self, candidates: &mut Vec<Candidate>) {
        let spec = &self.called.version.spec;
        if !spec.has_local_volumes() {
            return;
        }
        let state = self.context.state;
        let local = self.local_volumes();
        self.judge_disks(candidates);
        // An app whose volume cannot leave runs where that is, even if the node drains or is impaired.
        let staying =
            local.iter().find(|(id, volume)| state.why_volume_stays(*id, volume, self.context.now).is_some());
        let refuge = staying.and_then(|(_, volume)| volume.home).map(|home| home.node);
        if let Some(home) = candidates.iter_mut().find(|it| Some(it.node) == refuge) {
            home.fitness = Fitness::Sound;
            if home.condition == Condition::Draining && state.drains_patiently(home.node) {
                home.condition = Condition::Ready;
            }
        }
        let required = self.volume_host().ok().flatten().or(self.placed.keys().next().copied());
        let suits = |node: &NodeId| {
            let home = candidates
                .iter()
                .find(|it| it.node == *node && it.fitness == Fitness::Sound && it.failures == 0);
            home.is_some_and(|home| scheduler::choose(&[*home], self.need()).is_ok())
        };
        let preferred = || {
            refuge
                .or_else(|| state.volume_home(&self.callee.function, self.callee.tenant.as_ref(), spec))
                .filter(suits)
        };
        if let Some(node) = required.or_else(preferred) {
            candidates.retain(|candidate| candidate.node == node);
            candidates.iter_mut().for_each(|only| only.fitness = only.fitness.min(Fitness::LastResort));
        }
    }

    /// Makes a node the last resort if its disk lacks room for the copies that it would have to make. One that has just failed
    /// to make one comes after its equals.
    fn judge_disks(&self, candidates: &mut [Candidate]) {
        let local = self.local_volumes();
        for candidate in candidates {
            let node = candidate.node;
            let is_elsewhere = |volume: &&Volume| volume.home.is_none_or(|home| home.node != node);
            let lacking: Vec<&Volume> =
                local.iter().map(|(_, volume)| *volume).filter(is_elsewhere).collect();
            let room = self.context.hosts.by_id[&node].latest.and_then(|it| it.report.launches.volume_room);
            if room.is_some_and(|room| !room.holds(lacking.iter().copied())) {
                candidate.fitness = candidate.fitness.max(Fitness::LastResort);
            }
            let mut setbacks = lacking.iter().filter_map(|volume| volume.setback.as_ref());
            candidate.failures += u32::from(setbacks.any(|setback| setback.attempt == Attempt::Move(node)));
        }
    }

    /// Whether the unused volumes only have to be closed, on a host that lacks the interpreter of the called version.
    fn waits_to_leave(&self, host: Option<NodeId>) -> bool {
        let is_unsuitable = |it: &Candidate| Some(it.node) == host && it.lacks_interpreter.is_some();
        self.volume_users().is_empty() && self.all_candidates().iter().any(is_unsuitable)
    }

    /// The current version, if its release command is due and nothing but its volumes and room could hold it up.
    fn due_release(&self) -> Option<ResolvedCallee<'a>> {
        let state = self.context.state;
        let function = self.called.function;
        let is_due = !self.called.by_version
            && !self.called.is_tenant
            && function.current().release.is_due()
            && !state.paused
            && !state.is_out_of_budget_for_tasks(&function.owner, self.context.now);
        if is_due { function.called(None) } else { None }
    }

    fn volume_host(&self) -> Result<Option<NodeId>, VolumeObstacle> {
        let ResolvedCallee { function, version, by_version, .. } = self.called;
        if by_version && !function.may_serve_by_number(version) {
            return Err(VolumeObstacle::NotCurrent);
        }
        if by_version && version.spec.has_single_writer() {
            return Err(VolumeObstacle::SingleWriter);
        }
        self.context.state.volume_host(
            &self.callee.function,
            self.callee.tenant.as_ref(),
            version,
            false,
            self.context.now,
        )
    }

    /// The volumes of the called version that are not shared.
    fn local_volumes(&self) -> Vec<(VolumeId, &'a Volume)> {
        let state = self.context.state;
        let mut volumes = state
            .volumes_for(&self.callee.function, self.callee.tenant.as_ref(), &self.called.version.spec)
            .unwrap_or_default();
        volumes.retain(|(_, volume)| !volume.is_shared);
        volumes
    }

    /// The live instances of all functions that have the volumes of the called version.
    fn volume_users(&self) -> Vec<(InstanceId, &'a Instance)> {
        let state = self.context.state;
        let of_group = state.group_volumes(&self.callee.function, &self.called.version.spec);
        let local = self.local_volumes().into_iter().chain(of_group);
        let mut users: Vec<_> = local.flat_map(|(_, volume)| state.users_of(volume)).collect();
        users.sort_by_key(|(id, _)| *id);
        users.dedup_by_key(|(id, _)| *id);
        users
    }

    fn overcome(&mut self, known: &mut FunctionMemory, obstacle: &VolumeObstacle) {
        match *obstacle {
            VolumeObstacle::OtherVersion(_) => return self.stop_other_versions(known),
            VolumeObstacle::Stranded(Stranding { volume: id, since, .. }) => {
                let volume = self.context.state.volumes.get(id).filter(|volume| fails_over(volume));
                if let Some(volume) = volume
                    && !self.context.state.moves_unasked(volume)
                    && self.context.now >= since + HOST_AWAY_MAX
                    && self.has_room()
                {
                    self.commands.push(Command::Volumes(volumes::Command::FailOver {
                        volume: id,
                        revision: volume.revision,
                    }));
                }
            }
            _ => {}
        }
        self.record_hold(known, obstacle.to_string());
    }

    /// Only if the new version then finds room. Otherwise the app would be down until it does.
    fn stop_other_versions(&mut self, known: &mut FunctionMemory) {
        let name = &self.callee.function;
        let version = self.called.version.number;
        let (old, staying): (Vec<_>, Vec<_>) = self
            .volume_users()
            .into_iter()
            .partition(|(_, user)| user.function == *name && user.version != version && !user.is_one_off());
        if old.iter().all(|(_, instance)| !instance.phase.is_wanted()) {
            return;
        }
        if old.iter().any(|(_, instance)| instance.phase == Phase::Ready) && self.runs_long_job() {
            return self.record_hold(
                known,
                format!("version {version} waits for a job, and the previous one serves meanwhile"),
            );
        }
        let mut candidates = self.all_candidates();
        candidates.retain(|candidate| staying.iter().all(|(_, user)| user.node == candidate.node));
        for candidate in &mut candidates {
            let here = old.iter().filter(|(_, instance)| instance.node == candidate.node);
            candidate.free =
                here.map(|(_, instance)| instance.reserved()).fold(candidate.free, Resources::plus);
            candidate.fitness = candidate.fitness.min(Fitness::LastResort);
        }
        match scheduler::choose(&candidates, self.need()) {
            Ok(_) => {
                self.drain_all(&old, DrainReason::OldVersion, &format!("version {version} needs its volume"))
            }
            Err(_) if self.leave_draining_host(known) => {}
            Err(no_node) => self.make_room(known, &no_node),
        }
    }

    /// A drain would wait for such a job, and nothing would serve. Jobs that begin late do not count, or a queue could hold up a
    /// deployment for ever.
    fn runs_long_job(&self) -> bool {
        let version = self.called.version;
        let began_by = Timestamp(self.context.now.0.saturating_sub(JOB_LONG_AFTER.0))
            .min(version.created_at + JOBS_AWAITED_FOR);
        self.context.state.calls.running().any(|(_, call)| {
            call.function == self.callee.function
                && call.tenant() == self.callee.tenant.as_ref()
                && call.is_job()
                && matches!(call.phase, calls::Phase::Running { since, .. } if since <= began_by)
        })
    }

    /// All instances leave a host that drains or has lost their interpreter together, once a node has room and no command runs.
    /// Returns whether they do.
    fn leave_draining_host(&mut self, known: &mut FunctionMemory) -> bool {
        let users = self.volume_users();
        let state = self.context.state;
        let is_held = |user: &Instance| user.phase.is_wanted() && state.drains_patiently(user.node);
        if let Some((_, user)) = users.iter().find(|(_, user)| is_held(user))
            && let Some(why) = self.why_it_stays(user.node, &users)
        {
            self.record_hold(known, why);
            return false;
        }
        let hosts = &self.context.hosts;
        let is_draining = users.iter().all(|(_, user)| hosts.condition(user.node) == Condition::Draining);
        let must_leave = |user: &Instance| {
            (is_draining || hosts.can_restore_interpreter(self.context.state, user)) && !user.is_one_off()
        };
        let leaves = !users.is_empty()
            && users.iter().all(|(_, user)| must_leave(user))
            && scheduler::choose(&self.all_candidates(), self.need()).is_ok();
        if leaves {
            let why = if is_draining {
                "its node is draining, and its volume moves once it has stopped"
            } else {
                "its node has lost its interpreter"
            };
            self.drain_all(&users, DrainReason::NodeDraining, why);
        }
        leaves
    }

    /// Why the app must not be stopped yet on a host that drains. Asks for the snapshots that show that its volumes can be saved.
    fn why_it_stays(&mut self, host: NodeId, users: &[(InstanceId, &Instance)]) -> Option<String> {
        let state = self.context.state;
        let local = self.local_volumes();
        if let Some(why) =
            local.iter().find_map(|(id, volume)| state.why_volume_stays(*id, volume, self.context.now))
        {
            return Some(why);
        }
        if users.iter().any(|(_, user)| user.is_one_off()) {
            return Some("a command that has its volume is still running".to_owned());
        }
        let mut candidates = self.all_candidates();
        if let Err(no_node) = scheduler::choose(&candidates, self.need()) {
            return Some(no_node.to_string());
        }
        self.judge_disks(&mut candidates);
        candidates.retain(|candidate| candidate.fitness == Fitness::Sound);
        if scheduler::choose(&candidates, self.need()).is_err() {
            return Some("the other nodes lack disk space for its volumes, or are impaired".to_owned());
        }
        let drained_at = state.nodes.get(host)?.changed_at;
        let (id, volume) = local.into_iter().find(|(_, it)| it.is_open && it.saved_at <= drained_at)?;
        if volume.wanted.is_none() && self.has_room() {
            self.commands.push(Command::Volumes(volumes::Command::Request { volume: id, is_routine: true }));
        }
        Some(format!("volume {id} is being saved before it moves"))
    }

    fn drain_all(&mut self, instances: &[(InstanceId, &Instance)], reason: DrainReason, why: &str) {
        for (id, _) in instances.iter().filter(|(_, instance)| instance.phase.is_wanted()) {
            self.drain_because(*id, reason, why.to_owned());
        }
    }
}
