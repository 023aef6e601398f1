//! A cluster of 1.1.0 that has lost one of its three members, and was then killed while it wrote.

use std::time::Duration;

use anyhow::ensure;
use http::Method;
use muster_testing::wait::until;
use serde_json::{Value, json};

use super::echoed;
use super::host::Host;

#[test]
async fn a_cluster_of_1_1_rises_to_the_floor_without_its_lost_member() {
    let [mut first, mut second] = Host::survivors("03d45e9-three-nodes").await;
    assert_eq!(first.golden["version"], 18);
    for host in [&first, &second] {
        // The jobs are due by then.
        host.set_clock(Duration::from_secs(2 * 3600));
    }

    first.spawn();
    until("the node is alive", || first.call("root", Method::GET, "/livez", "")).await.unwrap();
    for path in ["/readyz", "/v1/accounts?consistency=local", "/function/echo"] {
        let refusal = first.send("root", Method::GET, path, "").await.unwrap();
        assert_eq!(refusal.status(), 503, "{path}");
        assert!(refusal.text().await.unwrap().contains("start a majority of the nodes"), "{path}");
    }

    second.start().await;
    first.await_ready().await;
    for host in [&first, &second] {
        let cluster = host.get("/v1/cluster").await.unwrap();
        assert_eq!(cluster["version"], 19, "the lost member holds back only what is above the floor");
        for name in host.golden["accounts"].as_object().unwrap().keys() {
            host.get(&format!("/v1/accounts/{name}")).await.unwrap();
        }
    }
    let usage = first.get("/v1/usage?account=alice&function=echo").await.unwrap();
    let billed: u64 = usage.as_array().unwrap().iter().map(|row| row["invocations"].as_u64().unwrap()).sum();
    let acknowledged = first.golden["requests"].as_object().unwrap().len() as u64;
    // One request was in flight at each kill.
    assert!((acknowledged..=acknowledged + 2).contains(&billed), "{billed} of {acknowledged}");
    for (id, number) in first.golden["jobs"].as_object().unwrap() {
        assert_eq!(echoed(&first, &json!(id)).await, Value::String(number.to_string()));
    }

    first.call("root", Method::DELETE, "/v1/cluster/nodes/3?force=true", "").await.unwrap();
    let is_newest = || async {
        let cluster = second.get("/v1/cluster").await?;
        ensure!(cluster["version"] == cluster["nodes"][0]["versions"]["newest"], "{cluster}");
        Ok(())
    };
    until("the cluster has the newest version", is_newest).await.unwrap();
    second.call("alice", Method::GET, "/function/echo", "").await.unwrap();
}
