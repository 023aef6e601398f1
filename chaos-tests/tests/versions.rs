//! Deployments, rollbacks and aliases while clients call all the time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::{join, try_join_all};
use futures_util::{StreamExt, stream};
use muster_api::{FunctionSpec, PutAlias};
use muster_chaos::cluster::NodeHttpResponse;
use muster_chaos::load::Load;
use muster_chaos::{Access, SharedCluster, functions};
use muster_testing::wait::until;

/// A spec that differs from those with another number.
fn spec(number: u64) -> FunctionSpec {
    let mut spec = functions::faulty("hello");
    spec.concurrency = 8;
    spec.scaling.max = 2;
    spec.env.insert("NUMBER".into(), number.to_string());
    spec
}

fn alias(weights: &[(u64, u32)]) -> PutAlias {
    let weights = weights.iter().map(|(version, weight)| (version.to_string(), *weight)).collect();
    PutAlias { weights, sticky: false, rollback_above: None }
}

/// Waits until a call through each node gets an answer of this version.
async fn answers(cluster: &Access, called: &str, version: u64) {
    for node in cluster.numbers() {
        let answered = || async {
            let answer = cluster.invoke(node, cluster.root_key(), called, "").await?;
            ensure!(answer.version == Some(version), "{called} at node {node} answers {answer:?}");
            Ok(())
        };
        until("the version answers", answered).await.unwrap();
    }
}

#[test]
async fn no_request_fails_while_versions_change() {
    let cluster = SharedCluster::join().await.unwrap();
    let [shop, live] = cluster.names(["shop", "shop:live"]);
    let client = cluster.client();
    client.put_function(shop, &spec(1)).await.unwrap();
    client.put_alias(shop, "live", &alias(&[(1, 1)])).await.unwrap();
    answers(&cluster, shop, 1).await;
    answers(&cluster, live, 1).await;

    let entries: Vec<_> = cluster.numbers().iter().map(|n| cluster.entry(*n, cluster.root_key())).collect();
    let load = Load::start(6, Duration::from_millis(2), move |worker, turn| {
        let entry = entries[(worker + turn) % entries.len()].clone();
        let called = if worker % 2 == 0 { shop } else { live };
        async move { (called, entry.invoke(called, "").await) }
    });
    load.advance(1).await;
    // Each round deploys a version, moves the calls of the alias to it step by step, and rolls back to the first spec.
    for (old, new) in [(1, 2), (3, 4)] {
        client.put_function(shop, &spec(new)).await.unwrap();
        answers(&cluster, shop, new).await;
        for (old_weight, new_weight) in [(90, 10), (50, 50), (0, 100)] {
            client.put_alias(shop, "live", &alias(&[(old, old_weight), (new, new_weight)])).await.unwrap();
            answers(&cluster, live, new).await;
        }
        load.advance(1).await;
        let restored = client.roll_back(shop, None).await.unwrap();
        assert_eq!((restored.version, &restored.spec), (new + 1, &spec(1)));
        answers(&cluster, shop, new + 1).await;
        client.put_alias(shop, "live", &alias(&[(new + 1, 1)])).await.unwrap();
        answers(&cluster, live, new + 1).await;
        load.advance(1).await;
    }
    let outcomes = load.stop().await;
    let mut versions: BTreeMap<(&str, Option<u64>), u32> = BTreeMap::new();
    for outcome in &outcomes {
        let (called, answer) = &outcome.value;
        let answer = answer.as_ref().unwrap_or_else(|error| panic!("{called}: {error:?}"));
        assert_eq!(answer.status, 200, "{called} after {:?}: {answer:?}", outcome.ended - outcome.began);
        *versions.entry((called, answer.version)).or_default() += 1;
    }
    assert_eq!(versions.len(), 10, "both names were answered by five versions: {versions:?}");
}

