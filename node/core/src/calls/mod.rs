//! Calls that run in the background. Each is accepted once, tried until it succeeds or its attempts are used up, and kept
//! for a while after its end.
//!
//! A node runs a call only after a command gave it that call. Each attempt has a number, and a report about another
//! attempt than the present one is refused. So if a node is replaced as the worker of a call, its late report has no effect.
//!
//! Large requests and answers are files on the nodes' disks. The state has their digests.

mod abandoned;
mod blocks;
mod call;
mod claims;
mod id;
mod index;
mod lanes;
mod lost;
mod pool;
mod records;
mod retry;
mod schedules;
mod tenant_queues;
mod transfer;
mod webhook_secret;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

pub use abandoned::{AbandonedAttempt, AbandonedAttempts, BrokenOff};
pub use call::*;
pub(crate) use claims::Allowance;
pub use claims::{AHEAD_MAX, Assignment, CLAIMS_SINCE};
pub use id::*;
pub use lanes::LaneKey;
pub use records::JobRecords;
pub use retry::*;
pub use schedules::*;
pub(crate) use tenant_queues::TenantSlots;
pub use webhook_secret::*;

use blocks::{Store, Timeline};
use lanes::Lane;
use tenant_queues::TenantQueues;

use crate::connectors::Feeds;
use crate::ids::{AccountName, FunctionName, NodeId, PackageDigest};
use crate::layout::Since;
use crate::mutant;
use crate::references::Owner;
use crate::rejection::{Rejection, ResourceKind};
use crate::units::{Millis, Timestamp};

/// Calls in the cluster, ended ones included. Every node has them in memory, most of them compressed, and without large
/// requests and answers.
pub const CALLS_MAX: usize = 1_000_000;
/// Unfinished calls of one function.
pub const CALLS_PER_FUNCTION_MAX: u32 = 200_000;
/// Unfinished calls of one account that is not an admin.
pub const CALLS_PER_ACCOUNT_MAX: u32 = 100_000;
/// Ended calls that are kept for one account that is not an admin. Without a limit they would evict the calls of
/// others.
pub const ENDED_PER_ACCOUNT_MAX: u32 = 100_000;
/// Bytes of all requests and answers of such an account. They are on the disks of a majority.
pub const BYTES_PER_ACCOUNT_MAX: u64 = 10 << 30;
/// The largest content that the state itself keeps.
pub const INLINE_MAX: usize = 2 * 1024;
/// Nodes put larger contents, and all contents beyond this total after compression, into files.
pub const INLINE_TOTAL_MAX: u64 = 64 << 20;
/// How long a call may wait and be tried.
pub const LIFETIME: Millis = Millis::from_secs(24 * 3600);
/// How far in the future a call may begin.
pub const DELAY_MAX: Millis = Millis::from_secs(366 * 24 * 3600);
/// How long a call is kept after it succeeded or was cancelled.
pub const KEEP_ENDED: Millis = Millis::from_secs(24 * 3600);
/// How long a call is kept after its last attempt failed.
pub const KEEP_DEAD: Millis = Millis::from_secs(14 * 24 * 3600);
/// Calls that one command may remove or give to a node.
pub const BATCH_MAX: usize = 500;
/// Callbacks with the answers of one function that are sent for one account at the same time.
pub const CALLBACKS_RUNNING_MAX: u32 = 16;
/// The longest chain of functions that get each other's answers. It stops cycles.
pub const DEPTH_MAX: u8 = 16;
/// Characters of [`Outcome::problem`].
pub const PROBLEM_MAX: usize = 500;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Accepts a call. If its idempotency key is known, the reply has the id of the first call with that key.
    Accept(NewCall),
    /// Gives waiting calls to a node. Those that wait no longer, or for which their function has no slot, are left out.
    Assign {
        to: Worker,
        calls: Vec<CallId>,
    },
    /// An attempt has ended.
    End {
        call: CallId,
        attempt: u32,
        outcome: Outcome,
        next: NextStep,
        /// Calls that deliver the answer.
        follow_ups: Vec<NewCall>,
        /// Set if the function may have got the request, and has not responded completely.
        #[serde(with = "Since::<3>")]
        broken_off: Option<BrokenOff>,
        /// How long the job ran. `None`: since it was assigned.
        #[serde(with = "Since::<10>")]
        ran: Option<Millis>,
    },
    Cancel {
        call: CallId,
    },
    /// Restarts an ended call. Has no effect on a call that has not ended.
    Redrive {
        call: CallId,
    },
    /// Removes calls that ended long ago.
    Forget,
    /// Gives an account a secret for its callbacks. Without `replace`, only if it has none.
    SetWebhookSecret {
        account: AccountName,
        secret: WebhookSecret,
        replace: bool,
    },
    Schedule(ScheduleCommand),
    /// The function gets the request. If its node goes down before this command, the attempt does not count.
    Send {
        call: CallId,
        attempt: u32,
    },
    /// No instance on this host works on an [abandoned attempt](AbandonedAttempt) any more.
    Stopped {
        call: CallId,
        attempt: u32,
        host: NodeId,
    },
    /// Like [`Command::Accept`], but refused unless the call with the idempotency key `after` was accepted. So an event
    /// cannot overtake an earlier one of its batch that has failed.
    AcceptAfter {
        call: NewCall,
        after: KeyDigest,
    },
    /// Gives a host the next jobs of a function: as many as fill its instances, or until it holds `ahead`.
    Claim {
        to: Worker,
        function: FunctionName,
        ahead: u32,
    },
    /// Takes a job back from its node without counting the attempt. Refused once its start is recorded.
    Release {
        call: CallId,
        attempt: u32,
        /// Whether the node went down. Otherwise it gives the job back itself.
        is_lost: bool,
    },
}

