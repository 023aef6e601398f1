//! Finds the functions whose requests keep failing. `watch` has the rule.
//!
//! In each step, a node reports to the leader the functions that look bad to it. The leader watches them for some minutes: in
//! each step, it asks all nodes for their outcomes. So without failures, nothing is sent. Each question carries the leader's
//! watches, and the next leader continues from its copy.

mod watch;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use muster_api::ClusterProblem;
use muster_core::ClusterState;
use muster_core::functions::Function;
use muster_core::ids::NodeId;
use muster_gateway::{CountedFunction, Outcomes};
use muster_net::MESSAGE_MAX_BYTES;
use muster_net::rpc::{Codec, Endpoint, Refusal, Router};
use tokio::time::{MissedTickBehavior, interval, sleep};

use self::watch::{COPY_STEPS, Watch};
use crate::cluster::{NODE_LIMIT, NODES_AT_ONCE, codec};
use crate::recorder::Recorder;
use crate::window::STEP_S;

/// The code of the problems of [`Recorder::watch_for_outages`].
pub const REQUESTS_FAILING: &str = "requests_failing";

/// A node of an earlier release returns 404 for both, so its requests are not counted.
const REPORT: Endpoint<Watches, ()> =
    Endpoint::new("/peer/outages/1/report", MESSAGE_MAX_BYTES, codec(), Codec::EMPTY);
const OUTCOMES: Endpoint<Watches, Step> =
    Endpoint::new("/peer/outages/1/outcomes", MESSAGE_MAX_BYTES, codec(), codec());
/// Raft announces a new role just before it shows the new leader.
const ROLE_SETTLES: Duration = Duration::from_millis(200);

type Watches = BTreeMap<CountedFunction, Watch>;
type Step = BTreeMap<CountedFunction, Outcomes>;

#[derive(Debug, Default)]
pub(crate) struct Outages {
    /// The requests that have entered at this node.
    running: Step,
    /// The last step, without what the leader has fetched.
    finished: Step,
    /// The leader's, or a copy of them.
    watches: Watches,
    /// In steps.
    copy_age: u64,
    /// Whether this process has taken over the outages that the history lists as open. No node has a copy after a restart of all.
    has_resumed: bool,
}

impl Recorder {
    /// Never returns. `publish` gets all problems again and again, the oldest first. Only the leader has any.
    pub async fn watch_for_outages(self: Arc<Self>, publish: impl Fn(Vec<ClusterProblem>) + Send) {
        // The steps do not follow the cluster's clock, which may jump.
        let mut steps = interval(Duration::from_secs(STEP_S));
        steps.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut role = self.consensus.role();
        loop {
            let has_step_ended = tokio::select! {
                biased;
                _ = steps.tick() => true,
                Ok(()) = role.changed() => false,
            };
            if has_step_ended {
                self.catch_up();
                self.outages.lock().finish_step(self.consensus.is_leader());
            } else {
                sleep(ROLE_SETTLES).await;
            }
            self.report_to_leader().await;
            if has_step_ended && self.consensus.is_leader() {
                self.advance_watches().await;
            }
            publish(self.failing_functions());
        }
    }

    async fn report_to_leader(&self) {
        let Some((leader, member)) = self.consensus.leader() else { return };
        let report = self.outages.lock().report();
        if leader == self.consensus.node() {
            self.outages.lock().adopt(report);
        } else if !report.is_empty() {
            let peer = self.peers.peer(leader, &member.peer);
            // If the failures last, the next step reports them again.
            let _sent = REPORT.call(&peer, &report, NODE_LIMIT).await;
        }
    }

    async fn advance_watches(&self) {
        let state = self.consensus.cluster_state();
        let watches = {
            let mut outages = self.outages.lock();
            if !std::mem::replace(&mut outages.has_resumed, true) {
                let open = state.history.open().filter(|topic| topic.code() == Some(REQUESTS_FAILING));
                let functions = open.filter_map(|topic| {
                    let name = topic.function.as_ref()?;
                    Some(((name.clone(), state.functions.get(name.as_str())?.created_at), Watch::resumed()))
                });
                outages.adopt(functions.collect());
            }
            outages.watches.retain(|function, watch| !watch.is_over() && find(&state, function).is_some());
            outages.watches.clone()
        };
        if watches.is_empty() {
            return;
        }
        let nodes = self.nodes(&state).into_iter();
        let asked: Vec<_> = nodes.map(|(node, address)| self.outcomes_at(node, address, &watches)).collect();
        let mut parts = stream::iter(asked).buffered(NODES_AT_ONCE);
        let mut sum = Step::new();
        while let Some(part) = parts.next().await {
            for (function, outcomes) in part {
                sum.entry(function).or_default().merge(&outcomes);
            }
        }
        let mut outages = self.outages.lock();
        for (function, watch) in &mut outages.watches {
            watch.advance(&sum.remove(function).unwrap_or_default());
        }
    }

