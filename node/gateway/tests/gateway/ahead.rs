//! Requests reach a handler on a direct connection, and short ones are sent ahead to a serial one.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use muster_api::InvocationState;
use muster_api::ahead::PATIENCE;
use muster_core::Command;
use muster_core::accounts::{self, Action, Pattern};
use muster_core::functions::Protocol;
use muster_core::ids::{AccountName, InstanceId};
use muster_testing::{resume_clock, stop_clock};

use crate::cluster::*;
use crate::function::Function;
use crate::handler::TIMEOUT_MS;

const WARM_UP: u64 = 80;

/// One instance with one slot on the first node, whose requests have been short. Stops the clock.
async fn warm(nodes: u64, protocol: Protocol) -> (Cluster, Arc<Function>, InstanceId) {
    stop_clock();
    let cluster = Cluster::start(nodes).await;
    let alpha = Function::start().await;
    cluster.deploy("alpha", |spec| (spec.protocol, spec.concurrency) = (protocol, 1));
    let instance = cluster.run(0, "alpha", alpha.addr);
    for _ in 0..WARM_UP {
        let (head, _) = post(&cluster.url(0, "alpha"), "").await;
        assert_eq!((head.status, head.get("muster-ran")), (200, ""));
    }
    holds(|| protocol != Protocol::Lines || alpha.handler.connections.load(SeqCst) == 1).await;
    alpha.forget();
    (cluster, alpha, instance)
}

/// Including those that the handler has not read.
fn sent_ahead(cluster: &Cluster) -> usize {
    let text = metrics(&cluster.nodes[0].gateway);
    text.lines()
        .find_map(|line| line.strip_prefix("muster_requests_sent_ahead_total ")?.parse().ok())
        .unwrap()
}

#[tokio::test]
async fn a_handler_gets_the_whole_request_without_its_adapter() {
    let (cluster, alpha, _) = warm(1, Protocol::Lines).await;
    let (head, body) = post(&cluster.url(0, "alpha/a?b=c"), "two\nlines").await;
    assert_eq!(
        (head.status, head.get("content-type"), head.get("muster-ran")),
        (200, "application/json", "")
    );
    let seen: serde_json::Value = serde_json::from_slice(&body).unwrap();
    assert_eq!(
        [&seen["method"], &seen["path"], &seen["query"], &seen["body"]],
        ["POST", "/a", "b=c", "two\nlines"]
    );
    assert_eq!(seen["headers"]["muster-account"], "alice");
    assert!(seen["headers"]["authorization"].is_null() && alpha.seen().is_empty());
    assert_eq!(cluster.usage().1.invocations, WARM_UP + 1);
}

#[tokio::test]
async fn any_concurrency_gets_a_direct_connection_unless_the_adapter_is_an_earlier_one() {
    for is_old in [false, true] {
        stop_clock();
        let cluster = Cluster::start(1).await;
        let alpha = Function::start().await;
        alpha.handler.is_old.store(is_old, SeqCst);
        cluster.deploy("alpha", |spec| (spec.protocol, spec.concurrency) = (Protocol::Lines, 8));
        cluster.run(0, "alpha", alpha.addr);
        for _ in 0..WARM_UP {
            assert_eq!(post(&cluster.url(0, "alpha"), "").await.0.status, 200);
        }
        let direct = alpha.handler.started.load(SeqCst);
        assert_eq!((direct == 0, alpha.handler.connections.load(SeqCst) == 0), (is_old, is_old));
        assert_eq!((direct + alpha.seen().len() as u64, cluster.usage().1.invocations), (WARM_UP, WARM_UP));
    }
}

#[tokio::test]
async fn only_a_caller_that_manages_the_function_is_shown_an_exception() {
    let cluster = Cluster::start(2).await;
    let alpha = Function::start().await;
    cluster.deploy("alpha", |spec| spec.protocol = Protocol::Lines);
    cluster.run(0, "alpha", alpha.addr);
    cluster.account("bob", &["alpha"]);
    cluster.apply(vec![Command::Accounts(accounts::Command::Grant {
        account: AccountName::new("bob").unwrap(),
        pattern: Pattern::new("*").unwrap(),
        actions: [Action::Manage].into(),
    })]);
    for entry in [0, 1] {
        for (account, shown) in [("alice", ""), ("bob", "true")] {
            let mut request = request_by(account, &cluster.url(entry, "alpha"), "");
            request.headers_mut().insert("muster-exception", "1".parse().unwrap());
            assert_eq!(read(call(request).await).await.0.get("muster-exception"), shown, "{account}");
        }
    }
}

#[tokio::test]
async fn the_adapter_responds_if_the_answer_is_no_response() {
    let invalid = r#"{"status":99}"#;
    for (answer, passed) in
        [("", ""), (invalid, invalid), ("{", "{"), ("exit", ""), ("endless", ""), ("twice", "")]
    {
        let (cluster, alpha, _) = warm(1, Protocol::Lines).await;
        assert_eq!(post(&cluster.url(0, "alpha/unusual"), answer).await.0.status, 299, "{answer}");
        assert_eq!(*alpha.handler.resumed.lock().unwrap(), [passed]);
        assert_eq!(cluster.usage().1.invocations, WARM_UP + 1);
        // It is used again once requests are short again.
        for _ in 0..WARM_UP {
            assert_eq!(post(&cluster.url(0, "alpha"), "").await.0.status, 200);
        }
        let connections = if matches!(answer, "exit" | "endless" | "twice") { 2 } else { 1 };
        holds(|| alpha.handler.connections.load(SeqCst) == connections).await;
    }
}