/// What [`Command::End`] reports.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ending<'a> {
    pub(crate) outcome: &'a Outcome,
    pub(crate) next: NextStep,
    pub(crate) follow_ups: &'a [NewCall],
    pub(crate) ran: Option<Millis>,
}

/// What happens to a call after an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NextStep {
    Succeeded,
    Retry {
        due: Timestamp,
    },
    Dead,
    /// Removes the call: the function was not reached, and the waiting client may send the request again.
    Remove,
    /// Muster refused the attempt, for example because of a limit. It does not count.
    Postpone {
        due: Timestamp,
    },
}

/// The number and size of one account's calls.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Share {
    /// Unfinished calls.
    open: u32,
    /// Ended calls.
    kept: u32,
    /// Ended calls by the time at which they are removed. Empty once they are [pooled](pool).
    ended: Timeline,
    /// The size of all requests and answers.
    bytes: u64,
    /// The part of `bytes` that belongs to ended calls.
    kept_bytes: u64,
}

/// The number of calls in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counts {
    pub waiting: usize,
    pub running: usize,
    pub dead: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Calls {
    all: Store,
    /// Only lanes with unfinished calls.
    #[serde(deserialize_with = "crate::maps::map")]
    lanes: OrdMap<LaneKey, Lane>,
    #[serde(deserialize_with = "crate::maps::set")]
    running: OrdSet<(NodeId, CallId)>,
    waiting: usize,
    /// Ended calls by the time at which they are removed.
    ended: Timeline,
    #[serde(deserialize_with = "crate::maps::map")]
    shares: OrdMap<AccountName, Share>,
    /// Unfinished calls with an ordering key, by their turns.
    #[serde(deserialize_with = "crate::maps::set")]
    ordered: OrdSet<(KeyDigest, u64, CallId)>,
    dead: usize,
    #[serde(deserialize_with = "crate::maps::map")]
    keys: OrdMap<KeyDigest, CallId>,
    /// The files that calls need, with the number of uses.
    #[serde(deserialize_with = "crate::maps::map")]
    files: OrdMap<PackageDigest, u32>,
    /// The size of all contents in the state.
    inline_bytes: u64,
    pub webhook_secrets: SecretsByAccount,
    pub schedules: Schedules,
    #[serde(with = "Since::<3>")]
    abandoned: AbandonedAttempts,
    /// Whether the ended calls of all accounts share their blocks.
    #[serde(with = "Since::<3>")]
    is_pooled: bool,
    /// What jobs get that are not assigned ahead.
    #[serde(with = "Since::<10>")]
    assignment: Assignment,
    #[serde(with = "Since::<10>")]
    pub(crate) feeds: Feeds,
    #[serde(with = "Since::<17>")]
    pub records: JobRecords,
    #[serde(with = "Since::<19>")]
    tenant_queues: TenantQueues,
}

