//! Idle instances are paused, and resumed before they get a request.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use muster_api::InvocationState;
use muster_core::ids::InstanceId;
use muster_core::units::Millis;
use muster_gateway::{BoxFuture, InstancePauser};

use crate::cluster::*;
use crate::function::Function;

const AFTER: Duration = Duration::from_millis(20);

/// Records which instances are paused.
#[derive(Default)]
pub(crate) struct TestPauser {
    paused: Mutex<BTreeSet<InstanceId>>,
    pauses: AtomicU64,
    /// Pauses instances, but returns an error.
    pause_fails: AtomicBool,
    /// Does not resume instances.
    resume_fails: AtomicBool,
    /// Has no room to wake a sleeper.
    is_full: AtomicBool,
}

impl InstancePauser for TestPauser {
    fn pause(&self, instance: InstanceId) -> BoxFuture<'_, Result<(), String>> {
        self.paused.lock().unwrap().insert(instance);
        self.pauses.fetch_add(1, SeqCst);
        let answer = if self.pause_fails.load(SeqCst) { Err("no answer".to_owned()) } else { Ok(()) };
        async move { answer }.boxed()
    }

    fn resume(&self, instance: InstanceId) -> BoxFuture<'_, Result<(), String>> {
        async move {
            if self.resume_fails.load(SeqCst) {
                return Err("it cannot be resumed".to_owned());
            }
            // So that other requests arrive before it is resumed.
            tokio::task::yield_now().await;
            self.paused.lock().unwrap().remove(&instance);
            Ok(())
        }
        .boxed()
    }

    fn may_wake(&self, _instance: InstanceId) -> bool {
        !self.is_full.load(SeqCst)
    }

    fn begin_wake(&self, instance: InstanceId) -> bool {
        self.may_wake(instance)
    }
}

impl TestPauser {
    /// One for the node with this index.
    fn at(cluster: &Cluster, index: usize) -> Arc<TestPauser> {
        let pauser = Arc::new(TestPauser::default());
        let gateway = Arc::clone(&cluster.nodes[index].gateway);
        let same = Arc::clone(&pauser);
        gateway.instances().set_pauser(same);
        tokio::spawn(async move { gateway.instances().pause_idle(AFTER).await });
        pauser
    }

    pub(crate) fn has_paused(&self, id: InstanceId) -> bool {
        self.paused.lock().unwrap().contains(&id)
    }
}

#[tokio::test]
async fn the_next_request_on_any_node_resumes_an_instance() {
    let cluster = Cluster::start(2).await;
    cluster.deploy("alpha", |spec| spec.concurrency = 4);
    let alpha = Function::start().await;
    let id = cluster.run(0, "alpha", alpha.addr);
    let pauser = TestPauser::at(&cluster, 0);
    for round in 0..20 {
        holds(|| pauser.has_paused(id)).await;
        // Also after an error, the instance may be paused.
        pauser.pause_fails.store(round % 2 == 0, SeqCst);
        let urls = [0, 1, 0, 1].map(|index| cluster.url(index, "alpha"));
        let answers = futures_util::future::join_all(urls.iter().map(|url| post(url, ""))).await;
        for (head, body) in answers {
            assert_eq!(head.status, 200, "{body:?}");
            assert_eq!(head.get("muster-cold-start"), "false");
        }
    }
    assert!(pauser.pauses.load(SeqCst) >= 20);
    let (rows, usage) = cluster.usage();
    assert_eq!((rows, usage.failures), (80, 0));
}

#[tokio::test]
async fn an_instance_with_a_request_is_not_paused() {
    let cluster = Cluster::start(1).await;
    cluster.deploy("alpha", |_| {});
    let alpha = Function::start().await;
    let id = cluster.run(0, "alpha", alpha.addr);
    let pauser = TestPauser::at(&cluster, 0);
    holds(|| pauser.has_paused(id)).await;
    let url = cluster.url(0, "alpha/hold");
    let holding = tokio::spawn(async move { post(&url, "").await });
    holds(|| alpha.seen().len() == 1).await;
    let pauses = pauser.pauses.load(SeqCst);
    // Another instance is paused meanwhile, so there was time to pause this one.
    cluster.deploy("beta", |_| {});
    let beta = Function::start().await;
    let other = cluster.run(0, "beta", beta.addr);
    holds(|| pauser.has_paused(other)).await;
    assert_eq!((pauser.has_paused(id), pauser.pauses.load(SeqCst)), (false, pauses + 1));
    alpha.gate.add_permits(1);
    assert_eq!(done(holding).await.unwrap().0.status, 200);
    holds(|| pauser.has_paused(id)).await;
}

#[tokio::test]
async fn an_instance_that_cannot_be_resumed_is_skipped_and_not_billed() {
    let cluster = Cluster::start(2).await;
    cluster.deploy("alpha", |spec| spec.timeout = Millis(600));
    let broken = Function::start().await;
    let good = Function::start().await;
    let id = cluster.run(0, "alpha", broken.addr);
    let pauser = TestPauser::at(&cluster, 0);
    holds(|| pauser.has_paused(id)).await;
    pauser.resume_fails.store(true, SeqCst);
    let (head, problem) = problem(call(request(&cluster.url(0, "alpha"), "")).await).await;
    // Resuming is tried again until the deadline.
    assert_eq!((head.status, problem.invocation_state), (504, Some(InvocationState::NotStarted)));
    assert_eq!(cluster.usage().0, 0);

    cluster.run(1, "alpha", good.addr);
    for _ in 0..4 {
        let (head, body) = post(&cluster.url(0, "alpha"), "").await;
        assert_eq!(head.status, 200, "{body:?}");
    }
    assert_eq!((broken.seen().len(), good.seen().len()), (0, 4));
}

