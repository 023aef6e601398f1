//! The leader's part: it gives waiting calls to nodes, takes calls back from nodes that went down, and removes old ones.
//!
//! It only proposes. The commands are checked again when they are applied, so two leaders at a time do no harm.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use muster_core::calls::{BATCH_MAX, Call, CallId, Command, NextStep, Outcome, Phase, Worker};
use muster_core::ids::{AccountName, Incarnation, NodeId};
use muster_core::nodes::Condition;
use muster_core::units::Timestamp;
use muster_core::{ClusterState, Command as Any};
use tokio::time::{sleep, timeout};

use super::Calls;
use super::ending::{Attempt, after_failure};
use super::message::decode;
use crate::controller::Controller;
use crate::packages::FileGuard;
use crate::random;

/// The longest pause between two checks. Nodes can go down without a new call.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The pause after a proposal that failed.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Calls that one node runs at the same time.
const RUNNING_PER_NODE_MAX: usize = 500;

impl Calls {
    /// Never returns.
    pub(crate) async fn dispatch(self, controller: Controller) {
        // In separate loops, because ending a lost call may have to read its request from another node.
        tokio::join!(
            self.propose_if_leader(|state, now| ready((plan(&state, now, &controller), Vec::new()))),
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
        for (id, call, on) in lost(&state).take(BATCH_MAX) {
            let problem = format!("node {} went down while it ran the call", on.node);
            let attempt = Attempt::failed(problem.clone());
            let next = after_failure(&state, call, None, now, random::id());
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

/// The commands that are due now.
fn plan(state: &ClusterState, now: Timestamp, controller: &Controller) -> Vec<Command> {
    let mut commands = Vec::new();
    let mut free = BTreeMap::new();
    for (id, node) in state.nodes.iter().filter(|(_, node)| node.condition == Condition::Ready) {
        // After an outage or a change of leader, the state may name a process that has ended. Each call that it got would
        // lose an attempt without having run.
        if !controller.has_heard(id, node.incarnation) {
            continue;
        }
        // Calls that begin as they are accepted do not count beyond half of the slots, so that one account cannot
        // keep the calls of others waiting.
        let mut by_account: BTreeMap<&AccountName, usize> = BTreeMap::new();
        state.calls.running_on(id).for_each(|(_, call)| *by_account.entry(&call.account).or_default() += 1);
        let running: usize =
            by_account.values().map(|running| (*running).min(RUNNING_PER_NODE_MAX / 2)).sum();
        free.insert(id, (RUNNING_PER_NODE_MAX.saturating_sub(running), node.incarnation));
    }
    let room = free.values().map(|(free, _)| *free).sum::<usize>().min(BATCH_MAX);
    let mut assigned: BTreeMap<NodeId, (Incarnation, Vec<_>)> = BTreeMap::new();
    for call in state.startable_calls(now, room) {
        // The node with the most room. There is one, because there are at most as many calls as slots.
        let Some((node, (left, incarnation))) = free.iter_mut().max_by_key(|(_, (left, _))| *left) else {
            break;
        };
        *left = left.saturating_sub(1);
        assigned.entry(*node).or_insert((*incarnation, Vec::new())).1.push(call);
    }
    commands.extend(
        assigned
            .into_iter()
            .map(|(node, (incarnation, calls))| Command::Assign { to: Worker { node, incarnation }, calls }),
    );
    if state.calls.has_expired(now) {
        commands.push(Command::Forget);
    }
    commands
}

/// Calls whose nodes went down, were restarted or have left.
fn lost(state: &ClusterState) -> impl Iterator<Item = (CallId, &Arc<Call>, Worker)> {
    let is_lost = |on: Worker| {
        state
            .nodes
            .get(on.node)
            .is_none_or(|node| node.condition == Condition::Down || node.incarnation != on.incarnation)
    };
    state.calls.running().filter_map(move |(id, call)| match call.phase {
        Phase::Running { on, .. } if is_lost(on) => Some((id, call, on)),
        _ => None,
    })
}