impl Calls {
    pub fn get(&self, id: CallId) -> Option<Arc<Call>> {
        self.all.get(id)
    }

    /// Those of these calls that exist. Faster than [`Calls::get`] for each.
    pub fn get_all(&self, ids: &BTreeSet<CallId>) -> BTreeMap<CallId, Arc<Call>> {
        self.all.get_all(ids)
    }

    /// A call, if it is running.
    pub fn get_running(&self, id: CallId) -> Option<&Arc<Call>> {
        self.all.plain(id).filter(|call| matches!(call.phase, Phase::Running { .. }))
    }

    /// A run of a schedule that has not ended. Such calls are in no block.
    pub fn open_run(&self, id: CallId) -> Option<&Arc<Call>> {
        self.all.plain(id).filter(|call| !call.phase.is_ended())
    }

    /// Whether any work with this ordering key has not ended.
    pub(crate) fn is_key_busy(&self, key: KeyDigest) -> bool {
        self.in_order(key).next().is_some() || self.abandoned.has_key(key)
    }

    /// The calls that were accepted before `before`, or all, the newest first.
    pub fn newest(&self, before: Option<CallId>) -> impl Iterator<Item = (CallId, Arc<Call>)> {
        self.all.newest(before)
    }

    /// The calls of a function that wait or run, with their callbacks.
    pub fn unfinished_of_function(&self, name: &FunctionName) -> u64 {
        let lanes =
            self.lanes.range(LaneKey::from(name.clone())..).take_while(|(key, _)| key.function == *name);
        lanes.map(|(_, lane)| u64::from(lane.open)).sum()
    }

    pub fn unfinished_of_account(&self, name: &AccountName) -> u64 {
        self.shares.get(name).map_or(0, |share| share.open.into())
    }

    pub fn counts(&self) -> Counts {
        let ahead: usize = self.lanes.values().map(|lane| lane.ahead as usize).sum();
        Counts { waiting: self.waiting + ahead, running: self.running.len() - ahead, dead: self.dead }
    }

