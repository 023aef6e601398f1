//! Scaling up for bursts and utilization, scaling down without losing a request, scaling to zero; rollouts and deletion.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use muster_chaos::cluster::NodeInvoker;
use muster_chaos::load::{Load, Outcome};
use muster_chaos::{Access, Cluster, Settings, SharedCluster, functions};
use muster_testing::wait::{DEADLINE, stays, until};

type Call = Result<(u16, String), String>;

/// Invokes a function through all nodes in turn, without pauses.
fn callers(cluster: &Access, workers: usize, function: &str) -> Load<Call> {
    callers_with_pause(cluster, workers, function, Duration::ZERO)
}

fn callers_with_pause(cluster: &Access, workers: usize, function: &str, pause: Duration) -> Load<Call> {
    let entries: Vec<NodeInvoker> =
        cluster.numbers().into_iter().map(|n| cluster.entry(n, cluster.root_key())).collect();
    let function = function.to_owned();
    Load::start(workers, pause, move |worker, turn| {
        let entry = entries[(worker + turn) % entries.len()].clone();
        let function = function.clone();
        async move {
            let answer = entry.invoke(&function, "").await.map_err(|error| format!("{error:?}"))?;
            Ok((answer.status, String::from_utf8_lossy(&answer.body).into_owned()))
        }
    })
}

fn check_all_answered(calls: &[Outcome<Call>], at_least: usize) {
    assert!(calls.len() >= at_least, "only {} calls", calls.len());
    let failed: Vec<&Call> =
        calls.iter().map(|call| &call.value).filter(|call| !matches!(call, Ok((200, _)))).collect();
    assert!(failed.is_empty(), "{} of {} calls failed: {:?}", failed.len(), calls.len(), failed[0]);
}

async fn ready(cluster: &Cluster, function: &str) -> anyhow::Result<usize> {
    let instances = cluster.client().instances(Some(function)).await?;
    Ok(instances.iter().filter(|i| i.phase == "ready").count())
}

async fn decided(cluster: &Access, function: &str, action: &str) -> Vec<String> {
    let decisions = cluster.client().decisions(Some(function)).await.unwrap();
    decisions.into_iter().filter(|d| d.action == action).map(|d| d.reason).collect()
}

#[test]
#[ignore = "left to .ci/full: depends on measured utilization"]
async fn a_burst_launches_at_most_the_maximum_of_instances() {
    let cluster = Cluster::start(Settings::default()).await.unwrap();
    let mut spec = functions::faulty("echo");
    spec.env.insert("LOAD_MS".into(), "300".into());
    spec.concurrency = 2;
    spec.scaling.max = 4;
    cluster.client().put_function("burst", &spec).await.unwrap();
    cluster.await_applied().await.unwrap();
    let calls = (0..50).map(|call| cluster.invoke(call % 3 + 1, cluster.root_key(), "burst?work_ms=50", ""));
    let answers = futures_util::future::join_all(calls).await;
    let mut served_by = BTreeSet::new();
    for answer in answers {
        let answer = answer.unwrap();
        assert_eq!(answer.status, 200, "{answer:?}");
        served_by.insert(answer.instance.unwrap());
    }
    let launched = cluster.instances_ever("burst").await.unwrap();
    assert!((1..=4).contains(&launched.len()), "{launched:?}");
    assert!(launched.iter().all(|i| i.cause == "queued"), "{launched:?}");
    assert!(served_by.iter().all(|id| launched.iter().any(|i| i.id == *id)));
    let reasons = decided(&cluster, "burst", "launch").await;
    assert_eq!(reasons.len(), launched.len(), "each launch must have a reason: {reasons:?}");
    assert!(reasons.iter().all(|reason| reason.starts_with("requests are waiting: ")), "{reasons:?}");
}

