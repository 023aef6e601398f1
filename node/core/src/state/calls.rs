//! Applies the commands of [`calls`](crate::calls).

use super::{ClusterState, CommandResult, Reply};
use crate::calls::{
    AbandonedAttempts, Authority, BrokenOff, CALLBACKS_RUNNING_MAX, Call, CallId, CallKind, Command, Ending,
    LIFETIME, LaneKey, NewCall, NextStep, Run, ScheduleKey, round_robin,
};
use crate::connectors::REJECTIONS_SINCE;
use crate::functions::Functions;
use crate::ids::{AccountName, FunctionName, NodeId};
use crate::instances;
use crate::rejection::{Rejection, ResourceKind};
use crate::teams::TEAMS_SINCE;
use crate::units::Timestamp;
use crate::version::{SAFE_DEFAULTS_SINCE, Version};

impl ClusterState {
    pub(super) fn calls_command(&mut self, command: &Command) -> CommandResult {
        match command {
            Command::AcceptAfter { after, .. } if self.calls.with_key(*after).is_none() => {
                return Err(Rejection::Stale("an earlier event with the same key was not accepted".into()));
            }
            Command::Accept(new) | Command::AcceptAfter { call: new, .. } => {
                if self.functions.get(new.function.as_str()).is_none() {
                    return Err(Rejection::missing(ResourceKind::Function, &new.function));
                }
                if new
                    .recipient
                    .as_ref()
                    .is_some_and(|to| self.has_other_owner(&new.function, &new.account, to))
                {
                    return Err(Rejection::Stale(format!(
                        "`{}` belongs to another account now",
                        new.function
                    )));
                }
                self.admit_tenant_of(new)?;
                let slots = self.slots_at_once(new);
                let is_admin = self.accounts.is_admin(&new.account);
                let call = self.calls.accept(new, slots, is_admin, self.clock)?;
                if let CallKind::Schedule { name, due } = &new.kind {
                    let key = ScheduleKey { function: new.function.clone(), name: name.clone() };
                    if self.schedule(&key).is_some() {
                        self.calls.schedules.add_run(&key, Run { due: *due, call: Some(call) });
                    }
                }
                return Ok(Reply::Accepted { call });
            }
            Command::Assign { to, calls } => {
                let is_present =
                    self.nodes.get(to.node).is_some_and(|node| node.incarnation == to.incarnation);
                if !is_present {
                    return Err(Rejection::Stale(format!("node {} has restarted or left", to.node)));
                }
                if self.takes_calls(to.node) {
                    let abandoned = self.calls.abandoned().clone();
                    let slots = |lane: &LaneKey| slots(&self.functions, self.paused, &abandoned, lane);
                    self.calls.assign(*to, calls, slots, self.clock);
                }
            }
            Command::End { call, attempt, outcome, next, follow_ups, broken_off, ran } => {
                if let Some(broken_off) = broken_off {
                    self.calls.running_attempt(*call, *attempt)?;
                    self.abandon(*call, *broken_off);
                }
                let ending = Ending { outcome, next: *next, follow_ups, ran: *ran };
                let running = self.calls.get_running(*call).cloned();
                self.calls.end(*call, *attempt, ending, self.clock)?;
                if *next == NextStep::Dead
                    && self.version >= REJECTIONS_SINCE
                    && let Some(ended) = self.calls.get(*call).as_deref().cloned()
                {
                    self.calls.feeds.excuse_rejection(&ended, outcome.status);
                }
                if let Some(ended) = running
                    && self.version >= TEAMS_SINCE
                {
                    self.record_end(&ended, *next);
                    if *next == NextStep::Dead {
                        self.tell_of_dead_letter(*call, &ended, outcome.status);
                    }
                }
            }
            Command::Cancel { call } => {
                self.abandon(*call, BrokenOff::default());
                self.calls.cancel(*call, self.clock)?;
            }
            Command::Redrive { call } => {
                let ended =
                    self.calls.get(*call).filter(|call| call.phase.is_ended() && call.tenant().is_some());
                if let Some(why) = ended.and_then(|ended| self.tenant_problem(&ended)) {
                    return Err(Rejection::Conflict(format!("the invocation {call} cannot run: {why}")));
                }
                let authority = (self.version >= SAFE_DEFAULTS_SINCE).then_some(Authority::Redrive);
                self.calls.redrive(*call, authority, self.clock)?;
            }
            Command::Forget => self.calls.forget(self.clock),
            Command::SetWebhookSecret { account, secret, replace } => {
                if self.accounts.get(account.as_str()).is_none() {
                    return Err(Rejection::missing(ResourceKind::Account, account));
                }
                self.calls.webhook_secrets.set(account, *secret, *replace, self.clock);
            }
            Command::Schedule(command) => return self.schedule_command(command),
            Command::Send { call, attempt } => self.calls.send(*call, *attempt)?,
            Command::Stopped { call, attempt, host } => self.calls.stopped(*call, *attempt, *host),
            Command::Claim { to, function, ahead } => {
                let jobs = self.claimable(*to, function, *ahead, self.clock);
                self.calls.claim(*to, jobs, self.clock);
            }
            Command::Release { call, attempt, is_lost } => self.release_job(*call, *attempt, *is_lost)?,
        }
        Ok(Reply::Done)
    }