    pub fn len(&self) -> usize {
        self.all.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The calls that a node should be running.
    pub fn running_on(&self, node: NodeId) -> impl Iterator<Item = (CallId, &Arc<Call>)> {
        let first = (node, CallId(0));
        let own = self.running.range(first..).take_while(move |(on, _)| *on == node);
        own.filter_map(|(_, id)| Some((*id, self.all.plain(*id)?)))
    }

    /// All running calls.
    pub fn running(&self) -> impl Iterator<Item = (CallId, &Arc<Call>)> {
        self.running.iter().filter_map(|(_, id)| Some((*id, self.all.plain(*id)?)))
    }

    /// The first call with this idempotency key.
    pub fn with_key(&self, key: KeyDigest) -> Option<CallId> {
        self.keys.get(&key).copied()
    }

    /// The files that calls need.
    pub fn files(&self) -> impl Iterator<Item = PackageDigest> {
        self.files.keys().copied()
    }

    /// Those of [`files`](Self::files) from this digest on, in order.
    pub fn files_from(&self, first: PackageDigest) -> impl Iterator<Item = PackageDigest> {
        self.files.range(first..).map(|(digest, _)| *digest)
    }

    pub fn needs_file(&self, digest: PackageDigest) -> bool {
        self.files.contains_key(&digest)
    }

    /// The number of running calls of an account in a lane. Calls for which a client waits run from the start.
    pub fn running_in(&self, lane: &LaneKey, account: &AccountName) -> u32 {
        let running = |lane: &Lane| Some(lane.accounts.get(account)?.running.saturating_sub(lane.ahead));
        self.lanes.get(lane).and_then(running).unwrap_or_default()
    }

    /// Whether a content of `bytes` should be kept in the state. `saved`: a recent [`Calls::inline_bytes_saved`].
    pub fn has_inline_room(&self, bytes: usize, saved: impl FnOnce() -> u64) -> bool {
        bytes <= INLINE_MAX
            && self.inline_bytes.checked_sub(INLINE_TOTAL_MAX).is_none_or(|excess| excess < saved())
    }

    /// About how much smaller the contents in the state are through compression. Visits every block.
    pub fn inline_bytes_saved(&self) -> u64 {
        let (before, after) = self.all.block_bytes();
        before.min(self.inline_bytes).saturating_sub(after)
    }

    /// Whether there are calls that [`Command::Forget`] removes.
    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.ended.first().is_some_and(|(at, _)| at <= now)
    }

    /// When the next waiting call may begin.
    pub fn next_due(&self) -> Option<Timestamp> {
        self.lanes.values().filter_map(Lane::next_due).min()
    }

    /// The same for each function, without its callbacks.
    pub fn next_jobs(&self) -> impl Iterator<Item = (&FunctionName, Timestamp)> {
        let jobs = self.lanes.iter().filter(|(key, _)| key.callbacks_for.is_none());
        jobs.filter_map(|(key, lane)| Some((&key.function, lane.next_due()?)))
    }

    /// The calls that may begin now, at most `max`. Lanes take turns. `slots`: how many calls of a lane may run.
    pub fn startable(&self, now: Timestamp, max: usize, slots: impl Fn(&LaneKey) -> u32) -> Vec<CallId> {
        let lanes = self.lanes.iter().filter(|(_, lane)| lane.open > lane.running);
        round_robin(lanes.map(|(key, lane)| lane.startable(now, slots(key))).collect(), max)
    }

    /// The unfinished calls with an ordering key, in their order.
    fn in_order(&self, key: KeyDigest) -> impl DoubleEndedIterator<Item = (u64, CallId)> {
        let all = (key, 0, CallId(0))..=(key, u64::MAX, CallId(u128::MAX));
        self.ordered.range(all).map(|(_, turn, id)| (*turn, *id))
    }

    /// The number of unfinished calls with the ordering key of this one, or 1 if it has none.
    pub(crate) fn sharing_order(&self, id: CallId) -> usize {
        let key = self.all.plain(id).and_then(|call| call.ordering_key());
        key.map_or(1, |key| self.in_order(key).count())
    }

    /// Lets a call wait, behind all unfinished ones with the same ordering key.
    fn queue(&self, id: CallId, call: &mut Call, now: Timestamp) {
        let mut is_held = self.abandoned.holds_back(id, call);
        if let Some(order) = &mut call.order {
            let last = self.in_order(order.key).next_back();
            order.turn = last.map_or(0, |(turn, _)| turn + 1);
            is_held |= last.is_some();
        }
        call.phase = Phase::Waiting { due: if is_held { NOT_YET } else { now.max(call.not_before) } };
    }