#[tokio::test]
async fn the_time_of_a_failed_request_is_not_billed_to_the_next_one() {
    let (cluster, alpha, _) = warm(1, Protocol::Lines).await;
    cluster.account("bob", &["alpha"]);
    let started = alpha.handler.started.load(SeqCst);
    cluster.nodes[0].meter.clear();
    let failing = spawn(request(&cluster.url(0, "alpha/unusual?hold"), ""));
    holds(|| alpha.handler.started.load(SeqCst) > started).await;
    let next = spawn(request_by("bob", &cluster.url(0, "alpha"), ""));
    holds(|| sent_ahead(&cluster) == 1).await;
    tokio::time::advance(PATIENCE / 2).await;
    alpha.gate.add_permits(1);
    for response in [failing, next] {
        read(done(response).await.unwrap()).await;
    }
    let mut billed: Vec<_> = cluster.nodes[0]
        .meter
        .rows()
        .iter()
        .map(|row| (row.account.to_string(), row.usage.busy_ms))
        .collect();
    billed.sort();
    assert_eq!(billed, [("alice".into(), 10), ("bob".into(), 1)]);
}

#[tokio::test]
async fn a_slow_request_keeps_its_slot_and_is_billed_until_its_deadline() {
    let (cluster, alpha, _) = warm(1, Protocol::Lines).await;
    let started = alpha.handler.started.load(SeqCst);
    let billed = cluster.usage().1.busy_ms;
    let slow = spawn(request(&cluster.url(0, "alpha/hold"), ""));
    holds(|| alpha.handler.started.load(SeqCst) > started).await;
    tokio::time::advance(PATIENCE * 2).await;
    // In steps, because the time of a stall is free.
    for _ in 0..20 {
        tokio::time::advance(std::time::Duration::from_millis(500)).await;
    }
    let (head, problem) = problem(done(slow).await.unwrap()).await;
    assert_eq!(
        (head.status, problem.invocation_state, cluster.in_flight()),
        (504, Some(InvocationState::Started), 1)
    );
    alpha.gate.add_permits(1);
    holds(|| cluster.in_flight() == 0).await;
    assert_eq!(cluster.usage().1.busy_ms - billed, 10_000);
}

#[tokio::test]
async fn a_request_that_was_sent_ahead_and_times_out_is_counted() {
    let (cluster, alpha, _) = warm(1, Protocol::Lines).await;
    let started = alpha.handler.started.load(SeqCst);
    let first = spawn(request(&cluster.url(0, "alpha/hold"), ""));
    holds(|| alpha.handler.started.load(SeqCst) > started).await;
    let hanging = spawn(request(&cluster.url(0, "alpha/hold"), ""));
    holds(|| sent_ahead(&cluster) == 1).await;
    alpha.gate.add_permits(1);
    read(done(first).await.unwrap()).await;
    holds(|| alpha.handler.started.load(SeqCst) > started + 1).await;
    tokio::time::advance(PATIENCE * 2).await;
    holds(|| alpha.handler.kept.load(SeqCst) == 1).await;
    tokio::time::advance(std::time::Duration::from_secs(10)).await;
    assert_eq!(problem(done(hanging).await.unwrap()).await.0.status, 504);
    tokio::time::advance(std::time::Duration::from_millis(TIMEOUT_MS - 10_000)).await;
    holds(|| cluster.in_flight() == 0).await;
    let (_, usage) = cluster.usage();
    assert_eq!((usage.invocations, usage.failures), (WARM_UP + 2, 1));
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
        holds(|| cluster.waiting(0) == 33 && sent_ahead(&cluster) == sent - 1).await;
        assert_counted(&cluster, sent - 1, 0);
        assert_eq!((cluster.in_flight(), cluster.nodes[0].gateway.queues()[0].accounts[0].1), (1, 33));
        let load = || cluster.nodes[0].gateway.instances().loads().remove(0);
        tokio::time::advance(PATIENCE / 2).await;

        alpha.gate.add_permits(held.len());
        for response in held {
            assert_eq!(read(done(response).await.unwrap()).await.0.status, 200);
        }
        let load = load();
        let (rows, usage) = cluster.usage();
        assert_eq!((alpha.peak.load(SeqCst), usage.invocations, load.busy_ms), (1, WARM_UP + 34, 10));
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
        let started = alpha.handler.started.load(SeqCst);
        let calls = [(); 4].map(|()| spawn(request(&cluster.url(entry, "alpha/hold"), "body")));
        holds(|| sent_ahead(&cluster) == 3 && alpha.handler.started.load(SeqCst) > started).await;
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
    let (cluster, _alpha, instance) = warm(1, Protocol::Lines).await;
    let calls = [(); 3].map(|()| spawn(request(&cluster.url(0, "alpha/hold"), "")));
    holds(|| sent_ahead(&cluster) == 2).await;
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
