//! Linearizable reads. One round trip to a quorum serves all reads that were waiting when it began (read index, section
//! 6.4 of the Raft dissertation). The next round does not wait until this node has caught up with the last one, so that a
//! slow disk delays permission leases only once.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use muster_net::tasks::{Retry, Tasks, tick_within};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::check_in::{CHECK_IN_EVERY, CheckIn};
use crate::endpoints::READ_INDEX;
use crate::error::ReadError;
use crate::leases::Renewal;
use crate::messages::ReadIndexResponse;
use crate::replica::Replica;

/// The maximum number of reads that wait for the next round.
const WAITING_MAX: usize = 100_000;
/// The time limit of one attempt: two round trips, each perhaps over a new connection. An attempt also ends when the leader
/// changes.
pub(crate) const ATTEMPT_LIMIT: Duration = Duration::from_millis(1_500);
const RETRY: Retry = Retry::every(Duration::from_millis(20));
/// The interval of reads that only check the quorum.
const PROBE_EVERY: Duration = Duration::from_millis(300);

type Waiter = oneshot::Sender<Result<(), ReadError>>;

#[derive(Clone)]
pub(crate) struct Reads {
    task: Arc<ReadTask>,
    queue: mpsc::Sender<Waiter>,
    progress: Arc<Progress>,
}

/// The last reads that came with a permission lease.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The last one that a quorum confirmed.
    confirmed: LastRead,
    /// The last one that this node has also caught up with.
    caught_up: LastRead,
}

/// The start of a read.
#[derive(Debug)]
struct LastRead {
    epoch: Instant,
    /// Milliseconds since `epoch`, plus one; 0 if there was no such read.
    at: AtomicU64,
}

impl Progress {
    pub(crate) fn is_confirmed_within(&self, age: Duration) -> bool {
        self.confirmed.age().is_some_and(|confirmed| confirmed <= age)
    }
}

impl Default for LastRead {
    fn default() -> Self {
        LastRead { epoch: Instant::now(), at: AtomicU64::new(0) }
    }
}

impl LastRead {
    fn set(&self, at: Instant) {
        // The read of another node may be older than this process.
        let Some(since_epoch) = at.checked_duration_since(self.epoch) else { return };
        let millis = since_epoch.as_millis();
        self.at.fetch_max(u64::try_from(millis).unwrap_or(u64::MAX - 1) + 1, Ordering::Relaxed);
    }

    fn age(&self) -> Option<Duration> {
        let at = self.at.load(Ordering::Relaxed).checked_sub(1)?;
        Some(Instant::now().saturating_duration_since(self.epoch + Duration::from_millis(at)))
    }
}

impl Reads {
    pub(crate) fn spawn(replica: Replica, timeout: Duration, tasks: &Tasks) -> Self {
        let (queue, waiting) = mpsc::channel(WAITING_MAX);
        let progress = Arc::clone(&replica.reads);
        let task = Arc::new(ReadTask { replica, timeout, progress: Arc::clone(&progress) });
        tasks.spawn_detached("reads", Arc::clone(&task).run(waiting));
        Reads { task, queue, progress }
    }

    /// Takes a lease from a read that began at `leased_at`. It is valid once the log is applied up to `index`.
    pub(crate) async fn renew_lease(&self, index: u64, leased_at: Instant) {
        let read = Confirmed { index, leased_at: Some(leased_at) };
        self.task.complete(read, Instant::now() + self.task.timeout, Vec::new()).await;
    }

    /// Gives up the permission lease, for a node that can no longer renew it.
    pub(crate) fn end_lease(&self) {
        self.progress.confirmed.at.store(0, Ordering::Relaxed);
        self.progress.caught_up.at.store(0, Ordering::Relaxed);
    }

    /// Returns once this node has applied everything that was acknowledged before the call.
    pub(crate) async fn linearize(&self) -> Result<(), ReadError> {
        let (waiter, answer) = oneshot::channel();
        self.queue.send(waiter).await.map_err(|_| ReadError::Stopping)?;
        answer.await.map_err(|_| ReadError::Stopping)?
    }

    /// The age of this node's data: it has applied everything that was acknowledged before that time. `None` if no
    /// quorum has confirmed a read yet.
    pub(crate) fn quorum_age(&self) -> Option<Duration> {
        self.progress.caught_up.age()
    }

    /// The age of the last read that a quorum has confirmed, even if this node has not caught up with it yet.
    pub(crate) fn confirmation_age(&self) -> Option<Duration> {
        self.progress.confirmed.age()
    }
}