    /// Checks whether another call has room. Ended calls make room for it.
    ///
    /// # Errors
    /// [`Rejection::Limit`]
    pub(crate) fn check_room(
        &self,
        lane: &LaneKey,
        account: &AccountName,
        bytes: u64,
        is_admin: bool,
    ) -> Result<(), Rejection> {
        if self.lanes.get(lane).is_some_and(|lane| lane.open >= CALLS_PER_FUNCTION_MAX) {
            return limit("unfinished async invocations per function", CALLS_PER_FUNCTION_MAX.into());
        }
        if let Some(share) = self.shares.get(account)
            && !is_admin
        {
            if share.open >= CALLS_PER_ACCOUNT_MAX {
                return limit("unfinished async invocations per account", CALLS_PER_ACCOUNT_MAX.into());
            }
            if share.bytes - share.kept_bytes + bytes > BYTES_PER_ACCOUNT_MAX {
                return limit("bytes of async invocations per account", BYTES_PER_ACCOUNT_MAX);
            }
        }
        if self.len() >= CALLS_MAX && self.ended.is_empty() {
            return limit("unfinished async invocations in the cluster", CALLS_MAX as u64);
        }
        Ok(())
    }

    /// Removes ended calls until another one has room: those that would be removed next.
    fn make_room(&mut self, account: &AccountName, bytes: u64, is_admin: bool) {
        let is_full = |share: &&Share| {
            share.kept >= ENDED_PER_ACCOUNT_MAX || share.bytes + bytes > BYTES_PER_ACCOUNT_MAX
        };
        while let Some(share) = self.shares.get(account).filter(is_full)
            && !is_admin
            && let Some((_, oldest)) = share.ended.first()
        {
            self.replace(oldest, None);
        }
        if self.is_pooled && !is_admin {
            self.evict_pooled(account, bytes);
        }
        if self.len() >= CALLS_MAX
            && let Some((_, oldest)) = self.ended.first()
        {
            self.replace(oldest, None);
        }
    }

    /// `slots`: how many calls of the lane may run.
    pub(crate) fn accept(
        &mut self,
        new: &NewCall,
        slots: u32,
        is_admin: bool,
        now: Timestamp,
    ) -> Result<CallId, Rejection> {
        if let Some(first) = new.key.and_then(|key| self.with_key(key)) {
            return Ok(first);
        }
        if self.get(new.id).is_some() {
            return Ok(new.id);
        }
        let mut call = Call::new(new, now);
        let lane = self.lanes.get(&lane_of(&call));
        let running = lane.map_or(0, |lane| lane.running);
        let has_due = lane.and_then(Lane::next_due).is_some_and(|due| due <= now);
        self.check_room(&lane_of(&call), &new.account, new.request.bytes(), is_admin)?;
        self.make_room(&new.account, new.request.bytes(), is_admin);
        self.queue(new.id, &mut call, now);
        let is_next = call.phase == Phase::Waiting { due: now } && !has_due && running < slots;
        if let Some(worker) = new.worker
            && (is_next || new.kind == CallKind::Awaited)
        {
            call.begin(worker, self.assignment, now);
        }
        self.replace(new.id, Some(call));
        Ok(new.id)
    }

    pub(crate) fn assign(
        &mut self,
        to: Worker,
        calls: &[CallId],
        slots: impl Fn(&LaneKey) -> u32,
        now: Timestamp,
    ) {
        for id in calls {
            let Some(call) = self.get(*id) else { continue };
            let key = lane_of(&call);
            let has_slot = self.lanes.get(&key).is_some_and(|lane| lane.running < slots(&key));
            if matches!(call.phase, Phase::Waiting { due } if due <= now) && has_slot {
                let mut call = Arc::unwrap_or_clone(call);
                call.begin(to, self.assignment, now);
                self.replace(*id, Some(call));
            }
        }
    }

    pub(crate) fn running_attempt(&self, id: CallId, attempt: u32) -> Result<(Call, Timestamp), Rejection> {
        match self.all.plain(id).map(|call| (call, call.phase)) {
            Some((call, Phase::Running { since, .. })) if call.attempts == attempt => {
                Ok((Call::clone(call), since))
            }
            _ => Err(Rejection::Stale(format!("attempt {attempt} of the invocation {id} is not running"))),
        }
    }