    /// Empty if the node does not respond. The rule takes that for a lack of requests, which ends no problem for minutes.
    async fn outcomes_at(&self, node: NodeId, address: String, watches: &Watches) -> Step {
        if node == self.consensus.node() {
            return self.outages.lock().fetch(watches);
        }
        if self.consensus.silent().borrow().contains(&node) {
            return Step::new();
        }
        let peer = self.peers.peer(node, &address);
        OUTCOMES.call(&peer, watches, NODE_LIMIT).await.unwrap_or_default()
    }

    fn failing_functions(&self) -> Vec<ClusterProblem> {
        if !self.consensus.is_leader() {
            return Vec::new();
        }
        let state = self.consensus.cluster_state();
        let outages = self.outages.lock();
        let mut failing: Vec<_> = outages
            .watches
            .iter()
            .filter_map(|(function, watch)| Some((function, watch.outage()?)))
            .collect();
        failing.sort_by_key(|(_, outage)| Reverse(outage.steps));
        let problems = failing.into_iter().filter_map(|(function, outage)| {
            let name = &function.0;
            let what = match outage.total.requests() {
                0 => "its requests failed before the cluster restarted, and none has come since".to_owned(),
                all => {
                    let minutes = (outage.steps * STEP_S).div_ceil(60);
                    format!("{} of {all} requests failed in the last {minutes} min", outage.total.failures())
                }
            };
            let message = format!(
                "function `{name}`: {what}. See `muster requests {name} --failed` and `muster logs {name}`"
            );
            let owner = &find(&state, function)?.owner;
            Some(ClusterProblem::warning(REQUESTS_FAILING, None, message).of_function(name, owner))
        });
        problems.collect()
    }
}

impl Outages {
    pub(crate) fn count(&mut self, function: CountedFunction, outcomes: &Outcomes) {
        self.running.entry(function).or_default().merge(outcomes);
    }

    fn finish_step(&mut self, is_leader: bool) {
        self.finished = take(&mut self.running);
        self.copy_age = if is_leader { 0 } else { self.copy_age + 1 };
        if self.copy_age > COPY_STEPS {
            self.watches.clear();
        }
    }

    /// What the leader may not know: new suspects, and the outages in the copy, which it lacks if it has just restarted.
    fn report(&self) -> Watches {
        let mut report = Watches::new();
        for (function, outcomes) in &self.finished {
            if !self.watches.contains_key(function) && Watch::is_needed_for(outcomes) {
                report.insert(function.clone(), Watch::default());
            }
        }
        let outages = self.watches.iter().filter(|(_, watch)| watch.outage().is_some());
        report.extend(outages.map(|(function, watch)| (function.clone(), watch.clone())));
        report
    }

    fn adopt(&mut self, report: Watches) {
        for (function, watch) in report {
            self.watches.entry(function).or_insert(watch);
        }
    }

    fn fetch(&mut self, watches: &Watches) -> Step {
        watches.keys().filter_map(|function| self.finished.remove_entry(function)).collect()
    }
}

pub(crate) fn register(recorder: &Arc<Recorder>, router: &mut Router) {
    router.add(&REPORT, recorder, receive_report);
    router.add(&OUTCOMES, recorder, send_outcomes);
}

async fn receive_report(recorder: Arc<Recorder>, _: NodeId, report: Watches) -> Result<(), Refusal> {
    if recorder.consensus.is_leader() {
        recorder.outages.lock().adopt(report);
    }
    Ok(())
}

async fn send_outcomes(recorder: Arc<Recorder>, _: NodeId, watches: Watches) -> Result<Step, Refusal> {
    let mut outages = recorder.outages.lock();
    let step = outages.fetch(&watches);
    // The question may come from a leader that this node has replaced.
    if !recorder.consensus.is_leader() {
        outages.watches = watches;
        outages.copy_age = 0;
    }
    Ok(step)
}

/// `None` if the function was deleted, even if another one has its name now.
fn find<'a>(state: &'a ClusterState, (name, created_at): &CountedFunction) -> Option<&'a Arc<Function>> {
    state.functions.get(name.as_str()).filter(|function| function.created_at == *created_at)
}
