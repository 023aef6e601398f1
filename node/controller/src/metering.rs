//! Records the usage of invocations in the replicated ledger.
//!
//! Usage is summed per account, function, instance and minute, in [`drafts`] of numbered batches. Their [`cells`] are shared
//! memory, which a killed process leaves to the next one. Every 100 ms, or at once when a response waits for it, the batches are
//! written to this node's [`journal`]. From there they are proposed to the ledger, and removed from the journal once they are
//! committed. The ledger applies each batch number once, so usage is neither lost nor counted twice after a crash.
//!
//! The results of async invocations take the sums along in their log entry. That batch is journaled only if its commit is late.

mod cells;
mod drafts;
mod journal;

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture};
use muster_consensus::{Consensus, Identity, ProposeError};
use muster_core::Command;
use muster_core::functions::UsageDurability;
use muster_core::ids::NodeId;
use muster_core::ledger::{RowDetail, UsageRow};
use muster_core::units::Timestamp;
use muster_core::version::SAFE_DEFAULTS_SINCE;
use muster_gateway::MeterError;
use muster_net::MESSAGE_MAX_BYTES;
use muster_net::rpc::{Codec, Endpoint, Router};
use muster_net::shards::PerWorker;
use muster_net::tasks::Tasks;
use muster_storage::{Journal, codec};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};

use self::cells::Cell;
use self::drafts::{Draft, Drafts, SumKey, key_of};
pub use self::journal::inherit;

/// A node that writes a backup asks another one to ship its usage. The response says whether all of it is in the ledger.
pub const SETTLE: Endpoint<(), bool> = Endpoint::new(
    "/peer/usage/1/settle",
    MESSAGE_MAX_BYTES,
    Codec::EMPTY,
    Codec { encode: |is_settled| Ok(vec![u8::from(*is_settled)].into()), decode: |body| Ok(body[..] == [1]) },
);
/// How long a node tries that.
pub const SETTLE_LIMIT: Duration = Duration::from_secs(3);

/// A power cut loses the usage of at most this time if a function has `usage_durability = "interval"`.
const FLUSH_EVERY: Duration = Duration::from_millis(100);
/// How long a batch that skips the journal may wait for its commit.
const UNJOURNALED_MAX: Duration = Duration::from_millis(50);
/// How often a response that may do without a quorum checks whether there still is one.
const QUORUM_CHECK_EVERY: Duration = Duration::from_millis(100);

/// Receives usage from the gateway. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Meter(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    node: NodeId,
    /// Locked from when sums are taken until they are durable, so that batches reach the ledger in their order.
    flusher: tokio::sync::Mutex<Flusher>,
    consensus: Consensus,
    sums: Mutex<Sums>,
    /// The cells that each worker adds to, so that it locks `sums` only once for each row and interval. Where both are locked,
    /// `sums` is locked first.
    additions: PerWorker<BTreeMap<SumKey, Cell>>,
    /// An answer waits for its usage: flush now.
    urgent: Notify,
    /// There is something to flush.
    recorded: Notify,
    journaled: Notify,
    /// All usage up to this sequence number of the journal is in the ledger.
    shipped: watch::Sender<u64>,
}

#[derive(Debug)]
struct Sums {
    drafts: Drafts,
    /// When the first row of the open drafts was recorded.
    since: Option<Instant>,
    waiting: Vec<Waiter>,
}

#[derive(Debug)]
struct Waiter {
    durability: UsageDurability,
    done: oneshot::Sender<Result<(), MeterError>>,
}

impl Meter {
    /// Starts the tasks that write the journal and ship it. Batches from before a restart are shipped first, including those in
    /// the file of `shared_memory`.
    pub fn spawn(
        own: Identity,
        journal: Journal,
        shared_memory: Option<&Path>,
        consensus: Consensus,
        tasks: &Tasks,
    ) -> Self {
        let node = own.node;
        let (drafts, left) = Drafts::open(own, shared_memory);
        let has_left = !left.is_empty();
        let flusher = Flusher {
            journal: journal.clone(),
            journaled_through: 0,
            was_emptied: false,
            unwritten: left.into(),
        };
        let meter = Meter(Arc::new(Inner {
            node,
            flusher: flusher.into(),
            consensus: consensus.clone(),
            sums: Mutex::new(Sums { drafts, since: None, waiting: Vec::new() }),
            additions: PerWorker::default(),
            urgent: Notify::new(),
            recorded: Notify::new(),
            journaled: Notify::new(),
            shipped: watch::Sender::new(0),
        }));
        if has_left {
            meter.0.urgent.notify_one();
            meter.0.recorded.notify_one();
        }
        // Detached, because the last requests of a stopping node end after its other tasks.
        tasks.spawn_detached("usage journal", meter.clone().keep_flushing());
        tasks.spawn_detached("usage shipping", journal::ship(meter.clone(), node, journal, consensus));
        meter
    }

    /// Adds the endpoint [`SETTLE`].
    pub fn register(&self, router: &mut Router) {
        router.add(&SETTLE, self, async |meter, _, ()| Ok(meter.settle(SETTLE_LIMIT).await));
    }