    pub(crate) fn send(&mut self, id: CallId, attempt: u32) -> Result<(), Rejection> {
        let (call, _) = self.running_attempt(id, attempt)?;
        self.replace(id, Some(Call { is_sent: true, ..call }));
        Ok(())
    }

    pub(crate) fn end(
        &mut self,
        id: CallId,
        attempt: u32,
        Ending { outcome, next, follow_ups, ran }: Ending<'_>,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        let (mut call, since) = self.running_attempt(id, attempt)?;
        call.run_time += ran.unwrap_or(now.since(since));
        call.last = Some(Box::new(outcome.clone()));
        call.ended_at = now;
        call.follow_ups = follow_ups.iter().map(|new| new.id).collect();
        call.phase = match next {
            NextStep::Succeeded => Phase::Succeeded,
            NextStep::Retry { due } if !mutant!("failed-call-forgotten") => Phase::Waiting { due },
            NextStep::Postpone { due } => {
                call.refund_attempt();
                Phase::Waiting { due }
            }
            NextStep::Dead => Phase::Dead,
            NextStep::Retry { .. } | NextStep::Remove => {
                self.replace(id, None);
                return Ok(());
            }
        };
        self.hold_back(id, &mut call);
        self.replace(id, Some(call));
        for new in follow_ups {
            // Not refused at a limit: the answer of an accepted call must be delivered.
            if self.get(new.id).is_none() {
                self.replace(new.id, Some(Call::new(new, now)));
            }
        }
        Ok(())
    }

    /// Lets a waiting call wait for an abandoned attempt too, if it must.
    fn hold_back(&self, id: CallId, call: &mut Call) {
        if let Phase::Waiting { due } = call.phase
            && self.abandoned.holds_back(id, call)
        {
            call.phase = Phase::Waiting { due: NOT_YET };
            call.not_before = due;
        }
    }

    pub(crate) fn cancel(&mut self, id: CallId, now: Timestamp) -> Result<(), Rejection> {
        let call = self.get(id).ok_or_else(|| Rejection::missing(ResourceKind::Invocation, id))?;
        match call.phase {
            Phase::Cancelled => Ok(()),
            Phase::Succeeded | Phase::Dead => {
                Err(Rejection::Conflict(format!("the invocation {id} has already ended")))
            }
            Phase::Waiting { .. } | Phase::Running { .. } => {
                let mut call = Arc::unwrap_or_clone(call);
                if call.is_ahead() {
                    call.refund_attempt();
                }
                self.replace(id, Some(Call { phase: Phase::Cancelled, ended_at: now, ..call }));
                Ok(())
            }
        }
    }

    /// Cancels the runs of a schedule that have not begun.
    pub(crate) fn cancel_runs(&mut self, key: &ScheduleKey, now: Timestamp) {
        let Some(lane) = self.lanes.get(&LaneKey::from(key.function.clone())) else { return };
        let is_queued_run = |(_, id)| {
            let call = self.all.plain(id).filter(|call| {
                call.attempts == call.refused
                    && matches!(&call.kind, CallKind::Schedule { name, .. } if *name == key.name)
            });
            Some((id, Arc::clone(call?)))
        };
        // In reverse order, so that cancelling one does not make the next call with its ordering key due.
        let waiting = lane.accounts.values().flat_map(|queue| queue.waiting.next_calls().rev());
        let runs: Vec<_> = waiting.filter_map(is_queued_run).collect();
        for (id, call) in runs {
            let call = Call { phase: Phase::Cancelled, ended_at: now, ..Arc::unwrap_or_clone(call) };
            self.replace(id, Some(call));
        }
    }

    /// Forgets the schedules of a deleted function, so that the next one with its name begins afresh.
    pub(crate) fn end_schedules(&mut self, function: &FunctionName, now: Timestamp) {
        let keys = self.schedules.iter().map(|(key, _)| key).filter(|key| key.function == *function);
        for key in keys.cloned().collect::<Vec<_>>() {
            self.cancel_runs(&key, now);
            self.schedules.remove(&key);
        }
    }