#[test(slow)]
#[ignore = "left to .ci/full: depends on measured utilization"]
async fn instances_follow_the_utilization_without_losing_a_request() {
    let cluster = Cluster::start(Settings::default()).await.unwrap();
    let mut spec = functions::faulty("echo");
    // There are more slots than requests, so nothing is queued. Only the utilization causes launches.
    spec.concurrency = 10;
    spec.scaling.max = 4;
    spec.scaling.target_utilization = 0.13;
    spec.scaling.window_ms = 1_000;
    spec.scaling.keep_alive_ms = 4_000_u64.into();
    cluster.client().put_function("elastic", &spec).await.unwrap();
    cluster.await_applied().await.unwrap();

    // A third instance needs 2.6 of five callers in the function, which leaves room for the delays of a busy machine.
    let busy = callers(&cluster, 5, "elastic?work_ms=100");
    let scaled_up = || async {
        let ready = ready(&cluster, "elastic").await?;
        ensure!(ready >= 3, "{ready} instances");
        Ok(())
    };
    until("the utilization has launched instances", scaled_up).await.unwrap();
    let live = cluster.client().instances(Some("elastic")).await.unwrap();
    let most = cluster.instances_ever("elastic").await.unwrap();
    assert!(live.len() <= 4 && most.iter().filter(|i| i.cause == "utilization").count() >= 2, "{most:?}");
    assert!(decided(&cluster, "elastic", "launch").await.iter().any(|why| why.contains("utilization")));

    // Requests run through every node while instances are removed.
    let calm = callers(&cluster, 1, "elastic?work_ms=40");
    check_all_answered(&busy.stop().await, 20);
    let scaled_down = || async {
        let instances = cluster.client().instances(Some("elastic")).await?;
        ensure!(instances.len() == 1, "{instances:?}");
        Ok(())
    };
    until("one instance is left", scaled_down).await.unwrap();
    let reasons = decided(&cluster, "elastic", "drain").await;
    check_all_answered(&calm.stop().await, 5);
    assert!(reasons.len() >= 2 && reasons.iter().all(|why| why.contains("utilization")), "{reasons:?}");

    let scaled_to_zero = || async {
        let instances = cluster.client().instances(Some("elastic")).await?;
        ensure!(instances.is_empty(), "{instances:?}");
        Ok(())
    };
    until("the idle function is scaled to zero", scaled_to_zero).await.unwrap();
    let ended = cluster.instances_ever("elastic").await.unwrap();
    assert!(ended.iter().all(|i| i.phase == "stopped"), "{ended:?}");
    assert!(
        decided(&cluster, "elastic", "drain").await[0].contains("keep-alive"),
        "the latest decision must be the first"
    );
    let idle = || async {
        ensure!(cluster.client().instances(Some("elastic")).await?.is_empty(), "an instance was launched");
        Ok(())
    };
    stays("it stays at zero", Duration::from_secs(1), idle).await.unwrap();
    let again = cluster.invoke(3, cluster.root_key(), "elastic", "").await.unwrap();
    assert_eq!((again.status, again.cold_start), (200, Some(true)), "{again:?}");
}

#[test]
#[ignore = "left to .ci/full: depends on measured utilization"]
async fn repeated_scale_downs_under_load_lose_no_request() {
    let cluster = Cluster::start(Settings::default()).await.unwrap();
    let mut spec = functions::faulty("echo");
    spec.scaling.max = 3;
    spec.scaling.window_ms = 500;
    spec.scaling.keep_alive_ms = 500_u64.into();
    cluster.client().put_function("swing", &spec).await.unwrap();
    cluster.await_applied().await.unwrap();
    // A third of one instance's capacity, so one instance is enough.
    let steady = callers_with_pause(&cluster, 1, "swing?work_ms=10", Duration::from_millis(20));
    for _ in 0..3 {
        let burst = callers(&cluster, 5, "swing?work_ms=30");
        let up = || async {
            let ready = ready(&cluster, "swing").await?;
            ensure!(ready == 3, "{ready} instances");
            Ok(())
        };
        until("the burst has launched all instances", up).await.unwrap();
        check_all_answered(&burst.stop().await, 5);
        let down = || async {
            let instances = cluster.client().instances(Some("swing")).await?;
            ensure!(instances.len() == 1, "{instances:?}");
            Ok(())
        };
        until("one instance is left", down).await.unwrap();
    }
    check_all_answered(&steady.stop().await, 20);
}