    /// Waits until all usage so far is in the ledger, at most `limit`. Returns whether it is.
    pub async fn settle(&self, limit: Duration) -> bool {
        let waiting = self.wait_for(UsageDurability::Replicated, &mut self.0.sums.lock());
        matches!(timeout(limit, waiting).await, Ok(Ok(())))
    }

    /// Waits until all usage so far is in the journal, at most `limit`. Returns whether it is.
    pub async fn journal(&self, limit: Duration) -> bool {
        let waiting = self.wait_for(UsageDurability::Acknowledged, &mut self.0.sums.lock());
        matches!(timeout(limit, waiting).await, Ok(Ok(())))
    }

    /// For a node that stops, after [`journal`](Self::journal) has succeeded.
    pub fn remove_shared_memory(&self) {
        self.0.sums.lock().drafts.cells.remove_file();
    }

    /// Commits commands, and all usage so far before them. Usually one log entry holds both.
    ///
    /// # Errors
    /// If the commands may not have been applied. The usage reaches the ledger all the same.
    pub async fn commit_with_usage(&self, mut commands: Vec<Command>) -> Result<(), ProposeError> {
        let Inner { node, consensus, flusher, .. } = &*self.0;
        let mut flusher = flusher.lock().await;
        let Some(mut drafts) = flusher.take_unjournaled(self) else {
            drop(flusher);
            let shipped = self.wait_while_quorum(&mut self.0.sums.lock());
            // An error, such as a full disk, must not make finished work run again.
            let _kept_for_later = shipped.await;
            return consensus.propose_all(commands).await.map(drop);
        };
        let Some(draft) = drafts.pop() else {
            drop(flusher);
            return consensus.propose_all(commands).await.map(drop);
        };
        commands.insert(0, draft.batch().into_command(*node));
        flusher.unwritten.push_back(draft);
        let mut committing = pin!(consensus.propose_all(commands));
        let in_time = timeout(UNJOURNALED_MAX, &mut committing).await;
        if matches!(in_time, Ok(Ok(_))) {
            flusher.release_first(self);
        } else {
            let _is_tried_again = flusher.write(self).await;
        }
        drop(flusher);
        match in_time {
            Ok(result) => result.map(drop),
            Err(_elapsed) => committing.await.map(drop),
        }
    }

    async fn keep_flushing(self) {
        loop {
            if self.0.sums.lock().drafts.open.is_empty() {
                self.0.recorded.notified().await;
            }
            // Both the end of the interval and a waiting answer cause a flush.
            let since = self.0.sums.lock().since;
            let due = since.unwrap_or_else(Instant::now) + FLUSH_EVERY;
            let is_urgent = timeout_at(due, self.0.urgent.notified()).await.is_ok();
            // Results may have taken those rows along, and later ones have an interval of their own.
            if is_urgent || self.0.sums.lock().since == since || since.is_none() {
                self.0.flusher.lock().await.flush(&self).await;
            }
        }
    }

    fn take_drafts(&self, sums: &mut Sums) -> Vec<Draft> {
        self.0.additions.all().for_each(|mut cells| cells.clear());
        std::mem::take(&mut sums.drafts.open)
    }

    #[inline]
    fn add(&self, row: UsageRow) {
        if !row.is_plain() {
            self.add_cell(row, None);
            return;
        }
        let counters = row.usage.counters();
        let key = key_of(row);
        if let Some(cell) = self.0.additions.local().get(&key) {
            return cell.add(counters);
        }
        let (instance, account, function, hour, minute, tenant) = key.clone();
        let mut row = UsageRow::new(account, function, instance, tenant, hour.start());
        row.detail.minute = minute;
        row.usage.counters_mut().into_iter().zip(counters).for_each(|(counter, count)| *counter = count);
        self.add_cell(row, Some(key));
    }

    fn add_cell(&self, mut row: UsageRow, key: Option<SumKey>) {
        // Nodes of the previous release could not read it.
        if self.0.consensus.with_state(|state| state.version < SAFE_DEFAULTS_SINCE) {
            row.detail = RowDetail::default();
        }
        let mut sums = self.0.sums.lock();
        if sums.drafts.open.is_empty() {
            sums.since = Some(Instant::now());
            self.0.recorded.notify_one();
        }
        let cell = sums.drafts.add(row, key.as_ref());
        if let Some(key) = key {
            self.0.additions.local().insert(key, cell);
        }
    }

    fn wait_for(
        &self,
        durability: UsageDurability,
        sums: &mut Sums,
    ) -> BoxFuture<'static, Result<(), MeterError>> {
        let (done, waiter) = oneshot::channel();
        sums.waiting.push(Waiter { durability, done });
        self.0.urgent.notify_one();
        self.0.recorded.notify_one();
        async move { waiter.await.unwrap_or(Err(MeterError::Stopping)) }.boxed()
    }

    /// Waits for the ledger, or only for the journal if there is no quorum.
    fn wait_while_quorum(&self, sums: &mut Sums) -> BoxFuture<'static, Result<(), MeterError>> {
        let journaled = self.wait_for(UsageDurability::Acknowledged, sums);
        let mut replicated = self.wait_for(UsageDurability::Replicated, sums);
        let consensus = self.0.consensus.clone();
        let waiting = async move {
            journaled.await?;
            while consensus.has_quorum() {
                if let Ok(result) = timeout(QUORUM_CHECK_EVERY, &mut replicated).await {
                    return result;
                }
            }
            Ok(())
        };
        waiting.boxed()
    }
}

