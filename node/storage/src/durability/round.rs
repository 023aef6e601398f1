//! One round of the durability thread: take writes from the queue, apply them, make them durable, call back.

use std::fmt;
use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use muster_core::mutant;
use tokio::sync::OwnedSemaphorePermit;

use super::batch::BatchBuilder;
use super::file_watch::FileWatch;
use super::queue::{BackgroundWork, DurableCallback, Round, Shared};
use crate::database::{Database, Failure};
use crate::durability_marker::MarkerFile;
use crate::error::is_disk_full;
use crate::memory::Memory;

/// The most keys that one round removes in the background. Appends that arrive meanwhile wait for this.
const REMOVE_SLICE: usize = 64;

/// What the thread writes to.
pub(crate) struct Target {
    pub(crate) db: Database,
    pub(crate) dir: PathBuf,
    pub(crate) fatal: FatalHandler,
    /// A store in memory has none.
    pub(crate) marker: Option<MarkerFile>,
    pub(crate) files: FileWatch,
}

/// What to do when a write fails.
#[derive(Clone)]
pub(crate) struct FatalHandler(pub(crate) Arc<dyn Fn(&str) + Send + Sync>);

impl FatalHandler {
    pub(crate) fn abort() -> FatalHandler {
        FatalHandler(Arc::new(|message| {
            // If logging is set up, the message is in the log already. Writing to stderr may fail too.
            if !tracing::dispatcher::has_been_set() {
                let _unwritten = writeln!(std::io::stderr(), "{message}");
            }
            std::process::abort()
        }))
    }
}

impl fmt::Debug for FatalHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FatalHandler")
    }
}

/// A round that was applied and is not durable yet.
struct AppliedRound {
    /// To be called back, and their queue capacity released, once the round is durable.
    waiting: Vec<(DurableCallback, Option<OwnedSemaphorePermit>)>,
    /// The number of foreground writes.
    count: u64,
    /// A background removal to continue in the next round.
    remainder: Option<BackgroundWork>,
    last: bool,
}

/// The thread's loop.
pub(super) fn run(shared: &Shared, mut target: Target) {
    loop {
        let round = shared.next_round();
        // Also before the write, which would hide that a file was cut or overwritten.
        if has_lost_files(shared, &mut target) {
            break shared.stop();
        }
        let Some(round) = round else { continue };
        shared.sync_timer.begin();
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            let applied = apply(&mut target, round)?;
            finish(shared, &mut target, applied)
        }));
        let failure = match outcome {
            Ok(Ok(true)) => break shared.stop(),
            Ok(Ok(false)) => continue,
            Ok(Err(failure)) => failure,
            // sled checks some of what it reads with assertions, and a write reads what it changes.
            Err(_) => Failure {
                step: "write to",
                cause: "an assertion failed, as reported above. If this happens again at the next start, the database \
                        file `db` is corrupt and this replica is lost"
                    .into(),
            },
        };
        break give_up(shared, &target, &failure);
    }
}

/// The same loop as a task, whose barriers take time on the runtime's clock.
pub(super) async fn run_as_task(shared: Arc<Shared>, mut target: Target, memory: Memory) {
    loop {
        let round = shared.next_round_of_task().await;
        shared.sync_timer.begin();
        let outcome = match apply(&mut target, round) {
            Ok(applied) => {
                memory.wait_for_barrier().await;
                finish(&shared, &mut target, applied)
            }
            Err(failure) => Err(failure),
        };
        match outcome {
            Ok(true) => break shared.stop(),
            Ok(false) => {}
            Err(failure) => break give_up(&shared, &target, &failure),
        }
    }
}

/// If so, the store closes. The process goes on, because the node may be able to rebuild itself.
fn has_lost_files(shared: &Shared, target: &mut Target) -> bool {
    let Target { db, dir, marker: Some(marker), files, .. } = target else { return false };
    let Err(loss) = files.check(dir, db, marker) else { return false };
    tracing::error!("the store in {} {loss}. It accepts no more writes", dir.display());
    shared.lost.send_replace(Some(loss));
    true
}