#[test]
async fn each_of_several_changes_at_once_gets_its_own_version() {
    let cluster = SharedCluster::join().await.unwrap();
    let [shop] = cluster.names(["shop"]);
    let client = cluster.client();
    let mut versions = BTreeSet::new();
    for round in [0, 10, 20] {
        let (_, alone) = client.put_function(shop, &spec(round)).await.unwrap();
        assert!(versions.insert(alone.version));
        let (_, next) = client.put_function(shop, &spec(round + 9)).await.unwrap();
        assert!(versions.insert(next.version));
        let specs = [1, 2, 3].map(|number| spec(round + number));
        let puts = try_join_all(specs.iter().map(|spec| client.put_function(shop, spec)));
        let (rolled_back, deployed) = join(client.roll_back(shop, Some(alone.version)), puts).await;
        let rolled_back = rolled_back.unwrap();
        assert_eq!(rolled_back.spec.env, alone.spec.env);
        assert!(versions.insert(rolled_back.version));
        for (sent, (_, function)) in specs.iter().zip(deployed.unwrap()) {
            assert_eq!(function.spec.env, sent.env);
            assert!(versions.insert(function.version), "version {} was returned twice", function.version);
        }
    }
}

#[test]
async fn a_thousand_calls_are_shared_by_weight() {
    let cluster = SharedCluster::join().await.unwrap();
    let [shop, live] = cluster.names(["shop", "shop:live"]);
    let client = cluster.client();
    for number in [1, 2] {
        client.put_function(shop, &spec(number)).await.unwrap();
    }
    client.put_alias(shop, "live", &alias(&[(1, 90), (2, 10)])).await.unwrap();
    cluster.await_applied().await.unwrap();
    // All calls through one node are shared exactly. Each further node may add a rounding error.
    for (nodes, tolerance) in [(1, 0), (3, 3)] {
        let calls = (0..1000).map(|turn| cluster.invoke(turn % nodes + 1, cluster.root_key(), live, ""));
        let answers: Vec<Result<NodeHttpResponse, _>> =
            stream::iter(calls).buffer_unordered(8).collect().await;
        let canary = answers.iter().filter(|answer| answer.as_ref().unwrap().version == Some(2)).count();
        assert!(canary.abs_diff(100) <= tolerance, "{canary} of 1000 calls through {nodes} nodes");
    }
}

#[test]
async fn a_failing_canary_is_rolled_back() {
    let cluster = SharedCluster::join().await.unwrap();
    let [shop, live] = cluster.names(["shop", "shop:live"]);
    let client = cluster.client();
    client.put_function(shop, &spec(1)).await.unwrap();
    let mut broken = functions::faulty("nonsense");
    broken.concurrency = 8;
    client.put_function(shop, &broken).await.unwrap();
    let watched = PutAlias { rollback_above: Some(0.01), ..alias(&[(1, 80), (2, 20)]) };
    client.put_alias(shop, "live", &watched).await.unwrap();
    let entry = cluster.entry(2, cluster.root_key());
    let load = Load::start(4, Duration::from_millis(5), move |_, _| {
        let entry = entry.clone();
        async move { entry.invoke(live, "").await.map(|answer| answer.status) }
    });
    let taken_back = || async {
        let decisions = client.decisions(Some(shop)).await?;
        let found = decisions.into_iter().find(|decision| decision.action == "take_back");
        found.context("there is no such decision")
    };
    let decision = until("version 2 is taken back", taken_back).await.unwrap();
    load.stop().await;
    assert_eq!(decision.version, Some(2));
    assert!(decision.reason.contains("calls of version 2 failed"), "{}", decision.reason);
    assert_eq!(client.alias(shop, "live").await.unwrap().weights, BTreeMap::from([("1".to_owned(), 100)]));
    cluster.await_applied().await.unwrap();
    for n in cluster.numbers() {
        let answer = cluster.invoke(n, cluster.root_key(), live, "").await.unwrap();
        assert_eq!((answer.status, answer.version), (200, Some(1)));
    }
}