impl muster_gateway::Meter for Meter {
    fn now(&self) -> Timestamp {
        self.0.consensus.now()
    }

    fn record(
        &self,
        row: UsageRow,
        durability: UsageDurability,
    ) -> Option<BoxFuture<'static, Result<(), MeterError>>> {
        let outlives_quorum = durability == UsageDurability::Replicated
            && self
                .0
                .consensus
                .with_state(|state| state.functions.serves_without_quorum(row.function.as_str()));
        self.add(row);
        match durability {
            UsageDurability::Interval => None,
            UsageDurability::Replicated if outlives_quorum => {
                Some(self.wait_while_quorum(&mut self.0.sums.lock()))
            }
            UsageDurability::Acknowledged | UsageDurability::Replicated => {
                Some(self.wait_for(durability, &mut self.0.sums.lock()))
            }
        }
    }

    fn record_before_result(
        &self,
        row: UsageRow,
        durability: UsageDurability,
    ) -> Option<BoxFuture<'static, Result<(), MeterError>>> {
        let required = self.record(row, durability);
        let committed = self.wait_while_quorum(&mut self.0.sums.lock());
        let waiting = async move {
            // An error, such as a full disk, would make finished work run again. The usage stays in memory until it is written.
            let _kept_for_later = committed.await;
            OptionFuture::from(required).await.unwrap_or(Ok(()))
        };
        Some(waiting.boxed())
    }
}

#[derive(Debug)]
struct Flusher {
    journal: Journal,
    /// The journal's sequence number of the last batch.
    journaled_through: u64,
    /// Whether the batches from before this process have been shipped.
    was_emptied: bool,
    /// The drafts that were taken and are not durable yet, in order.
    unwritten: VecDeque<Draft>,
}

impl Flusher {
    /// Takes the drafts if they can skip the journal: as one batch, which overtakes none and for which no response waits.
    fn take_unjournaled(&mut self, meter: &Meter) -> Option<Vec<Draft>> {
        self.was_emptied =
            self.was_emptied || self.journal.pending(1).is_ok_and(|pending| pending.is_empty());
        let is_next = self.unwritten.is_empty()
            && self.was_emptied
            && *meter.0.shipped.borrow() >= self.journaled_through;
        let mut sums = meter.0.sums.lock();
        (is_next && sums.waiting.is_empty() && sums.drafts.open.len() <= 1)
            .then(|| meter.take_drafts(&mut sums))
    }

    async fn flush(&mut self, meter: &Meter) {
        // While the journal fails, the open drafts go on adding up, and so stay few.
        let earlier = self.write(meter).await;
        let waiting = {
            let mut sums = meter.0.sums.lock();
            sums.since = None;
            if earlier.is_ok() {
                self.unwritten.extend(meter.take_drafts(&mut sums));
            }
            std::mem::take(&mut sums.waiting)
        };
        let through = if earlier.is_ok() { self.write(meter).await } else { earlier };
        Self::answer(meter, waiting, through);
    }

    /// Returns the journal's sequence number of the last batch.
    async fn write(&mut self, meter: &Meter) -> Result<u64, MeterError> {
        while let Some(draft) = self.unwritten.front() {
            let record =
                codec::encode(journal::FORMAT, &draft.batch()).expect("a bounded batch is encodable");
            self.journaled_through = self.journal.append(record).await.map_err(|error| {
                tracing::error!(%error, "usage could not be written to the journal");
                meter.0.recorded.notify_one();
                MeterError::NotDurable
            })?;
            self.release_first(meter);
            meter.0.journaled.notify_one();
        }
        Ok(self.journaled_through)
    }

    fn release_first(&mut self, meter: &Meter) {
        if let Some(draft) = self.unwritten.pop_front() {
            meter.0.sums.lock().drafts.release(draft);
        }
    }

    fn answer(meter: &Meter, waiting: Vec<Waiter>, through: Result<u64, MeterError>) {
        for Waiter { durability, mut done } in waiting {
            match (&through, durability) {
                (Ok(sequence), UsageDurability::Replicated) => {
                    let mut shipped = meter.0.shipped.subscribe();
                    let sequence = *sequence;
                    tokio::spawn(async move {
                        let arrived = tokio::select! {
                            arrived = shipped.wait_for(|through| *through >= sequence) => arrived.map(drop),
                            // Otherwise each response during an outage would leave a task behind.
                            () = done.closed() => return,
                        };
                        let _gone = done.send(arrived.map_err(|_| MeterError::Stopping));
                    });
                }
                (result, _) => {
                    let _gone = done.send(result.map(drop));
                }
            }
        }
    }
}

#[cfg(test)]
mod killed_tests;
#[cfg(test)]
mod unwritten_tests;
