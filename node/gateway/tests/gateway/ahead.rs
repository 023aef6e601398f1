//! Short requests are sent ahead to an adapter that reports their durations.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use muster_api::InvocationState;
use muster_core::functions::Protocol;
use muster_core::ids::InstanceId;
use muster_testing::{resume_clock, stop_clock};

use crate::cluster::*;
use crate::function::Function;

const WARM_UP: u64 = 80;

/// One instance with one slot on the first node, whose requests have been short. Stops the clock.
async fn warm(nodes: u64, protocol: Protocol) -> (Cluster, Arc<Function>, InstanceId) {
    stop_clock();
    let (cluster, alpha) = (Cluster::start(nodes).await, Function::start().await);
    cluster.deploy("alpha", |spec| (spec.protocol, spec.concurrency) = (protocol, 1));
    let instance = cluster.run(0, "alpha", alpha.addr);
    for _ in 0..WARM_UP {
        let (head, _) = post(&cluster.url(0, "alpha"), "").await;
        assert_eq!((head.status, head.get("muster-ran")), (200, ""));
    }
    alpha.forget();
    (cluster, alpha, instance)
}

fn assert_counted(cluster: &Cluster, sent_ahead: usize, returned: usize) {
    let text = metrics(&cluster.nodes[0].gateway);
    for (name, count) in [("sent_ahead", sent_ahead), ("returned", returned)] {
        let line = format!("muster_requests_{name}_total {count}\n");
        assert!(text.contains(&line), "{line} in\n{text}");
    }
}

#[tokio::test]
async fn a_bounded_number_is_sent_ahead_and_counts_as_waiting() {
    for (protocol, sent) in [(Protocol::Lines, 32), (Protocol::Http1, 1)] {
        let (cluster, alpha, _) = warm(1, protocol).await;
        let held = [(); 34].map(|()| spawn(request(&cluster.url(0, "alpha/hold"), "")));
        holds(|| cluster.waiting(0) == 33 && alpha.seen().len() == sent).await;
        assert_counted(&cluster, sent - 1, 0);
        assert_eq!((cluster.in_flight(), cluster.nodes[0].gateway.queues()[0].accounts[0].1), (1, 33));
        let load = || cluster.nodes[0].gateway.instances().loads().remove(0);
        let before = load().busy_ms;
        resume_clock();
        holds(|| load().busy_ms > before + 200).await;
        stop_clock();

        alpha.gate.add_permits(held.len());
        for response in held {
            assert_eq!(read(done(response).await.unwrap()).await.0.status, 200);
        }
        let (load, (rows, usage)) = (load(), cluster.usage());
        assert_eq!((alpha.peak.load(SeqCst), usage.invocations), (sent, WARM_UP + 34));
        // Each row is rounded up.
        assert!(
            load.busy_ms <= load.ready_ms && usage.busy_ms <= load.busy_ms + rows as u64,
            "{load:?} {usage:?}"
        );
    }
}

#[tokio::test]
async fn returned_requests_go_elsewhere_and_are_billed_once() {
    for entry in [0, 1] {
        let (cluster, alpha, _) = warm(2, Protocol::Lines).await;
        let calls = [(); 4].map(|()| spawn(request(&cluster.url(entry, "alpha/hold?alone"), "body")));
        holds(|| alpha.seen().len() == 4).await;
        resume_clock();
        holds(|| cluster.waiting(entry) == 3).await;
        let other = Function::start().await;
        other.gate.add_permits(3);
        cluster.run(1, "alpha", other.addr);
        holds(|| calls.iter().filter(|call| call.is_finished()).count() == 3).await;
        assert!(other.seen().iter().all(|request| request.body == "body"));
        assert_counted(&cluster, 3, 3);
        assert!(!cluster.nodes[0].gateway.instances().loads()[0].signals.health.is_avoided);
        alpha.gate.add_permits(1);
        for response in calls {
            assert_eq!(read(done(response).await.unwrap()).await.0.status, 200);
        }
        let (rows, usage) = cluster.usage();
        assert_eq!((rows as u64, usage.invocations, usage.errors), (WARM_UP + 4, WARM_UP + 4, 0));
    }
}

#[tokio::test]
async fn requests_behind_another_are_unknown_and_not_counted_if_the_instance_dies() {
    let (cluster, alpha, instance) = warm(1, Protocol::Lines).await;
    let calls = [(); 3].map(|()| spawn(request(&cluster.url(0, "alpha/hold"), "")));
    holds(|| alpha.seen().len() == 3).await;
    cluster.nodes[0].gateway.instances().remove(instance);
    let mut states = Vec::new();
    for response in calls {
        states.extend(problem(done(response).await.unwrap()).await.1.invocation_state);
    }
    let count = |state| states.iter().filter(|found| **found == state).count();
    assert_eq!((count(InvocationState::Started), count(InvocationState::Unknown)), (1, 2));
    assert_eq!(cluster.usage().1.invocations, WARM_UP + 1);
}

#[tokio::test]
async fn a_body_that_cannot_be_sent_again_has_the_instance_alone() {
    for entry in [0, 1] {
        let (cluster, alpha, _) = warm(2, Protocol::Lines).await;
        // A host refuses a slot for such a body only at the next tick of its timer.
        resume_clock();
        let body =
            "x".repeat(usize::try_from(muster_gateway::Config::default().replay_max_bytes).unwrap() + 1);
        let calls = [(); 3].map(|()| spawn(request(&cluster.url(entry, "alpha/hold"), body.clone())));
        holds(|| cluster.waiting(0) + cluster.waiting(1) == 2 && !alpha.seen().is_empty()).await;
        alpha.gate.add_permits(3);
        for response in calls {
            assert_eq!(read(done(response).await.unwrap()).await.0.status, 200);
        }
        assert_eq!(alpha.peak.load(SeqCst), 1);
    }
}
