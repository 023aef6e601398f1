//! A drain cuts no request short.

use muster_simulation::scenario::{assert_within, request, scenario};
use serde_json::json;

#[test]
fn a_rollout_loses_no_request() {
    scenario(3, |cluster| {
        let spec = json!({ "concurrency": 2, "scaling": { "min": 2, "max": 2 } });
        cluster.deploy("f", spec.clone());
        let load = cluster.load(&[1, 2, 3], 1, request("f?work_ms=50"));
        cluster.pass(200);
        cluster.deploy("f", spec);
        cluster.until("the old instances have stopped", |cluster| cluster.live("f") == 2);
        let responses = cluster.stop_served(load);
        assert_eq!(cluster.executions().len(), responses.len());
        assert_eq!(responses[0].version, Some(1));
        assert!(cluster.burst(&[1, 2, 3], request("f")).iter().all(|response| response.version == Some(2)));
    });
}

#[test]
fn a_drained_node_finishes_its_requests_and_gets_no_new_ones() {
    scenario(3, |cluster| {
        cluster.deploy("f", json!({ "concurrency": 8, "scaling": { "min": 1 } }));
        let host = cluster.ready("f")[0];
        let long = cluster.send(cluster.others(host)[0], request("f?work_ms=3000"));
        let load = cluster.load(&[1, 2, 3], 100, request("f?work_ms=50"));
        cluster.pass(100);
        cluster.put(&format!("/v1/nodes/{host}/drain"), json!(null));
        let moved_ms = cluster.now_ms() + 1_000;
        let long = cluster.wait(long);
        assert_eq!((long.status, long.host), (200, Some(host)));
        assert_within(
            cluster.until("the host is empty", |cluster| cluster.host(host).containers.alive().is_empty()),
            0..=500,
        );
        assert!(
            cluster
                .stop_served(load)
                .iter()
                .all(|response| response.sent_ms < moved_ms || response.host != Some(host))
        );
    });
}

/// Both requests run for longer than the 60 s of `agent.drain_grace_ms`.
#[test]
fn a_drain_waits_until_the_deadlines_of_its_requests() {
    scenario(1, |cluster| {
        let spec = json!({ "concurrency": 2, "timeout_ms": 68_000, "scaling": { "min": 1, "max": 1 } });
        cluster.deploy("f", spec.clone());
        let sent = ["f?work_ms=65000", "f?work_ms=600000"].map(|target| cluster.send(1, request(target)));
        cluster.deploy("f", spec);
        let [slow, stuck] = sent.map(|pending| cluster.wait(pending));
        assert_eq!((slow.status, stuck.status), (200, 504));
        assert_within(stuck.took_ms(), 68_000..=68_002);
        assert_within(
            cluster.until("the old instance has stopped", |cluster| cluster.live("f") == 1),
            0..=1_500,
        );
    });
}