    pub(crate) fn readdress(&mut self, id: CallId, call: &Call, to: Owner) -> Result<(), Rejection> {
        if call.recipient.as_deref() == Some(&to) {
            return Ok(());
        }
        if matches!(call.phase, Phase::Running { .. }) {
            return Err(Rejection::Conflict(format!("the invocation {id} is running")));
        }
        // The new recipient must not read the response of the former one.
        self.replace(id, Some(Call { recipient: Some(Box::new(to)), last: None, ..call.clone() }));
        Ok(())
    }

    pub(crate) fn redrive(
        &mut self,
        id: CallId,
        authority: Option<Authority>,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        let call = self.get(id).ok_or_else(|| Rejection::missing(ResourceKind::Invocation, id))?;
        if call.kind == CallKind::Awaited {
            let why = format!("a client waited for the response of the invocation {id}: send a new request");
            return Err(Rejection::Conflict(why));
        }
        if call.phase.is_ended() {
            let attempts_before = call.attempts;
            let deadline = now + LIFETIME;
            let not_before = Timestamp::default();
            let mut call = Call { attempts_before, deadline, not_before, ..Arc::unwrap_or_clone(call) };
            if authority.is_some() {
                call.parties.get_or_insert_default().authority = authority;
            }
            self.queue(id, &mut call, now);
            self.replace(id, Some(call));
        }
        Ok(())
    }

    pub(crate) fn forget(&mut self, now: Timestamp) {
        self.feeds.forget(now);
        for _ in 0..BATCH_MAX {
            let Some((_, id)) = self.ended.first().filter(|(at, _)| *at <= now) else { return };
            self.replace(id, None);
        }
    }

    /// Lets a call begin that waited for other work, if none is left.
    fn wake(&mut self, id: CallId) {
        let parked = |call: &&Arc<Call>| call.phase == Phase::Waiting { due: NOT_YET };
        let Some(call) = self.all.plain(id).filter(parked) else { return };
        let first = call.ordering_key().and_then(|key| self.in_order(key).next());
        if first.is_none_or(|(_, first)| first == id) && !self.abandoned.holds_back(id, call) {
            let phase = Phase::Waiting { due: call.accepted_at.max(call.not_before) };
            self.replace(id, Some(Call { phase, ..Call::clone(call) }));
        }
    }

    /// Wakes the call whose turn it is.
    fn wake_first(&mut self, key: Option<KeyDigest>) {
        if let Some((_, first)) = key.and_then(|key| self.in_order(key).next()) {
            self.wake(first);
        }
    }
}

/// One call from each lane in turn, at most `max` in all.
pub(crate) fn round_robin(mut lanes: Vec<impl Iterator<Item = CallId>>, max: usize) -> Vec<CallId> {
    let mut found = Vec::new();
    while !lanes.is_empty() && found.len() < max {
        lanes.retain_mut(|lane| match lane.next() {
            Some(id) if found.len() < max => {
                found.push(id);
                true
            }
            _ => false,
        });
    }
    found
}

fn lane_of(call: &Call) -> LaneKey {
    let callbacks_for = call.is_callback().then(|| call.account.clone());
    LaneKey { function: call.function.clone(), callbacks_for }
}

fn limit<T>(what: &str, max: u64) -> Result<T, Rejection> {
    Err(Rejection::Limit { what: what.into(), max })
}

fn set<T: Ord + Clone>(set: &mut OrdSet<T>, value: T, add: bool) {
    if add { drop(set.insert(value)) } else { drop(set.remove(&value)) }
}

/// Counts up or down. A key with a count of 0 has no entry.
fn count<K: Ord + Clone>(counts: &mut OrdMap<K, u32>, key: &K, add: bool) {
    let before = counts.get(key).copied().unwrap_or_default();
    match if add { before + 1 } else { before - 1 } {
        0 => drop(counts.remove(key)),
        after => drop(counts.insert(key.clone(), after)),
    }
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
