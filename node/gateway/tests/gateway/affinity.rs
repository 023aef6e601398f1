//! Sessions stay on one instance, through every node.

use std::collections::BTreeSet;

use futures_util::future::select_all;
use http::Request;
use muster_core::functions::Affinity;

use crate::cluster::*;
use crate::function::Function;

fn by_header() -> Option<Affinity> {
    Some(Affinity::Header("Mcp-Session-Id".into()))
}

fn in_session(url: &str, session: &str) -> Request<ClientBody> {
    let mut request = request(url, "{}");
    request.headers_mut().insert("mcp-session-id", session.parse().unwrap());
    request.headers_mut().insert("cookie", format!("theme=dark; io={session}").parse().unwrap());
    request
}

async fn instance_of(cluster: &Cluster, entry: usize, session: &str) -> String {
    let (head, body) = read(call(in_session(&cluster.url(entry, "alpha"), session)).await).await;
    assert_eq!(head.status, 200, "{body:?}");
    head.get("muster-instance").to_owned()
}

#[tokio::test]
async fn a_session_stays_on_the_instance_that_began_it() {
    for affinity in [by_header(), Some(Affinity::Cookie("io".into()))] {
        let cluster = Cluster::start(3).await;
        let alpha = Function::start().await;
        cluster.deploy("alpha", |spec| spec.traffic.affinity = affinity);
        for host in [0, 0, 1, 1] {
            cluster.run(host, "alpha", alpha.addr);
        }
        for first in 0..9 {
            let (head, _) = post(&cluster.url(first % 3, "alpha/session"), "").await;
            for entry in [0, 1, 2, 0, 1, 2] {
                assert_eq!(
                    instance_of(&cluster, entry, head.get("mcp-session-id")).await,
                    head.get("muster-instance")
                );
            }
        }
    }
}

#[tokio::test]
async fn a_session_survives_scaling_and_moves_when_its_instance_drains() {
    let cluster = Cluster::start(3).await;
    let alpha = Function::start().await;
    cluster.deploy("alpha", |spec| spec.traffic.affinity = by_header());
    let cold = spawn(in_session(&cluster.url(1, "alpha"), "0"));
    // The host learns how long the request has waited, so it knows its arrival only with the accuracy of a message's delay.
    holds(|| cluster.nodes[1].gateway.queues().iter().any(|queue| queue.oldest_ms >= 1_000)).await;
    let first = cluster.run(0, "alpha", alpha.addr);
    assert_eq!(read(cold.await.unwrap()).await.0.get("muster-cold-start"), "true");
    let sessions: Vec<String> = (0..12).map(|number| number.to_string()).collect();
    for session in &sessions {
        instance_of(&cluster, 1, session).await;
    }
    let others = [1, 2].map(|host| cluster.run(host, "alpha", alpha.addr).to_string());
    for session in &sessions {
        assert_eq!(instance_of(&cluster, 2, session).await, first.to_string());
    }
    cluster.drain(0, first);
    let mut used = BTreeSet::new();
    for session in &sessions {
        let moved_to = instance_of(&cluster, 0, session).await;
        for entry in [1, 2] {
            assert_eq!(instance_of(&cluster, entry, session).await, moved_to);
        }
        used.insert(moved_to);
    }
    assert_eq!(used, BTreeSet::from(others));
}

#[tokio::test]
async fn a_session_waits_for_its_busy_instance_in_a_bounded_queue() {
    for entry in [0, 1] {
        let cluster = Cluster::start(2).await;
        let alpha = Function::start().await;
        cluster.deploy("alpha", |spec| (spec.traffic.affinity, spec.max_waiting) = (by_header(), 1));
        let own = cluster.run(0, "alpha", alpha.addr);
        let held = spawn(in_session(&cluster.url(entry, "alpha/hold"), "a"));
        holds(|| alpha.seen().len() == 1).await;
        let other = cluster.run(0, "alpha", alpha.addr);
        let two = [(); 2].map(|()| spawn(in_session(&cluster.url(entry, "alpha"), "a")));
        let (refused, _, mut waiting) = select_all(two).await;
        assert_eq!(refused.unwrap().status(), 429);
        let (without_session, _) = post(&cluster.url(entry, "alpha"), "").await;
        assert_eq!(without_session.get("muster-instance"), other.to_string());
        alpha.gate.add_permits(1);
        for request in [held, waiting.remove(0)] {
            assert_eq!(read(request.await.unwrap()).await.0.get("muster-instance"), own.to_string());
        }
    }
}
