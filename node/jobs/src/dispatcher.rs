//! The leader's part: it gives waiting calls to nodes, takes calls back from nodes that went down, and removes old ones.
//!
//! It only proposes. The commands are checked again when they are applied, so two leaders at a time do no harm.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use muster_controller::Controller;
use muster_core::calls::{BATCH_MAX, Command, NextStep, Outcome};
use muster_core::units::Timestamp;
use muster_core::{ClusterState, Command as Any};
use muster_storage::blobs::FileGuard;
use muster_util::random;
use tokio::time::{sleep, timeout};

use super::Calls;
use super::ending::Attempt;
use super::message::decode;

/// The longest pause between two checks. Nodes can go down without a new call.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The pause after a proposal that failed.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

impl Calls {
    /// Never returns.
    pub async fn dispatch(self, controller: Controller) {
        let has_heard = |node, incarnation| controller.has_heard(node, incarnation);
        // In separate loops, because ending a lost call may have to read its request from another node.
        tokio::join!(
            self.propose_if_leader(|state, now| ready((state.plan_calls(now, has_heard), Vec::new()))),
            self.propose_if_leader(|state, now| self.end_lost(state, now)),
        );
    }

    /// Repeatedly proposes the commands of `plan`, and holds its file guards until then. Never returns.
    async fn propose_if_leader<F>(&self, plan: impl Fn(Arc<ClusterState>, Timestamp) -> F)
    where
        F: Future<Output = (Vec<Command>, Vec<Arc<FileGuard>>)>,
    {
        let mut changes = self.consensus.changes();
        loop {
            changes.mark_unchanged();
            let mut pause = CHECK_EVERY;
            if self.consensus.is_leader() {
                let published = self.consensus.state();
                let (state, now) = (&published.state, self.consensus.now());
                let (commands, _held) = plan(Arc::clone(state), now).await;
                if !commands.is_empty() {
                    let commands = commands.into_iter().map(Any::Calls).collect();
                    let results = self.consensus.propose_all(commands).await;
                    // A refusal means that the state has changed, or that a limit is reached.
                    if !results.is_ok_and(|results| results.iter().all(Result::is_ok)) {
                        sleep(RETRY_PAUSE).await;
                    }
                    continue;
                }
                if let Some(due) = state.calls.next_due().filter(|due| *due > now) {
                    pause = pause.min(due.since(now).to_duration());
                }
            }
            if let Ok(Err(_consensus_has_stopped)) = timeout(pause, changes.changed()).await {
                return std::future::pending().await;
            }
        }
    }

    /// Ends the attempts of lost calls.
    async fn end_lost(
        &self,
        state: Arc<ClusterState>,
        now: Timestamp,
    ) -> (Vec<Command>, Vec<Arc<FileGuard>>) {
        let (mut commands, mut held) = (Vec::new(), Vec::new());
        for (id, call, on) in state.lost_calls().take(BATCH_MAX) {
            let problem = format!("node {} went down while it ran the call", on.node);
            let attempt = Attempt::failed(problem.clone());
            let next = state.after_failure(call, None, now, random::id());
            // The request is needed only if the call is dead.
            let request = match next {
                NextStep::Dead => {
                    self.contents.read(&call.request).await.and_then(|stored| decode(&stored)).ok()
                }
                _ => None,
            };
            match self.follow_ups(id, call, request.as_ref(), &attempt, next).await {
                Ok((follow_ups, kept)) => {
                    let outcome = Outcome { at: now, status: None, problem: Some(problem), answer: None };
                    commands.push(Command::End {
                        call: id,
                        attempt: call.attempts,
                        outcome,
                        next,
                        follow_ups,
                    });
                    held.extend(kept);
                }
                Err(error) => tracing::debug!(call = %id, error, "the end of a lost call has to wait"),
            }
        }
        (commands, held)
    }
}