fn give_up(shared: &Shared, target: &Target, failure: &Failure) {
    let remedy =
        if is_disk_full(&failure.cause) { ". Make room on its disk before the next start" } else { "" };
    let message = format!(
        "cannot {} the store in {}: {}. The node stops now, since unacknowledged writes may be lost. Its next start \
         recovers from the log, or says why it cannot{remedy}",
        failure.step,
        target.dir.display(),
        failure.cause
    );
    tracing::error!("{message}");
    (target.fatal.0)(&message);
    shared.stop();
}

fn apply(target: &mut Target, round: Round) -> Result<AppliedRound, Failure> {
    let db = target.db.clone();
    let mut builder = BatchBuilder::new(&db);
    for (key, value) in round.lazy {
        builder.batch().put(key, value);
    }
    let mut waiting = Vec::with_capacity(round.foreground.len() + 1);
    let count = round.foreground.len() as u64;
    let background = round.background.iter().flat_map(|work| match work {
        BackgroundWork::Write(write) => write.changes.as_slice(),
        BackgroundWork::Remove { .. } => &[],
    });
    let needs_barrier = !round.foreground.is_empty()
        || matches!(round.background, Some(BackgroundWork::Write(_)))
        || round.last;
    if let Some(marker) = target.marker.as_mut()
        && needs_barrier
    {
        // Before the writes: if the number is missing after a crash, so is the rest of the round.
        marker.number_round(builder.batch());
        let foreground = round.foreground.iter().flat_map(|write| &write.changes);
        foreground.chain(background).for_each(|change| marker.track(change));
    }
    for write in round.foreground {
        builder.add(write.changes)?;
        waiting.push((write.done, write._room));
    }
    let mut remainder = None;
    match round.background {
        Some(BackgroundWork::Write(write)) => {
            builder.add(write.changes)?;
            waiting.push((write.done, write._room));
        }
        Some(BackgroundWork::Remove { from, to }) => {
            builder.apply()?;
            if !builder.remove(from, to, REMOVE_SLICE)? {
                remainder = Some(BackgroundWork::Remove { from, to });
            }
        }
        None => {}
    }
    builder.apply()?;
    Ok(AppliedRound { waiting, count, remainder, last: round.last })
}

/// Makes a round durable if any caller waits for that, and calls back. Returns whether it was the last round.
fn finish(shared: &Shared, target: &mut Target, applied: AppliedRound) -> Result<bool, Failure> {
    let AppliedRound { waiting, count, remainder, last } = applied;
    let syncs = (!waiting.is_empty() || last) && !mutant!("acknowledge-before-flush");
    if syncs {
        barrier(shared, target)?;
    }
    shared.sync_timer.end(syncs);
    if has_lost_files(shared, target) {
        return Ok(true);
    }
    if count > 0 {
        shared.reached.send_modify(|reached| reached.write += count);
    }
    for (done, room) in waiting {
        done();
        drop(room);
    }
    let finished = remainder.is_none();
    if let Some(work) = remainder {
        shared.queue.lock().background.push_front(work);
    }
    Ok(last && finished)
}

fn barrier(shared: &Shared, target: &mut Target) -> Result<(), Failure> {
    let start = Instant::now();
    target.db.barrier()?;
    if let Some(marker) = &mut target.marker {
        marker.write(&target.db).map_err(|error| {
            let source = std::error::Error::source(&error).map(|s| format!(": {s}")).unwrap_or_default();
            Failure { step: "write the durability marker of", cause: format!("{error}{source}") }
        })?;
    }
    shared.barriers.fetch_add(1, Ordering::Relaxed);
    let micros = u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX);
    shared.barrier_micros.fetch_add(micros, Ordering::Relaxed);
    Ok(())
}
