//! Commits the ends of this node's attempts in batches. Each batch also carries their usage, and claims the next jobs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use muster_blobs::Hold;
use muster_controller::metering::Meter;
use muster_core::Command as Any;
use muster_core::calls::{AHEAD_MAX, Command};
use muster_core::ids::FunctionName;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::ending::Attempt;
use super::worker::RETRY;
use super::{AnswerWithStream, Calls};

/// How long an end waits for others while its instances have work, or while further jobs arrive.
const LINGER: Duration = Duration::from_millis(20);
/// Jobs have stopped arriving after this time without one.
const ARRIVAL_GAP: Duration = Duration::from_millis(5);
const BATCH_MAX: usize = AHEAD_MAX as usize;

/// Holds at most one report for each attempt of this node.
pub(super) type Reports = mpsc::UnboundedSender<Report>;

/// The end of an attempt.
pub(super) struct Report {
    pub(super) command: Command,
    /// The function whose next jobs this node has room for.
    pub(super) claims: Option<FunctionName>,
    /// The jobs that keep the same instances busy meanwhile.
    pub(super) jobs_ahead: u32,
    /// Whether the function has many quick jobs, and none of them waits for this end.
    pub(super) may_wait: bool,
    /// The files that the command refers to.
    pub(super) files: Vec<Arc<Hold>>,
    /// A client that gets the response after the commit.
    pub(super) client: Option<(oneshot::Sender<AnswerWithStream>, Attempt)>,
}

impl Calls {
    /// Returns once the worker has stopped.
    pub(super) async fn commit_results(self, meter: Meter, mut reports: mpsc::UnboundedReceiver<Report>) {
        let mut batch = Vec::new();
        while reports.recv_many(&mut batch, BATCH_MAX).await > 0 {
            let _elapsed = timeout(LINGER, self.linger(&mut reports, &mut batch)).await;
            // A refusal is no error: that call was cancelled, or belongs to another node.
            let commit = || meter.commit_with_usage(self.commands_for(&batch));
            let failed = |error| tracing::debug!(%error, "the outcomes of async invocations could not be committed yet");
            RETRY.until_ok(commit, failed).await;
            for Report { files, client, .. } in batch.drain(..) {
                drop(files);
                if let Some((client, Attempt { answer: Some(answer), body, .. })) = client {
                    let _client_gone = client.send((answer, body.into_inner()));
                }
            }
        }
    }

    /// Adds reports to a batch, because each log entry costs every node as much as several jobs.
    async fn linger(&self, reports: &mut mpsc::UnboundedReceiver<Report>, batch: &mut Vec<Report>) {
        // Until half of the jobs that this node holds have ended. The other half runs during the commit.
        add_while(reports, batch, |report, ended| report.jobs_ahead as usize > ended).await;
        let Some(function) = batch.first().and_then(|report| report.claims.clone()) else { return };
        let mut before = 0;
        loop {
            let unfinished = self.consensus.with_state(|state| state.calls.unfinished_of_function(&function));
            // A backlog waits for the claim.
            if unfinished == before || unfinished >= u64::from(AHEAD_MAX) {
                return;
            }
            before = unfinished;
            if timeout(ARRIVAL_GAP, add_while(reports, batch, |report, _| report.may_wait)).await.is_ok() {
                return;
            }
        }
    }

    fn commands_for(&self, batch: &[Report]) -> Vec<Any> {
        let mut commands: Vec<Any> = batch.iter().map(|report| Any::Calls(report.command.clone())).collect();
        let functions: BTreeSet<_> = batch.iter().filter_map(|report| report.claims.as_ref()).collect();
        let pace = self.pace.lock();
        commands.extend(functions.into_iter().map(|function| {
            Any::Calls(Command::Claim {
                to: self.own,
                function: function.clone(),
                ahead: pace.ahead(function),
            })
        }));
        commands
    }
}

/// Adds reports while all in the batch can wait. `can_wait` also gets their number.
async fn add_while(
    reports: &mut mpsc::UnboundedReceiver<Report>,
    batch: &mut Vec<Report>,
    can_wait: fn(&Report, usize) -> bool,
) {
    while batch.iter().all(|report| can_wait(report, batch.len()))
        && reports.recv_many(batch, BATCH_MAX).await > 0
    {}
}
