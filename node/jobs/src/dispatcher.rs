//! The leader's part: it gives waiting calls to nodes, takes calls back from nodes that went down, and removes old ones.
//!
//! It only proposes. The commands are checked again when they are applied, so two leaders at a time do no harm.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use muster_blobs::Hold;
use muster_controller::Controller;
use muster_core::calls::{BATCH_MAX, BrokenOff, Command, NextStep, Outcome};
use muster_core::ids::NodeId;
use muster_core::state::SilentHost;
use muster_core::units::Timestamp;
use muster_core::{ClusterState, Command as Any};
use muster_net::SendError;
use muster_net::tasks::{Next, Retry, while_leader};
use muster_util::random;

use super::Calls;
use super::ending::Attempt;
use super::message::decode;

/// The longest pause between two checks. Nodes can go down without a new call.
pub(crate) const CHECK_EVERY: Duration = Duration::from_secs(1);
/// For checks that need not follow every log entry.
const SOON: Next = Next::Debounced { within: CHECK_EVERY, delay: Duration::from_millis(50) };
/// The pause after a proposal that failed.
const RETRY: Retry = Retry::every(Duration::from_millis(200));

impl Calls {
    /// Gives waiting calls to nodes. Never returns.
    pub(crate) async fn dispatch(self, controller: Controller) {
        while_leader(self.consensus.clone(), SOON, async move || {
            let state = self.consensus.cluster_state();
            let now = self.consensus.now();
            let commands = state.plan_calls(now, |node, incarnation| controller.has_heard(node, incarnation));
            self.commit(commands).await.unwrap_or(Next::ChangeOr(until_due(state.calls.next_due(), now)))
        })
        .await;
    }

    /// Takes back the calls of lost nodes. Never returns.
    pub(crate) async fn reclaim(self) {
        while_leader(self.consensus.clone(), SOON, async move || {
            let state = self.consensus.cluster_state();
            let now = self.consensus.now();
            let (commands, _held) = self.end_lost(Arc::clone(&state), now).await;
            self.commit(commands).await.unwrap_or(SOON)
        })
        .await;
    }

    /// Reports abandoned attempts as stopped for hosts that are down and are not waited for. Never returns.
    pub(crate) async fn give_up_silent_hosts(self) {
        let idle = Next::Debounced { within: CHECK_EVERY, delay: RETRY.pause() };
        while_leader(self.consensus.clone(), idle, async move || {
            let state = self.consensus.cluster_state();
            let now = self.consensus.now();
            let silent: Vec<_> = state.silent_hosts(now).collect();
            let doubtful = silent.iter().filter(|(.., verdict)| *verdict == SilentHost::GiveUpIfDead);
            let doubtful: BTreeSet<NodeId> = doubtful.map(|(_, _, host, _)| *host).collect();
            let dead = join_all(doubtful.into_iter().map(|host| self.if_dead(&state, host))).await;
            let given_up = silent.iter().filter(|(_, _, host, verdict)| {
                *verdict == SilentHost::GiveUp || dead.contains(&Some(*host))
            });
            let stopped =
                given_up.map(|&(call, of, host, _)| Command::Stopped { call, attempt: of.attempt, host });
            let commands: Vec<Command> = stopped.take(BATCH_MAX).collect();
            self.commit(commands).await.unwrap_or(idle)
        })
        .await;
    }

    /// The node, if its host refuses connections to it: then its process has ended. Silence may be a partition.
    async fn if_dead(&self, state: &ClusterState, node: NodeId) -> Option<NodeId> {
        let peer = self.peers.peer(node, &state.nodes.get(node)?.profile.peer);
        let error = peer.keep_warm().await.err()?;
        matches!(error, SendError::Connect(error) if error.kind() == io::ErrorKind::ConnectionRefused)
            .then_some(node)
    }

    /// Proposes the commands of a round, and returns when the next round begins. `None` if there are no commands.
    pub(crate) async fn commit(&self, commands: Vec<Command>) -> Option<Next> {
        if commands.is_empty() {
            return None;
        }
        let results = self.consensus.propose_all(commands.into_iter().map(Any::Calls).collect()).await;
        // A refusal means that the state has changed, or that a limit is reached.
        let is_accepted = results.is_ok_and(|results| results.iter().all(Result::is_ok));
        Some(if is_accepted { Next::Now } else { Next::After(RETRY.jittered()) })
    }

    /// Ends the attempts of lost calls.
    async fn end_lost(&self, state: Arc<ClusterState>, now: Timestamp) -> (Vec<Command>, Vec<Arc<Hold>>) {
        let mut commands = Vec::new();
        let mut held = Vec::new();
        for (id, call, on) in state.lost_calls().take(BATCH_MAX) {
            if call.is_unstarted() && now < state.call_deadline(call) {
                commands.push(Command::Release { call: id, attempt: call.attempts, is_lost: true });
                continue;
            }
            let problem = format!("node {} went down while it ran the invocation", on.node);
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
                        broken_off: call.is_job().then(BrokenOff::default),
                        ran: None,
                    });
                    held.extend(kept);
                }
                Err(error) => {
                    tracing::debug!(call = %id, %error, "ending a lost async invocation is postponed")
                }
            }
        }
        (commands, held)
    }
}

/// The time until something is due, at most [`CHECK_EVERY`].
pub(crate) fn until_due(due: Option<Timestamp>, now: Timestamp) -> Duration {
    due.filter(|due| *due > now).map_or(CHECK_EVERY, |due| due.since(now).to_duration().min(CHECK_EVERY))
}
