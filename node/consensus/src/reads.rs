//! Linearizable reads. One round trip to a quorum serves all reads that were waiting when it began (read index, section
//! 6.4 of the Raft dissertation).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use crate::critical_task::CriticalTasks;
use crate::error::ReadError;
use crate::messages::ReadIndexResponse;
use crate::replica::Replica;

/// The maximum number of reads that wait for the next round.
const WAITING_MAX: usize = 100_000;
/// The time limit of one attempt. Shorter than that of the whole read, because a hanging leader may be replaced.
const ATTEMPT_LIMIT: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The interval of reads that only check the quorum.
const PROBE_EVERY: Duration = Duration::from_millis(300);

type Waiter = oneshot::Sender<Result<(), ReadError>>;

#[derive(Clone, Debug)]
pub(crate) struct Reads {
    queue: mpsc::Sender<Waiter>,
    last_confirmed: Arc<LastConfirmedRead>,
}

/// The start of the last read that a quorum confirmed and that this node has caught up with.
#[derive(Debug)]
struct LastConfirmedRead {
    epoch: Instant,
    /// Milliseconds since `epoch`, plus one; 0 if there was no such read.
    at: AtomicU64,
}

impl LastConfirmedRead {
    fn set(&self, at: Instant) {
        let millis = at.saturating_duration_since(self.epoch).as_millis();
        self.at.fetch_max(u64::try_from(millis).unwrap_or(u64::MAX - 1) + 1, Ordering::Relaxed);
    }

    fn age(&self) -> Option<Duration> {
        let at = self.at.load(Ordering::Relaxed).checked_sub(1)?;
        Some(Instant::now().saturating_duration_since(self.epoch + Duration::from_millis(at)))
    }
}

impl Reads {
    pub(crate) fn spawn(replica: Replica, timeout: Duration, critical: &CriticalTasks) -> Self {
        let (queue, waiting) = mpsc::channel(WAITING_MAX);
        let last_confirmed = Arc::new(LastConfirmedRead { epoch: Instant::now(), at: AtomicU64::new(0) });
        let task = ReadTask { replica, timeout, last_confirmed: Arc::clone(&last_confirmed) };
        critical.spawn(task.run(waiting));
        let reads = Reads { queue, last_confirmed };
        critical.spawn(probe(reads.clone()));
        reads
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
        self.last_confirmed.age()
    }
}

/// Reads at regular intervals, so that [`Reads::quorum_age`] is right also without other reads.
async fn probe(reads: Reads) {
    loop {
        if let Err(ReadError::Stopping) = reads.linearize().await {
            return;
        }
        sleep(PROBE_EVERY).await;
    }
}

struct ReadTask {
    replica: Replica,
    timeout: Duration,
    last_confirmed: Arc<LastConfirmedRead>,
}

impl ReadTask {
    async fn run(self, mut queue: mpsc::Receiver<Waiter>) {
        let mut waiters: Vec<Waiter> = Vec::new();
        while queue.recv_many(&mut waiters, WAITING_MAX).await > 0 {
            let result = self.read().await;
            for waiter in waiters.drain(..) {
                // Fails if the reader was cancelled.
                let _cancelled = waiter.send(result.clone());
            }
        }
    }

    async fn read(&self) -> Result<(), ReadError> {
        let deadline = Instant::now() + self.timeout;
        let mut applied_index = self.replica.applied_index.clone();
        while Instant::now() < deadline {
            let began = Instant::now();
            let attempt = timeout_at((began + ATTEMPT_LIMIT).min(deadline), self.read_index());
            if let Ok(Some((index, leased))) = attempt.await {
                let caught_up = applied_index.wait_for(|applied| *applied >= index);
                return match timeout_at(deadline, caught_up).await {
                    Ok(Ok(_)) => {
                        // Not before the node has caught up: until then it may not know of revoked permissions.
                        if leased {
                            self.last_confirmed.set(began);
                        }
                        Ok(())
                    }
                    Ok(Err(_closed)) => Err(ReadError::Stopping),
                    Err(_elapsed) => Err(ReadError::NoQuorum),
                };
            }
            sleep(RETRY_PAUSE).await;
        }
        Err(ReadError::NoQuorum)
    }

    /// Asks the leader for the index that a read must wait for, and whether it comes with a permission lease.
    async fn read_index(&self) -> Option<(u64, bool)> {
        let (leader, member) = self.replica.leader()?;
        let response = if leader == self.replica.node() {
            self.replica.read_index(leader).await
        } else {
            let peers = &self.replica.peers;
            peers.call(leader, &member?.peer, "read-index", &(), ATTEMPT_LIMIT).await.ok()?
        };
        match response {
            ReadIndexResponse::At(index) => Some((index, true)),
            ReadIndexResponse::Unleased(index) => Some((index, false)),
            ReadIndexResponse::NotLeader | ReadIndexResponse::NoQuorum => None,
        }
    }
}
