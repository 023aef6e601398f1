//! Calls that run in the background. Each is accepted once, tried until it succeeds or its attempts are used up, and kept
//! for a while after its end.
//!
//! A node runs a call only after a command gave it that call. Each attempt has a number, and a report about another
//! attempt than the present one is refused. So if a node is replaced as the worker of a call, its late report has no effect.
//!
//! Large requests and answers are files on the nodes' disks. The state has their digests.

mod blocks;
mod call;
mod id;
mod lanes;
mod lost;
mod retry;
mod schedules;
mod webhook_secret;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

pub use call::*;
pub use id::*;
pub use lanes::LaneKey;
pub use retry::*;
pub use schedules::*;
pub use webhook_secret::*;

use blocks::{BLOCK_LENGTH, BlockId, BlockMove, Entry, Store, Timeline};
use lanes::Lane;

use crate::ids::{AccountName, NodeId, PackageDigest};
use crate::mutant;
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
/// Nodes put larger contents, and all contents beyond this total, into files.
pub const INLINE_TOTAL_MAX: u64 = 64 << 20;
/// How long a call may wait and be tried.
pub const LIFETIME: Millis = Millis::from_secs(24 * 3600);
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
    /// The function will get the request of a waiting client next. If its node goes down before this command, the request
    /// can be sent again.
    Send {
        call: CallId,
        attempt: u32,
    },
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
    /// Ended calls by the time at which they are removed.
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
}

impl Calls {
    pub fn get(&self, id: CallId) -> Option<Arc<Call>> {
        self.all.get(id)
    }

    /// The calls that were accepted before `before`, or all, the newest first.
    pub fn newest(&self, before: Option<CallId>) -> impl Iterator<Item = (CallId, Arc<Call>)> {
        self.all.newest(before)
    }

    pub fn counts(&self) -> Counts {
        Counts { waiting: self.waiting, running: self.running.len(), dead: self.dead }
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

    pub fn needs_file(&self, digest: PackageDigest) -> bool {
        self.files.contains_key(&digest)
    }

    /// The number of running calls of an account in a lane. Calls for which a client waits run from the start.
    pub fn running_in(&self, lane: &LaneKey, account: &AccountName) -> u32 {
        self.lanes.get(lane).and_then(|lane| lane.accounts.get(account)).map_or(0, |queue| queue.running)
    }

    /// Whether a content of `bytes` should be kept in the state.
    pub fn has_inline_room(&self, bytes: usize) -> bool {
        bytes <= INLINE_MAX && self.inline_bytes < INLINE_TOTAL_MAX
    }

    /// Whether there are calls that [`Command::Forget`] removes.
    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.ended.first().is_some_and(|(at, _)| at <= now)
    }

    /// When the next waiting call may begin.
    pub fn next_due(&self) -> Option<Timestamp> {
        self.lanes.values().filter_map(Lane::next_due).min()
    }

