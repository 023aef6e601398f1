//! A node proves what it offers, in its own process and so with the rights of its unit. [`host`] tries each [`Offer`], and a
//! [`Trial`] is one result.
//!
//! The first round runs beside the registration, so it delays nothing. Further rounds follow a failure, a failed launch, a
//! question of `doctor`, and an hour without any of these. A failure that lasts is a problem, and makes the node the last resort
//! for the instances that need the offer.

mod host;
mod trial;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use muster_api::ClusterProblem;
use muster_controller::health::Health;
use muster_core::health::Offer;
use muster_core::ids::{ClusterId, NodeId};
use muster_engine::{EngineError, Finding};
use muster_net::tasks::{Retry, Tasks};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

pub use self::host::{Host, try_image};
pub use self::trial::{Trial, Verdict};
use crate::engines::{EngineConnector, Engines, UNRESPONSIVE_RETRY, is_unresponsive};

/// The code of the problem of a node that has left out an engine.
pub const NOT_ISOLATED: &str = "not_isolated";
/// The pauses after a round that has not proven everything.
const RETRY: Retry = Retry::doubling(Duration::from_secs(1), Duration::from_secs(30));
/// The pauses after a failed start of the engines. They are shorter, because the node runs no instances meanwhile.
const START_RETRY: Retry = Retry::doubling(Duration::from_secs(1), Duration::from_secs(10));
/// A failure that is older is a problem.
const TOLERATED: Duration = Duration::from_secs(2);
/// Launches that keep failing cause at most one round in this time.
const DOUBT_PAUSE: Duration = Duration::from_secs(10);
const AGAIN_AFTER: Duration = Duration::from_secs(3600);
/// How long a stopping node waits for a round, which removes its sandbox or container.
const STOP_LIMIT: Duration = Duration::from_secs(5);
/// How long [`Proof::renew`] waits for a round.
pub const RENEW_LIMIT: Duration = Duration::from_secs(8);

/// Clones share the same state.
#[derive(Clone, Debug)]
pub struct Proof(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    node: NodeId,
    health: Health,
    latest: watch::Sender<Round>,
    failing_since: Mutex<BTreeMap<Offer, Instant>>,
    has_start_failed: AtomicBool,
    asked: Notify,
    doubted: Notify,
}

#[derive(Debug)]
struct Round {
    /// `None` until the engines have started.
    began: Option<Instant>,
    trials: Vec<Trial>,
}

impl Proof {
    pub fn new(node: NodeId, health: Health) -> Proof {
        let text = "the node has not started its engine yet: it waits for its cluster";
        let trials = vec![Trial::new(Offer::Engine, Verdict::Postponed, text)];
        Proof(Arc::new(Inner {
            node,
            health,
            latest: watch::Sender::new(Round { began: None, trials }),
            failing_since: Mutex::default(),
            has_start_failed: AtomicBool::new(false),
            asked: Notify::new(),
            doubted: Notify::new(),
        }))
    }

    /// Repeats the start of the engines until it succeeds. The node votes and forwards invocations meanwhile.
    pub async fn start_engines(&self, connector: &dyn EngineConnector, cluster: ClusterId) -> Engines {
        let mut retry = START_RETRY;
        loop {
            let error = match connector.connect(cluster).await {
                Ok(engines) => {
                    self.0.has_start_failed.store(false, Ordering::Relaxed);
                    if let Some(why) = connector.refusal() {
                        self.report_refusal(&why, &engines);
                    }
                    return engines;
                }
                Err(error) => error,
            };
            let trial = Trial::of_engine(error.downcast_ref::<EngineError>(), format!("{error:#}"));
            self.record(Round { began: None, trials: vec![trial] });
            let is_waiting = is_unresponsive(&error);
            self.0.has_start_failed.store(!is_waiting, Ordering::Relaxed);
            sleep(if is_waiting { UNRESPONSIVE_RETRY.jittered() } else { retry.fail() }).await;
        }
    }

    /// The problem lasts until the node restarts.
    fn report_refusal(&self, why: &Finding, engines: &Engines) {
        let node = self.0.node;
        let harm = if engines.is_empty() { "takes no instances" } else { "takes only containers" };
        let message = format!("node {node} {harm}: {why}. Then restart the node");
        tracing::error!(problem = NOT_ISOLATED, "{message}");
        self.0.health.raise(ClusterProblem::warning(NOT_ISOLATED, Some(node.0), message));
    }