#[tokio::test]
async fn an_instance_paused_before_a_node_restart_is_resumed_by_the_first_request() {
    let cluster = Cluster::start(1).await;
    cluster.deploy("alpha", |spec| spec.timeout = Millis(600));
    let alpha = Function::start().await;
    let id = cluster.place(cluster.nodes[0].id, "alpha");
    let pauser = Arc::new(TestPauser::default());
    pauser.paused.lock().unwrap().insert(id);
    cluster.adopt_paused(id, alpha.addr);
    // It gets no request while the node cannot resume it.
    let (head, problem) = problem(call(request(&cluster.url(0, "alpha"), "")).await).await;
    assert_eq!((head.status, problem.invocation_state), (504, Some(InvocationState::NotStarted)));
    // The node resumes instances, even if its configuration does not pause them.
    cluster.nodes[0].gateway.instances().set_pauser(Arc::clone(&pauser) as Arc<dyn InstancePauser>);
    let (head, body) = post(&cluster.url(0, "alpha"), "").await;
    assert_eq!(head.status, 200, "{body:?}");
    assert!(!pauser.has_paused(id) && alpha.seen().len() == 1);
}

/// Lets the first node's instances sleep, but does not pause them when they are idle.
pub(crate) fn sleep_only(cluster: &Cluster) -> Arc<TestPauser> {
    let pauser = Arc::new(TestPauser::default());
    cluster.nodes[0].gateway.instances().set_pauser(Arc::clone(&pauser) as Arc<dyn InstancePauser>);
    pauser
}

pub(crate) async fn put_to_sleep(cluster: &Cluster, id: InstanceId, if_completed: Option<u64>) -> bool {
    let instances = cluster.nodes[0].gateway.instances();
    instances.prepare_sleep(id);
    instances.put_to_sleep(id, if_completed).await
}

#[tokio::test]
async fn a_sleeper_is_woken_only_when_no_other_instance_is_free() {
    let cluster = Cluster::start(2).await;
    cluster.deploy("alpha", |_| {});
    let first = Function::start().await;
    let second = Function::start().await;
    let sleeper = cluster.run(0, "alpha", first.addr);
    let _awake = cluster.run(0, "alpha", second.addr);
    let pauser = sleep_only(&cluster);
    assert!(!put_to_sleep(&cluster, sleeper, Some(1)).await, "the leader knew of another number of requests");
    assert!(put_to_sleep(&cluster, sleeper, Some(0)).await && pauser.has_paused(sleeper));
    assert_eq!(cluster.nodes[0].gateway.instances().loads().len(), 1);
    let url = cluster.url(0, "alpha/hold");
    let holding = tokio::spawn(async move { post(&url, "").await });
    holds(|| second.seen().len() == 1).await;
    assert!(pauser.has_paused(sleeper));
    let (head, body) = post(&cluster.url(1, "alpha"), "").await;
    assert_eq!(head.status, 200, "{body:?}");
    assert_eq!((head.get("muster-wake"), head.get("muster-cold-start")), ("true", "false"));
    second.gate.add_permits(1);
    assert_eq!(done(holding).await.unwrap().0.status, 200);
}

#[tokio::test]
async fn a_request_stays_queued_until_a_sleeper_has_room() {
    let cluster = Cluster::start(1).await;
    cluster.deploy("alpha", |_| {});
    let alpha = Function::start().await;
    let id = cluster.run(0, "alpha", alpha.addr);
    let pauser = sleep_only(&cluster);
    assert!(put_to_sleep(&cluster, id, None).await);
    pauser.is_full.store(true, SeqCst);
    let gateway = &cluster.nodes[0].gateway;
    let url = cluster.url(0, "alpha");
    let waiting = tokio::spawn(async move { post(&url, "").await });
    holds(|| !gateway.queues().is_empty()).await;
    assert!(!gateway.instances().wake(id).await && pauser.has_paused(id));
    pauser.is_full.store(false, SeqCst);
    gateway.instances().offer(id);
    let (head, _) = done(waiting).await.unwrap();
    assert_eq!((head.status, head.get("muster-wake")), (200, "true"));
}

#[tokio::test]
async fn a_busy_instance_falls_asleep_after_its_requests() {
    let cluster = Cluster::start(1).await;
    cluster.deploy("alpha", |_| {});
    let alpha = Function::start().await;
    let id = cluster.run(0, "alpha", alpha.addr);
    let pauser = sleep_only(&cluster);
    let url = cluster.url(0, "alpha/hold");
    let holding = tokio::spawn(async move { post(&url, "").await });
    holds(|| alpha.seen().len() == 1).await;
    let mut falling = Box::pin(put_to_sleep(&cluster, id, None));
    assert!((&mut falling).now_or_never().is_none() && !pauser.has_paused(id));
    alpha.gate.add_permits(1);
    assert!(done(falling).await && pauser.has_paused(id));
    assert_eq!(done(holding).await.unwrap().0.status, 200);
}