    fn record_end(&mut self, call: &Call, next: NextStep) {
        if matches!(next, NextStep::Succeeded | NextStep::Dead)
            && let Some(function) = self.functions.get(call.function.as_str())
            && call.is_job()
            && !self.is_for_other_owner(call)
            && self.tenant_problem(call).is_none()
            // The function has no part in the death of a job whose sender has left.
            && self.is_sender(&call.account, call)
            && self.why_held(call).is_none()
            && self.may_invoke(&call.account, &call.function)
            && (call.kind != CallKind::Destination || self.allows_root(&call.account, &call.function))
        {
            let at = (self.version >= crate::notifications::PROBLEMS_SINCE).then_some(self.clock);
            self.calls.records.count(
                &call.function,
                function.current().number,
                next == NextStep::Succeeded,
                at,
            );
        }
    }

    /// The slots within which a new call begins at once on the node that it names. A tenant's job waits for its turn.
    pub(super) fn slots_at_once(&self, new: &NewCall) -> u32 {
        if new.tenant.is_none() && new.worker.is_some_and(|worker| self.takes_calls(worker.node)) {
            self.lane_slots(&new.function.clone().into())
        } else {
            0
        }
    }

    pub(super) fn lane_slots(&self, lane: &LaneKey) -> u32 {
        slots(&self.functions, self.paused, self.calls.abandoned(), lane)
    }

    /// A node that is drained, down or impaired gets no new calls.
    pub(super) fn takes_calls(&self, node: NodeId) -> bool {
        self.version < Version::THIRD || self.nodes.get(node).is_some_and(|node| self.nodes.takes_calls(node))
    }

    /// The number of calls that a node runs and for which no client waits.
    pub fn background_calls_on(&self, node: NodeId) -> usize {
        self.calls.running_on(node).filter(|(_, call)| call.kind != CallKind::Awaited).count()
    }

    /// Checks whether another call of an account to a function would be accepted.
    ///
    /// # Errors
    /// [`Rejection::Limit`] if it would not.
    pub fn check_call_room(
        &self,
        account: &AccountName,
        function: &FunctionName,
        bytes: usize,
    ) -> Result<(), Rejection> {
        let lane = LaneKey::from(function.clone());
        let is_admin = self.accounts.is_admin(account);
        self.calls.check_room(&lane, account, bytes as u64, is_admin)
    }