#[test]
async fn a_rollout_loses_no_request() {
    let cluster = SharedCluster::join().await.unwrap();
    let rolled = cluster.name("rolled");
    let admin = cluster.client();
    let mut spec = functions::faulty("echo");
    spec.concurrency = 2;
    spec.scaling.min = 2;
    spec.scaling.max = 3;
    admin.put_function(rolled, &spec).await.unwrap();
    admin.wait_ready(rolled, DEADLINE).await.unwrap();
    cluster.await_applied().await.unwrap();
    let is_old = |body: &str| body.contains(r#""executions""#);
    let load = callers(&cluster, 4, &format!("{rolled}?work_ms=20&chunks=1&bytes=5"));
    load.advance(3).await;

    // The new version responds differently and takes some time to start.
    spec.env.insert("MODE".into(), "big".into());
    spec.env.insert("LOAD_MS".into(), "200".into());
    let (created, function) = admin.put_function(rolled, &spec).await.unwrap();
    assert_eq!((created, function.version), (false, 2));
    let replaced = || async {
        let instances = admin.instances(Some(rolled)).await?;
        let old = instances.iter().filter(|i| i.version == 1).count();
        let new = instances.iter().filter(|i| i.version == 2 && i.phase == "ready").count();
        ensure!(old == 0 && new >= 2, "{instances:?}");
        Ok(())
    };
    until("the new version has taken over", replaced).await.unwrap();
    cluster.await_applied().await.unwrap();
    for n in cluster.numbers() {
        let answer = cluster.invoke(n, cluster.root_key(), &format!("{rolled}?bytes=5"), "").await.unwrap();
        assert_eq!(&answer.body[..], b"abcde", "{answer:?}");
    }
    load.advance(2).await;
    let calls = load.stop().await;
    check_all_answered(&calls, 20);
    let old = calls.iter().filter(|call| call.value.as_ref().is_ok_and(|(_, body)| is_old(body))).count();
    assert!(old > 0 && old < calls.len(), "{old} of {} calls were answered by the old version", calls.len());

    // Deploying the same spec changes nothing.
    let (_, same) = admin.put_function(rolled, &spec).await.unwrap();
    assert_eq!(same.version, 2);
}

#[test]
async fn a_function_with_instances_is_only_deleted_with_force() {
    let cluster = SharedCluster::join().await.unwrap();
    let kept = cluster.name("kept");
    let admin = cluster.client();
    let mut spec = functions::faulty("echo");
    spec.scaling.min = 1;
    admin.put_function(kept, &spec).await.unwrap();
    admin.wait_ready(kept, DEADLINE).await.unwrap();
    let refused = admin.delete_function(kept, false).await.unwrap_err();
    assert_eq!(refused.status(), Some(409), "{refused}");
    let served = cluster.invoke(2, cluster.root_key(), kept, "").await.unwrap();
    assert_eq!(served.status, 200, "{served:?}");
    let process = Path::new("/proc").join(served.json().unwrap()["process"].to_string());
    assert!(process.exists());

    admin.delete_function(kept, true).await.unwrap();
    let gone = admin.function(kept).await.unwrap_err();
    assert_eq!(gone.status(), Some(404), "{gone}");
    cluster.await_applied().await.unwrap();
    for n in cluster.numbers() {
        let answer = cluster.invoke(n, cluster.root_key(), kept, "").await.unwrap();
        assert_eq!(answer.status, 404, "{answer:?}");
    }
    let stopped = || async {
        ensure!(!process.exists(), "its process runs");
        let instances = cluster.instances_ever(kept).await?;
        let instance = instances.first().context("the ended instance is not listed")?;
        ensure!(instance.ended_at.is_some(), "{instance:?}");
        Ok(())
    };
    until("its instance is stopped", stopped).await.unwrap();

    // The name can be reused for a new function.
    spec.scaling.min = 0;
    let (created, function) = admin.put_function(kept, &spec).await.unwrap();
    assert_eq!((created, function.version), (true, 1));
    admin.delete_function(kept, false).await.unwrap();
}

/// Readiness probes must not count as load or be billed.
#[test]
async fn readiness_probes_do_not_count_as_invocations() {
    let cluster = SharedCluster::join().await.unwrap();
    let quiet = cluster.name("quiet");
    let admin = cluster.client();
    let mut spec = functions::faulty("echo");
    spec.scaling.min = 1;
    admin.put_function(quiet, &spec).await.unwrap();
    admin.wait_ready(quiet, DEADLINE).await.unwrap();
    let unused = || async {
        let instances = admin.instances(Some(quiet)).await?;
        ensure!(instances.iter().all(|i| i.utilization.unwrap_or(0.0) == 0.0), "{instances:?}");
        Ok(())
    };
    stays("nothing is counted as load", Duration::from_secs(2), unused).await.unwrap();
    let answer = cluster.invoke(1, cluster.root_key(), quiet, "").await.unwrap();
    let body: serde_json::Value = serde_json::from_slice(&answer.body).unwrap();
    assert_eq!(body["executions"], 1, "the function must see no request before the first invocation");
    let billed = || async {
        let rows = admin.usage(&Default::default()).await?;
        let invocations: u64 = rows.iter().filter(|r| r.function == quiet).map(|r| r.invocations).sum();
        ensure!(invocations == 1, "{rows:?}");
        Ok(())
    };
    until("the invocation is billed", billed).await.unwrap();
}

/// First a follower is killed, then the leader. The planner's tests check on virtual time that both take equally long.
#[test]
#[ignore = "left to .ci/full: depends on real leases and failure detection"]
async fn instances_of_a_killed_node_are_replaced() {
    let cluster = Cluster::start(Settings::default()).await.unwrap();
    let admin = cluster.client();
    let mut spec = functions::faulty("echo");
    spec.scaling.min = 3;
    spec.scaling.max = 3;
    admin.put_function("kept", &spec).await.unwrap();
    for leads in [false, true] {
        let everywhere = || async {
            let instances = admin.instances(Some("kept")).await?;
            let ready: BTreeSet<u64> =
                instances.iter().filter(|i| i.phase == "ready").map(|i| i.node).collect();
            ensure!(ready.len() >= 2 && instances.len() == 3, "{instances:?}");
            let nodes = admin.nodes().await?;
            ensure!(nodes.iter().filter(|n| n.condition == "ready").count() == 3, "{nodes:?}");
            Ok(())
        };
        until("the instances are ready", everywhere).await.unwrap();
        let leader = cluster.leader().await.unwrap();
        let hosts: BTreeSet<u64> =
            admin.instances(Some("kept")).await.unwrap().iter().map(|i| i.node).collect();
        let victim = if leads { leader } else { hosts.into_iter().find(|n| *n != leader).unwrap() };
        let survivors = cluster.client_of(&cluster.others(victim), cluster.root_key());
        cluster.kill(victim).unwrap();
        let replaced = || async {
            let instances = survivors.instances(Some("kept")).await?;
            let ready = instances.iter().filter(|i| i.phase == "ready" && i.node != victim).count();
            ensure!(ready == 3, "{instances:?}");
            Ok(())
        };
        until("it is replaced", replaced).await.unwrap();
        cluster.restart(victim).await.unwrap();
        cluster.converged().await.unwrap();
    }
}

#[test]
async fn functions_that_cannot_be_placed_show_the_reason() {
    let cluster = SharedCluster::join().await.unwrap();
    let [vast, boxed] = cluster.names(["vast", "boxed"]);
    let mut spec = functions::faulty("echo");
    spec.memory_mb = 1024 * 1024;
    spec.scaling.min = 1;
    cluster.client().put_function(vast, &spec).await.unwrap();
    let mut image = spec.clone();
    image.command = None;
    image.image = Some("nowhere".to_owned());
    image.memory_mb = 4;
    cluster.client().put_function(boxed, &image).await.unwrap();
    for (function, reason) in [
        (vast, "3 nodes are too small: need 1048576 MB and 20 thousandths of a core"),
        (boxed, "3 nodes lack the docker engine"),
    ] {
        let reported = || async {
            let holds = decided(&cluster, function, "hold").await;
            ensure!(holds.iter().any(|why| why == reason), "{function}: {holds:?}");
            Ok(())
        };
        until("the decision shows the missing resource", reported).await.unwrap();
    }
}