    /// Whether the last start of the engines has failed, and not just found Docker away.
    pub fn has_start_failed(&self) -> bool {
        self.0.has_start_failed.load(Ordering::Relaxed)
    }

    /// Begins the rounds, once the engines have started.
    pub fn spawn(&self, host: Host, tasks: &Tasks) {
        self.0.latest.send_replace(Round { began: Some(Instant::now()), trials: Vec::new() });
        tasks.spawn_graceful("proof", self.clone().keep(host, tasks.stop_token()));
    }

    /// Asks for a round, because something has failed that the host may have caused.
    pub(crate) fn doubt(&self) {
        self.0.doubted.notify_one();
    }

    /// The results of a new round. If that takes too long, it says so, and returns only the earlier failures.
    pub async fn renew(&self) -> Vec<Trial> {
        let asked_at = Instant::now();
        let mut latest = self.0.latest.subscribe();
        self.0.asked.notify_one();
        let is_current = |round: &Round| round.began.is_none_or(|began| began >= asked_at);
        let is_renewed = timeout(RENEW_LIMIT, latest.wait_for(is_current)).await.is_ok();
        let mut trials = latest.borrow().trials.clone();
        if !is_renewed {
            trials.retain(Trial::has_failed);
            let text = format!("the node's trials did not end within {} s", RENEW_LIMIT.as_secs());
            trials.push(Trial::new(Offer::Engine, Verdict::Postponed, text));
        }
        trials
    }

    async fn keep(self, host: Host, stop: CancellationToken) {
        let mut retry = RETRY;
        while !stop.is_cancelled() {
            let began = Some(Instant::now());
            let overdue = async {
                stop.cancelled().await;
                sleep(STOP_LIMIT).await;
            };
            let mut trials = tokio::select! {
                biased;
                trials = host.try_all() => trials,
                () = overdue => return,
            };
            // The engines of a stopping node refuse trials.
            if stop.is_cancelled() {
                return;
            }
            self.excuse_by_disk(&mut trials);
            let is_complete =
                !trials.iter().any(|trial| trial.has_failed() || trial.verdict == Verdict::Postponed);
            let failing = self.record(Round { began, trials });
            let resting = async {
                let is_published = host.publish(&failing).await;
                if is_complete && is_published {
                    retry = RETRY;
                    self.rest(None).await;
                } else {
                    self.rest(Some(retry.fail())).await;
                }
            };
            stop.run_until_cancelled(resting).await;
        }
    }

    /// Waits until the next round is due: after `pause`, or without one after a doubt.
    async fn rest(&self, pause: Option<Duration>) {
        let due = async {
            sleep(pause.unwrap_or(DOUBT_PAUSE)).await;
            if pause.is_none() {
                let _or_without_doubt = timeout(AGAIN_AFTER, self.0.doubted.notified()).await;
            }
        };
        tokio::select! {
            biased;
            () = self.0.asked.notified() => {}
            () = due => {}
        }
    }

    /// A fault of the disk is a problem of its own, and keeps work from the node already.
    fn excuse_by_disk(&self, trials: &mut [Trial]) {
        let Some(cause) = self.0.health.fault() else { return };
        for trial in trials {
            if trial.has_failed() && matches!(trial.offer, Offer::Engine | Offer::Volumes) {
                *trial = Trial::new(
                    trial.offer,
                    Verdict::Postponed,
                    format!("the node's trial waits, because {cause}"),
                );
            }
        }
    }

    /// Logs what has changed, and raises or clears the problems. Returns the offers that have one.
    fn record(&self, round: Round) -> BTreeSet<Offer> {
        let Inner { node, health, latest, failing_since, .. } = &*self.0;
        let known = latest.borrow().trials.clone();
        round.trials.iter().filter(|trial| !known.contains(trial)).for_each(Trial::log);
        let mut failing_since = failing_since.lock();
        let mut failing = BTreeSet::new();
        for offer in Offer::ALL {
            let mut trials = round.trials.iter().filter(|trial| trial.offer == offer);
            let Some(problem) = trials.find_map(|trial| trial.problem(*node)) else {
                failing_since.remove(&offer);
                health.clear(offer.code());
                continue;
            };
            if failing_since.entry(offer).or_insert_with(Instant::now).elapsed() >= TOLERATED {
                health.raise(problem);
                failing.insert(offer);
            }
        }
        latest.send_replace(round);
        failing
    }
}