    /// After this time, a call begins no attempt.
    pub fn call_deadline(&self, call: &Call) -> Timestamp {
        // Its broker would have kept a message, so waiting here must not cost it the first attempt.
        let is_owed = matches!(call.kind, CallKind::Message(_)) && call.tries() <= 1;
        if is_owed { Timestamp(u64::MAX) } else { self.retry_deadline(call) }
    }

    pub(super) fn retry_deadline(&self, call: &Call) -> Timestamp {
        let function = if call.is_callback() { None } else { self.functions.get(call.function.as_str()) };
        let max_age = function.and_then(|function| function.background_for(&call.kind).max_age);
        Timestamp(call.deadline.0.saturating_sub(LIFETIME.0 - max_age.unwrap_or(LIFETIME).0))
    }

    /// The waiting calls that may begin now, at most `max`.
    pub fn startable_calls(&self, now: Timestamp, max: usize) -> Vec<CallId> {
        let is_left_out = |lane: &LaneKey| {
            lane.callbacks_for.is_none()
                && (self.awaits_return(&lane.function) || self.calls.has_tenant_calls(&lane.function))
        };
        let others =
            self.calls.startable(now, max, |lane| if is_left_out(lane) { 0 } else { self.lane_slots(lane) });
        let functions =
            self.calls.functions_with_tenant_calls().filter(|function| !self.awaits_return(function));
        let of_tenants = functions.map(|function| self.startable_tenant_jobs(function, now, max));
        round_robin(of_tenants.chain([others]).map(Vec::into_iter).collect(), max)
    }

    /// The limit on an account's running calls of a function, if it is reached. `None` if there is room for another
    /// call with a waiting client.
    pub fn reached_call_limit(&self, function: &FunctionName, account: &AccountName) -> Option<u64> {
        let lane = LaneKey::from(function.clone());
        let spec = &self.functions.get(function.as_str())?.current().spec;
        let max = spec.scaling.max.saturating_mul(spec.concurrency).saturating_add(spec.max_waiting);
        (self.calls.running_in(&lane, account) >= max).then_some(u64::from(max))
    }

    /// Whether Muster refused an invocation for a temporary reason: a limit, or too few free instances. `status`:
    /// that of the refusal.
    pub fn is_temporary_refusal(&self, call: &Call, status: u16) -> bool {
        let function = &call.function;
        let Some(spec) = self.functions.get(function.as_str()).map(|function| &function.current().spec)
        else {
            return false;
        };
        match status {
            429 => true,
            503 => self.never_fits(spec).is_none(),
            502 | 504 => match call.tenant().and_then(|tenant| self.tenants.get(function, tenant)) {
                Some(tenant) => tenant.health().consecutive_failures == 0,
                None => self.does_start(function),
            },
            _ => false,
        }
    }

    /// Whether a function has a ready instance, or its last one was ready. Otherwise it does not start, or not in time.
    fn does_start(&self, function: &FunctionName) -> bool {
        let mut live = self.instances.of_function(function.as_str());
        let last = || self.instances.ended(&function.clone().into()).next().map(|last| last.ready_at);
        live.any(|(_, instance)| instance.phase == instances::Phase::Ready) || last().flatten().is_some()
    }
}

/// How many calls of a lane may run at the same time: as many as the function's instances can serve, unless its
/// spec allows fewer. None while the cluster is paused.
fn slots(functions: &Functions, is_paused: bool, abandoned: &AbandonedAttempts, lane: &LaneKey) -> u32 {
    if is_paused {
        return 0;
    }
    if lane.callbacks_for.is_some() {
        return CALLBACKS_RUNNING_MAX;
    }
    // The calls of a deleted function are started too, because this is how they end.
    functions.get(lane.function.as_str()).map_or(CALLBACKS_RUNNING_MAX, |function| {
        let spec = &function.current().spec;
        let allowed = spec.background.concurrency.unwrap_or(u32::MAX);
        let allowed = allowed.saturating_sub(abandoned.count_of(&lane.function));
        spec.scaling.max.saturating_mul(spec.concurrency).min(allowed)
    })
}
