//! Nodes that cannot isolate instances. The harness makes those with the process engine trusted.

use anyhow::ensure;
use http::Method;
use muster_chaos::{Cluster, Settings, functions};
use muster_testing::wait::{DEADLINE, until};

const BODY: &str = r#"{"args":{"prompt":"what now?"}}"#;

async fn set_trust(cluster: &Cluster, n: u64, is_trusted: bool) {
    cluster.configure(n, &format!("engine.trusted = {is_trusted}")).unwrap();
    cluster.restart(n).await.unwrap();
}

/// Waits until just these nodes have the problem `not_isolated`.
async fn await_refusing(cluster: &Cluster, expected: &[u64]) {
    let listed = || async {
        let status: serde_json::Value = cluster.get(1, "/v1/cluster").await?;
        let problems = status["problems"].as_array().into_iter().flatten();
        let refusals = problems.filter(|problem| problem["code"] == "not_isolated");
        let nodes: Vec<u64> = refusals.filter_map(|problem| problem["node"].as_u64()).collect();
        ensure!(nodes == expected, "{status}");
        Ok(())
    };
    until("the status names the nodes", listed).await.unwrap();
}

#[test]
async fn a_node_that_cannot_isolate_votes_and_forwards_but_takes_no_instance() {
    let cluster = Cluster::start(Settings::shipped().patient().nodes(3)).await.unwrap();
    for n in [1, 2] {
        set_trust(&cluster, n, false).await;
    }
    await_refusing(&cluster, &[1, 2]).await;
    cluster.await_log_line(1, &["takes no instances", "isolates nothing", "engine.trusted"]).await.unwrap();
    let mut spec = functions::example("alpha");
    spec.scaling.min = 3;
    cluster.client().put_function("alpha", &spec).await.unwrap();
    cluster.client().wait_ready("alpha", DEADLINE).await.unwrap();
    let response = cluster.invoke(1, cluster.root_key(), "alpha", BODY).await.unwrap();
    assert_eq!((response.status, response.node), (200, Some(3)), "{response:?}");
    let instances = cluster.instances_ever("alpha").await.unwrap();
    assert!(instances.iter().all(|instance| instance.node == 3), "{instances:?}");
    for (n, status) in [(1, 500), (3, 200)] {
        let response = cluster.request(n, Method::GET, "/readyz/engine", None).send().await.unwrap();
        assert_eq!(response.status(), status, "node {n}");
    }

    // The two others are the quorum while the last node restarts.
    set_trust(&cluster, 3, false).await;
    let is_explained = || async {
        let response = cluster.invoke(1, cluster.root_key(), "alpha", BODY).await?;
        let detail = response.problem.as_ref().map_or("", |problem| &problem.detail);
        ensure!(
            response.status == 503 && detail.contains("`engine.trusted`: the process engine"),
            "{response:?}"
        );
        Ok(())
    };
    until("the caller learns why", is_explained).await.unwrap();

    set_trust(&cluster, 2, true).await;
    await_refusing(&cluster, &[1, 3]).await;
    let response = cluster.invoke(1, cluster.root_key(), "alpha", BODY).await.unwrap();
    assert_eq!((response.status, response.node), (200, Some(2)), "{response:?}");
}