    /// The calls that may begin now, at most `max`. Lanes take turns. `slots`: how many calls of a lane may run.
    pub fn startable(&self, now: Timestamp, max: usize, slots: impl Fn(&LaneKey) -> u32) -> Vec<CallId> {
        let lanes = self.lanes.iter().filter(|(_, lane)| lane.open > lane.running);
        let mut lanes: Vec<_> = lanes.map(|(key, lane)| lane.startable(now, slots(key))).collect();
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

    /// The unfinished calls with an ordering key, in their order.
    fn in_order(&self, key: KeyDigest) -> impl DoubleEndedIterator<Item = (u64, CallId)> {
        let all = (key, 0, CallId(0))..=(key, u64::MAX, CallId(u128::MAX));
        self.ordered.range(all).map(|(_, turn, id)| (*turn, *id))
    }

    /// Lets a call wait, behind all unfinished ones with the same ordering key.
    fn queue(&self, call: &mut Call, now: Timestamp) {
        let mut due = now;
        if let Some(order) = &mut call.order {
            let last = self.in_order(order.key).next_back();
            order.turn = last.map_or(0, |(turn, _)| turn + 1);
            due = if last.is_some() { NOT_YET } else { now };
        }
        call.phase = Phase::Waiting { due };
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
        if let Some(share) = self.shares.get(account).filter(|_| !is_admin) {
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
        while let Some(share) = self.shares.get(account).filter(is_full).filter(|_| !is_admin)
            && let Some((_, oldest)) = share.ended.first()
        {
            self.replace(oldest, None);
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
        let mut call = Call::new(new, now, now + LIFETIME);
        let lane = self.lanes.get(&lane_of(&call));
        let running = lane.map_or(0, |lane| lane.running);
        let has_due = lane.and_then(Lane::next_due).is_some_and(|due| due <= now);
        self.check_room(&lane_of(&call), &new.account, new.request.bytes(), is_admin)?;
        self.make_room(&new.account, new.request.bytes(), is_admin);
        self.queue(&mut call, now);
        let is_next = call.phase == Phase::Waiting { due: now } && !has_due && running < slots;
        if let Some(worker) = new.worker.filter(|_| is_next || new.kind == CallKind::Awaited) {
            call.begin(worker, now);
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
                call.begin(to, now);
                self.replace(*id, Some(call));
            }
        }
    }

    fn running_attempt(&self, id: CallId, attempt: u32) -> Result<(Call, Timestamp), Rejection> {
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
        outcome: &Outcome,
        next: NextStep,
        follow_ups: &[NewCall],
        now: Timestamp,
    ) -> Result<(), Rejection> {
        let (mut call, since) = self.running_attempt(id, attempt)?;
        call.run_time += now.since(since);
        call.last = Some(Box::new(outcome.clone()));
        call.ended_at = now;
        call.follow_ups = follow_ups.iter().map(|new| new.id).collect();
        call.phase = match next {
            NextStep::Succeeded => Phase::Succeeded,
            NextStep::Retry { due } if !mutant!("failed-call-forgotten") => Phase::Waiting { due },
            NextStep::Postpone { due } => {
                call.attempts_before += 1;
                call.refused += 1;
                Phase::Waiting { due }
            }
            NextStep::Dead => Phase::Dead,
            NextStep::Retry { .. } | NextStep::Remove => {
                self.replace(id, None);
                return Ok(());
            }
        };
        self.replace(id, Some(call));
        for new in follow_ups {
            // Not refused at a limit: the answer of an accepted call must be delivered.
            if self.get(new.id).is_none() {
                self.replace(new.id, Some(Call::new(new, now, now + LIFETIME)));
            }
        }
        Ok(())
    }

    pub(crate) fn cancel(&mut self, id: CallId, now: Timestamp) -> Result<(), Rejection> {
        let call = self.get(id).ok_or_else(|| Rejection::missing(ResourceKind::Invocation, id))?;
        match call.phase {
            Phase::Cancelled => Ok(()),
            Phase::Succeeded | Phase::Dead => {
                Err(Rejection::Conflict(format!("the invocation {id} has already ended")))
            }
            Phase::Waiting { .. } | Phase::Running { .. } => {
                let call = Call { phase: Phase::Cancelled, ended_at: now, ..Arc::unwrap_or_clone(call) };
                self.replace(id, Some(call));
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

    pub(crate) fn redrive(&mut self, id: CallId, now: Timestamp) -> Result<(), Rejection> {
        let call = self.get(id).ok_or_else(|| Rejection::missing(ResourceKind::Invocation, id))?;
        if call.kind == CallKind::Awaited {
            let why = format!("a client waited for the response of the invocation {id}: send a new request");
            return Err(Rejection::Conflict(why));
        }
        if call.phase.is_ended() {
            let (attempts_before, deadline) = (call.attempts, now + LIFETIME);
            let mut call = Call { attempts_before, deadline, ..Arc::unwrap_or_clone(call) };
            self.queue(&mut call, now);
            self.replace(id, Some(call));
        }
        Ok(())
    }

    pub(crate) fn forget(&mut self, now: Timestamp) {
        for _ in 0..BATCH_MAX {
            let Some((_, id)) = self.ended.first().filter(|(at, _)| *at <= now) else { return };
            self.replace(id, None);
        }
    }

    /// Adds, changes or removes a call, and updates everything that is derived from it.
    fn replace(&mut self, id: CallId, call: Option<Call>) {
        self.take_out(id);
        let before = self.all.remove(id);
        if let Some(before) = &before {
            self.index(id, before, false);
        }
        let call = call.map(Arc::new);
        if let Some(call) = &call {
            self.index(id, call, true);
            self.all.insert(id, Arc::clone(call));
        }
        if let Some(call) = call.as_ref().or(before.as_ref()) {
            self.tidy(&lane_of(call), &call.account);
        }
        // If a call with an ordering key has ended, the next one may begin.
        let next = before.and_then(|before| self.in_order(before.order.as_ref()?.key).next());
        if let Some(next) = next.and_then(|(_, id)| self.all.plain(id).map(|call| (id, Call::clone(call))))
            && next.1.phase == (Phase::Waiting { due: NOT_YET })
        {
            let (id, next) = next;
            self.replace(id, Some(Call { phase: Phase::Waiting { due: next.accepted_at }, ..next }));
        }
    }

    fn index(&mut self, id: CallId, call: &Call, add: bool) {
        let step = |count: &mut u32| *count = if add { *count + 1 } else { *count - 1 };
        let bytes = call.contents().map(Content::bytes).sum::<u64>();
        let resize = |total: &mut u64| *total = if add { *total + bytes } else { *total - bytes };
        let share = self.shares.entry(call.account.clone()).or_default();
        resize(&mut share.bytes);
        if call.phase.is_ended() {
            step(&mut share.kept);
            resize(&mut share.kept_bytes);
            let is_dead = usize::from(call.is_dead_letter());
            self.dead = if add { self.dead + is_dead } else { self.dead - is_dead };
        } else {
            step(&mut share.open);
            if let Some(order) = &call.order {
                set(&mut self.ordered, (order.key, order.turn, id), add);
            }
            let lane = self.lanes.entry(lane_of(call)).or_default();
            step(&mut lane.open);
            if let Phase::Running { on, .. } = call.phase {
                set(&mut self.running, (on.node, id), add);
                step(&mut lane.running);
                step(&mut lane.accounts.entry(call.account.clone()).or_default().running);
            } else {
                self.waiting = if add { self.waiting + 1 } else { self.waiting - 1 };
            }
        }
        if let Some(time) = call.next_change() {
            self.place(call, time, Entry::Call(id), add);
        }
        if let Some(key) = call.key {
            if add {
                self.keys.insert(key, id);
            } else {
                self.keys.remove(&key);
            }
        }
        for content in call.contents() {
            match content {
                Content::Inline(bytes) if add => self.inline_bytes += bytes.len() as u64,
                Content::Inline(bytes) => self.inline_bytes -= bytes.len() as u64,
                Content::File { digest, .. } => count(&mut self.files, digest, add),
            }
        }
    }

    /// Adds an entry to the timelines of a call, or removes it: for the call itself, or for a block of calls with the same
    /// timelines.
    fn place(&mut self, call: &Call, time: Timestamp, entry: Entry, add: bool) {
        if call.phase.is_ended() {
            self.ended.set(time, entry, add);
            self.shares.entry(call.account.clone()).or_default().ended.set(time, entry, add);
        } else {
            let lane = self.lanes.entry(lane_of(call)).or_default();
            lane.accounts.entry(call.account.clone()).or_default().waiting.set(time, entry, add);
        }
    }

    /// Removes the queue and the share of an account if they are empty. Otherwise moves their later calls into blocks, and the
    /// next ones out of them.
    fn tidy(&mut self, key: &LaneKey, account: &AccountName) {
        let queue = |calls: &Self| Some(calls.lanes.get(key)?.accounts.get(account)?.waiting.next_move());
        while let Some(Some(next)) = queue(self)
            && self.shift(next)
        {}
        let ended = |calls: &Self| Some(calls.shares.get(account)?.ended.next_move());
        while let Some(Some(next)) = ended(self)
            && self.shift(next)
        {}
        if let Some(lane) = self.lanes.get_mut(key) {
            if lane.accounts.get(account).is_some_and(|queue| queue.running == 0 && queue.waiting.is_empty())
            {
                lane.accounts.remove(account);
            }
            if lane.open == 0 {
                self.lanes.remove(key);
            }
        }
        if self.shares.get(account).is_some_and(|share| share.open == 0 && share.kept == 0) {
            self.shares.remove(account);
        }
    }

    /// Moves calls into a block or out of it. Returns whether anything has changed.
    fn shift(&mut self, next: BlockMove) -> bool {
        match next {
            BlockMove::Pack(entries) => self.pack(entries),
            BlockMove::Unpack(block) => self.unpack(block),
        }
    }

    fn pack(&mut self, mut entries: Vec<(Timestamp, CallId)>) -> bool {
        let call = |calls: &Self, id| calls.all.plain(id).filter(|call| call.is_packable()).cloned();
        entries.retain(|(_, id)| call(self, *id).is_some());
        // A small block saves little.
        if entries.len() < BLOCK_LENGTH / 2 {
            return false;
        }
        let calls: Vec<_> = entries.iter().filter_map(|(_, id)| Some((*id, call(self, *id)?))).collect();
        for ((time, id), (_, call)) in entries.iter().zip(&calls) {
            self.place(call, *time, Entry::Call(*id), false);
        }
        let first = entries.iter().map(|(time, _)| *time).min().unwrap_or_default();
        let block = self.all.pack(first, &calls);
        self.place(&calls[0].1, first, Entry::Block(block), true);
        true
    }

    fn unpack(&mut self, block: BlockId) -> bool {
        let Some((first, calls)) = self.all.unpack(block) else { return false };
        for (id, call) in &calls {
            self.place(call, call.next_change().unwrap_or_default(), Entry::Call(*id), true);
        }
        self.place(&calls[0].1, first, Entry::Block(block), false);
        true
    }

    /// Moves one call out of its block, if it is in one.
    fn take_out(&mut self, id: CallId) {
        let Some((call, emptied)) = self.all.take_out(id) else { return };
        self.place(&call, call.next_change().unwrap_or_default(), Entry::Call(id), true);
        if let Some((first, block)) = emptied {
            self.place(&call, first, Entry::Block(block), false);
        }
    }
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