struct ReadTask {
    replica: Replica,
    timeout: Duration,
    progress: Arc<Progress>,
}

/// A read that a quorum has confirmed.
#[derive(Clone, Copy)]
struct Confirmed {
    /// The read must wait until this entry is applied.
    index: u64,
    /// When the read began, if it comes with a permission lease.
    leased_at: Option<Instant>,
}

impl ReadTask {
    /// Reads at regular intervals even if nobody waits, so that the ages are always right.
    async fn run(self: Arc<Self>, mut queue: mpsc::Receiver<Waiter>) {
        let mut next_probe = Instant::now();
        loop {
            let mut waiters: Vec<Waiter> = Vec::new();
            if timeout_at(next_probe, queue.recv_many(&mut waiters, WAITING_MAX)).await == Ok(0) {
                return;
            }
            if waiters.is_empty() && self.replica.is_learner() && self.replica.uses_check_ins() {
                next_probe = tick_within(CHECK_IN_EVERY);
                continue;
            }
            let deadline = Instant::now() + self.timeout;
            next_probe = Instant::now() + PROBE_EVERY;
            let Ok(read) = timeout_at(deadline, self.confirm(waiters.is_empty())).await else {
                answer(waiters, &Err(ReadError::NoQuorum));
                continue;
            };
            if read.leased_at.is_some() {
                self.replica.learn_time().await;
            }
            self.complete(read, deadline, waiters).await;
        }
    }

    /// Does not wait if this node has to catch up first.
    async fn complete(&self, read: Confirmed, deadline: Instant, waiters: Vec<Waiter>) {
        read.leased_at.inspect(|at| self.progress.confirmed.set(*at));
        let is_applied = self.replica.state.load().shows(read.index, self.replica.node());
        let catching_up = self.catch_up(read, deadline, waiters);
        if is_applied {
            catching_up.await;
        } else {
            tokio::spawn(catching_up);
        }
    }

    /// Asks the leader until a quorum confirms a read. A follower that only renews its lease takes the leader's last read, if
    /// that is recent, which saves the round trip to a quorum.
    async fn confirm(&self, is_renewal: bool) -> Confirmed {
        if is_renewal
            && self.replica.leading_term().is_none()
            && let Some((began, CheckIn { lease: Some(Renewal { index, age }), .. })) =
                self.replica.call_in().await
            && age <= PROBE_EVERY * 3 / 2
        {
            return Confirmed { index, leased_at: began.checked_sub(age) };
        }
        let attempt = || async {
            let began = Instant::now();
            match timeout_at(began + ATTEMPT_LIMIT, self.read_index()).await.ok()?? {
                ReadIndexResponse::At(index) => Some(Confirmed { index, leased_at: Some(began) }),
                ReadIndexResponse::Unleased(index) => Some(Confirmed { index, leased_at: None }),
                ReadIndexResponse::NotLeader | ReadIndexResponse::NoQuorum => None,
            }
        };
        RETRY.until_some(attempt).await
    }

    async fn read_index(&self) -> Option<ReadIndexResponse> {
        let (leader, member) = self.replica.leader()?;
        let asking = async {
            if leader == self.replica.node() {
                return Some(self.replica.read_index(leader).await);
            }
            self.replica.peers.call(leader, &member?.peer, &READ_INDEX, (), ATTEMPT_LIMIT).await.ok()
        };
        self.replica.while_leader(leader, asking).await?
    }

    /// Answers the waiters once this node has applied the log up to the read.
    fn catch_up(
        &self,
        read: Confirmed,
        deadline: Instant,
        waiters: Vec<Waiter>,
    ) -> impl Future<Output = ()> + use<> {
        let mut applied_index = self.replica.applied_index.clone();
        let progress = Arc::clone(&self.progress);
        let state = Arc::clone(&self.replica.state);
        let node = self.replica.node();
        async move {
            let caught_up = applied_index.wait_for(|_| state.load().shows(read.index, node));
            let result = match timeout_at(deadline, caught_up).await {
                Ok(Ok(_)) => {
                    // Not before the node has caught up: until then it may not know of revoked permissions.
                    read.leased_at.inspect(|at| progress.caught_up.set(*at));
                    Ok(())
                }
                Ok(Err(_closed)) => Err(ReadError::Stopping),
                Err(_elapsed) => Err(ReadError::NoQuorum),
            };
            answer(waiters, &result);
        }
    }
}

fn answer(waiters: Vec<Waiter>, result: &Result<(), ReadError>) {
    for waiter in waiters {
        // Fails if the reader was cancelled.
        let _cancelled = waiter.send(result.clone());
    }
}
