//! The status of the cluster and the health of functions tell the truth, with the settings that Muster ships with.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use http::Method;
use muster_chaos::cluster::{InstanceSignal, Link, programs};
use muster_chaos::{Cluster, Engine, Settings, functions};
use muster_testing::wait::{stays, until};
use tokio::process::Command;

use crate::needs::{FUSE, NETWORK, SANDBOX};

/// The exit code and the standard output of `muster`, which is given these nodes.
async fn muster(cluster: &Cluster, nodes: &[u64], line: &str) -> Result<(Option<i32>, String)> {
    let urls: Vec<String> = nodes.iter().map(|n| cluster.url(*n)).collect();
    let mut command = Command::new(programs::built().join("muster"));
    command.env("MUSTER_URL", urls.join(",")).env("MUSTER_KEY", cluster.root_key()).env("COLUMNS", "200");
    let output = command.args(line.split(' ')).output().await?;
    Ok((output.status.code(), String::from_utf8(output.stdout)?))
}

async fn text(cluster: &Cluster, n: u64, path: &str) -> Result<String> {
    let response = cluster.request(n, Method::GET, path, Some(cluster.root_key())).send().await?;
    Ok(response.error_for_status()?.text().await?)
}

/// Waits until node `n` has a quorum, tolerates this many failures, and hears from all but `silent`.
async fn await_quorum(cluster: &Cluster, n: u64, tolerated: usize, silent: &[u64]) {
    let check = || async {
        let view: muster_api::Cluster = cluster.get(n, "/v1/cluster").await?;
        ensure!((view.quorum, view.failures_tolerated) == (Some(true), Some(tolerated)), "{view:?}");
        for node in &view.nodes {
            let is_silent = silent.contains(&node.id);
            ensure!(node.silent == is_silent && (node.condition == "ready") != is_silent, "{node:?}");
        }
        let (code, status) = muster(cluster, &[n], "cluster status").await?;
        ensure!(code == Some(0) && status.contains(&format!("Tolerates  {tolerated} node")), "{status}");
        let page = text(cluster, n, "/ui/").await?;
        ensure!(
            page.contains(&format!("Tolerates {tolerated} node")) && !page.contains("No quorum"),
            "{page}"
        );
        ensure!(cluster.metric(n, "muster_failures_tolerated").await? == tolerated as u64);
        Ok(())
    };
    until(&format!("node {n} tolerates {tolerated} failures"), check).await.unwrap();
}

/// Waits until node `n` reports that it is alone, then checks everything else that shows the status.
async fn check_alone(cluster: &Cluster, n: u64) {
    let others = cluster.others(n);
    let alone = || async {
        let view: muster_api::Cluster = cluster.get(n, "/v1/cluster").await?;
        let silent: Vec<u64> = view.nodes.iter().filter(|node| node.silent).map(|node| node.id).collect();
        ensure!(view.quorum == Some(false) && silent == others, "{view:?}");
        Ok(view)
    };
    let view = until("the node reports no quorum", alone).await.unwrap();
    assert!(view.leader.is_none() && view.nodes.iter().all(|node| node.role == "voter"), "{view:?}");

    let (code, status) = muster(cluster, &[n], "cluster status").await.unwrap();
    assert!(code == Some(1) && status.starts_with("no quorum"), "{code:?} {status}");
    assert!(status.matches("ready").count() <= 1 && !status.contains("leader"), "{status}");
    for (format, field) in [("json", "\"quorum\": false"), ("yaml", "quorum: false")] {
        let (code, status) = muster(cluster, &[n], &format!("cluster status -o {format}")).await.unwrap();
        assert!(code == Some(1) && status.contains(field), "{code:?} {status}");
    }
    let (_, nodes) = muster(cluster, &[n], "nodes --consistency local").await.unwrap();
    assert!(nodes.lines().count() == 4 && nodes.matches("ready").count() <= 1, "{nodes}");
    let (_, top) = muster(cluster, &[n], "top --once").await.unwrap();
    assert!(top.starts_with("NO QUORUM") && !top.contains("3 of 3"), "{top}");

    for path in ["/ui/", "/ui/calls", "/ui/nodes", "/ui/usage", "/ui/accounts", "/ui/sign-in"] {
        let page = text(cluster, n, path).await.unwrap();
        let (before_heading, _) = page.split_once("<h1>").unwrap();
        assert!(before_heading.contains("No quorum") && !page.contains(">leader<"), "{path}: {page}");
    }
    assert_eq!(cluster.metric(n, "muster_raft_is_leader").await.unwrap(), 0);
    for other in others {
        assert_eq!(cluster.metric(n, &format!("muster_peer_up{{peer=\"{other}\"}}")).await.unwrap(), 0);
    }
}

#[test]
#[ignore = "left to .ci/full: depends on real leases and failure detection"]
async fn a_leader_reports_dead_followers_also_after_its_restart() {
    let cluster = Cluster::start(Settings::shipped()).await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let [first, second] = cluster.others(leader)[..] else { panic!("three nodes") };
    await_quorum(&cluster, leader, 1, &[]).await;
    assert_eq!(cluster.metric(leader, "muster_engine_up").await.unwrap(), 1);
    // A node stores that an entry is committed with its next write. So the last entry must not be its own registration.
    cluster.client().put_function("written", &functions::command("/nowhere")).await.unwrap();
    cluster.kill(first).unwrap();
    await_quorum(&cluster, second, 0, &[first]).await;
    cluster.kill(second).unwrap();
    check_alone(&cluster, leader).await;

    cluster.kill(leader).unwrap();
    cluster.begin(leader).unwrap();
    check_alone(&cluster, leader).await;

    cluster.begin(first).unwrap();
    cluster.begin(second).unwrap();
    await_quorum(&cluster, leader, 1, &[]).await;
}

#[test]
#[ignore = "left to .ci/full: depends on real leases and failure detection"]
async fn a_follower_reports_paused_nodes() {
    let cluster = Cluster::start(Settings::shipped()).await.unwrap();
    let follower = cluster.others(cluster.leader().await.unwrap())[0];
    await_quorum(&cluster, follower, 1, &[]).await;
    let others = cluster.others(follower);
    others.iter().try_for_each(|n| cluster.pause(*n)).unwrap();
    check_alone(&cluster, follower).await;
    let (code, status) = muster(&cluster, &[others[0], others[1], follower], "cluster status").await.unwrap();
    assert!(code == Some(1) && status.starts_with("no quorum"), "{code:?} {status}");
    others.iter().try_for_each(|n| cluster.resume(*n)).unwrap();
    await_quorum(&cluster, follower, 1, &[]).await;
}

#[test(needs(NETWORK))]
#[ignore = "left to .ci/full: depends on real leases and failure detection"]
async fn an_isolated_node_does_not_speak_for_the_majority() {
    let cluster = Cluster::start(Settings::shipped().networked()).await.unwrap();
    let isolated = cluster.leader().await.unwrap();
    let other = cluster.others(isolated)[0];
    let _partition = cluster.network().isolate(isolated);
    check_alone(&cluster, isolated).await;
    await_quorum(&cluster, other, 0, &[isolated]).await;
    let from_majority = || async {
        let (code, status) = muster(&cluster, &[isolated, other], "cluster status").await?;
        ensure!(
            code == Some(0) && status.starts_with(&format!("node {isolated} does not respond")),
            "{status}"
        );
        Ok(())
    };
    until("the status is that of the majority", from_majority).await.unwrap();
}

#[test(needs(FUSE))]
#[ignore = "left to .ci/full: adds real delays"]
async fn a_slow_node_is_measured_and_not_silent() {
    let cluster = Cluster::start(Settings::shipped().proxied().faulty_disks()).await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let slow = cluster.others(leader)[0];
    cluster.peer_link(slow).set(Link::Slow(Duration::from_millis(75)));
    cluster.disk(slow).tell(&muster_faultdisk::Command::Slow { sync_ms: 500, jitter_ms: 0 }).unwrap();
    cluster.client().put_function("written", &functions::command("/nowhere")).await.unwrap();
    let round_trip = format!("muster_peer_round_trip_seconds{{peer=\"{slow}\"}}");
    let measured = || async {
        for (n, name, least) in
            [(leader, round_trip.as_str(), 0.15), (slow, "muster_storage_sync_seconds", 0.5)]
        {
            let metrics = text(&cluster, n, "/metrics").await?;
            let value = metrics.lines().find_map(|line| line.strip_prefix(name)).context("no such metric")?;
            ensure!(value.trim().parse::<f64>()? >= least, "{name} is {value}");
        }
        Ok(())
    };
    until("the delays are measured", measured).await.unwrap();
    await_quorum(&cluster, leader, 1, &[]).await;
}

#[test]
async fn an_engine_that_does_not_start_shows_in_the_metrics() {
    let cluster = Cluster::start(Settings::shipped().patient().nodes(1)).await.unwrap();
    cluster.kill(1).unwrap();
    // The engine cannot create its directory.
    let instances = cluster.dir().join("node1/instances");
    std::fs::remove_dir_all(&instances).unwrap();
    std::fs::write(&instances, "").unwrap();
    cluster.begin(1).unwrap();
    let failed = || async {
        let response = cluster.request(1, Method::GET, "/readyz/engine", None).send().await?;
        ensure!(response.status() == 500 && cluster.metric(1, "muster_quorum").await? == 1);
        Ok(())
    };
    until("the node has a quorum and no engine", failed).await.unwrap();
    assert_eq!(cluster.metric(1, "muster_engine_up").await.unwrap(), 0);
}

#[test]
async fn a_pause_shows_until_the_cluster_is_resumed() {
    let cluster = Cluster::start(Settings::shipped().patient().nodes(1)).await.unwrap();
    let backup = cluster.dir().join("all.backup");
    let (code, _) = muster(&cluster, &[1], &format!("cluster backup {}", backup.display())).await.unwrap();
    assert_eq!(code, Some(0));
    cluster.kill(1).unwrap();
    cluster.set_data_aside(1).unwrap();
    let mut restore = Command::new(programs::built().join("muster-node"));
    restore
        .args(["restore", "--paused", "--archive"])
        .arg(backup)
        .arg("--config")
        .arg(cluster.config_file(1));
    let restored = restore.output().await.unwrap();
    assert!(restored.status.success(), "{restored:?}");
    cluster.restart(1).await.unwrap();
    for paused in [true, false] {
        let (code, status) = muster(&cluster, &[1], "cluster status").await.unwrap();
        assert_eq!((code, status.starts_with("paused")), (Some(0), paused), "{status}");
        assert_eq!(text(&cluster, 1, "/v1/cluster").await.unwrap().contains("paused"), paused);
        assert_eq!(text(&cluster, 1, "/ui/").await.unwrap().contains("muster cluster resume"), paused);
        assert_eq!(cluster.metric(1, "muster_cluster_paused").await.unwrap(), u64::from(paused));
        assert_eq!(muster(&cluster, &[1], "cluster resume").await.unwrap().0, Some(0));
    }
}

#[test(needs(FUSE))]
#[ignore = "left to .ci/full: it waits for the shipped timeouts"]
async fn the_frozen_disk_of_an_idle_node_shows_everywhere_until_it_thaws() {
    let cluster = Cluster::start(Settings::shipped().faulty_disks()).await.unwrap();
    await_quorum(&cluster, 1, 1, &[]).await;
    let shows = async |is_frozen: bool| {
        let (code, status) = muster(&cluster, &[1], "cluster status").await?;
        ensure!(code == Some(0) && status.contains("disk is frozen") == is_frozen, "{status}");
        for (path, words) in [
            ("/ui/", "node 3 is impaired"),
            ("/ui/nodes", "node 3 is impaired"),
            ("/metrics", r#"muster_problem{code="disk_frozen",member="3",level="warning"} 1"#),
        ] {
            ensure!(text(&cluster, 1, path).await?.contains(words) == is_frozen, "{path}");
        }
        ensure!(text(&cluster, 3, "/readyz").await.is_err() == is_frozen, "/readyz");
        Ok(())
    };
    cluster.disk(3).tell(&muster_faultdisk::Command::Freeze).unwrap();
    let shown = until("the cause is shown", || shows(true)).await;
    cluster.disk(3).tell(&muster_faultdisk::Command::Thaw).unwrap();
    shown.unwrap();
    until("the node has returned", || shows(false)).await.unwrap();
}

/// A cluster of one node with the function `f`, of which this many instances are ready.
async fn with_instances(engine: Engine, count: u32) -> Cluster {
    let cluster = Cluster::start(Settings::shipped().patient().nodes(1).engine(engine)).await.unwrap();
    let mut spec = functions::faulty("echo");
    spec.scaling.min = count;
    spec.scaling.max = count;
    cluster.client().put_function("f", &spec).await.unwrap();
    until("the instances are ready", || is(&cluster, "ok", count)).await.unwrap();
    cluster
}

async fn is(cluster: &Cluster, health: &str, ready: u32) -> Result<()> {
    let function = cluster.client().function("f").await?;
    ensure!(function.health == health && function.instances.ready == ready, "{function:?}");
    ensure!(function.last_failure.is_none() == (health == "ok"), "{function:?}");
    Ok(())
}

async fn kill_instances(cluster: &Cluster) {
    for instance in cluster.running_instances().await.unwrap() {
        cluster.signal_instance(&instance, InstanceSignal::Kill).await.unwrap();
    }
}

#[test]
#[ignore = "left to .ci/full: waits for long timeouts"]
async fn a_function_is_ok_again_after_its_replacement_has_served() {
    let cluster = with_instances(Engine::Process, 1).await;
    kill_instances(&cluster).await;
    until("the crash shows", || is(&cluster, "failing", 1)).await.unwrap();
    until("the function is ok", || is(&cluster, "ok", 1)).await.unwrap();
    assert_eq!(cluster.client().functions().await.unwrap()[0].health, "ok");
    // The old failure does not come back when the instance is lost.
    cluster.restart(1).await.unwrap();
    let stays_ok = || async {
        let function = cluster.client().function("f").await?;
        ensure!(function.health == "ok", "{function:?}");
        Ok(())
    };
    stays("the function is ok", Duration::from_secs(1), stays_ok).await.unwrap();
}

#[test]
#[ignore = "left to .ci/full: waits for long timeouts"]
async fn an_instance_that_keeps_crashing_after_a_good_start_is_a_problem() {
    let cluster = with_instances(Engine::Process, 1).await;
    let proven = Duration::from_secs(11);
    stays("the first instance runs", proven, || is(&cluster, "ok", 1)).await.unwrap();
    for is_loop in [false, false, true] {
        kill_instances(&cluster).await;
        until("the crash shows", || is(&cluster, "failing", 1)).await.unwrap();
        until("the replacement has served", || is(&cluster, "ok", 1)).await.unwrap();
        let status = text(&cluster, 1, "/v1/cluster").await.unwrap();
        assert_eq!(status.contains("crash_loop"), is_loop, "{status}");
    }
}

/// Sandboxes outlive their node, but not a power cut.
#[test(needs(SANDBOX))]
async fn instances_that_end_with_their_host_have_not_failed() {
    let cluster = with_instances(Engine::Sandbox, 3).await;
    cluster.kill(1).unwrap();
    kill_instances(&cluster).await;
    let gone =
        || async { cluster.running_instances().await?.is_empty().then_some(()).context("some still run") };
    until("the instances have ended", gone).await.unwrap();
    cluster.restart(1).await.unwrap();
    let replaced = || async {
        let instances = cluster.instances_ever("f").await?;
        let mut phases: Vec<&str> = instances.iter().map(|instance| instance.phase.as_str()).collect();
        phases.sort_unstable();
        ensure!(phases == ["lost", "lost", "lost", "ready", "ready", "ready"], "{instances:?}");
        Ok(())
    };
    until("the instances are replaced", replaced).await.unwrap();
    is(&cluster, "ok", 3).await.unwrap();
}

/// A host that shuts down may signal all its processes at once.
#[test]
#[ignore = "left to .ci/full: races with a request of fixed duration"]
async fn instances_that_end_while_their_node_stops_have_not_failed() {
    let cluster = with_instances(Engine::Process, 1).await;
    let instance = cluster.running_instances().await.unwrap().remove(0);
    // A request in flight keeps the node running after SIGTERM.
    let mut busy = functions::faulty("echo");
    busy.env.insert("WORK_MS".into(), "3000".into());
    cluster.client().put_function("busy", &busy).await.unwrap();
    let shut_down = async {
        let in_flight = || async {
            ensure!(cluster.metric(1, "muster_slots_in_use").await? == 1);
            Ok(())
        };
        until("the request is in flight", in_flight).await.unwrap();
        cluster.terminate(1).unwrap();
        let refuses = || async { text(&cluster, 1, "/livez").await.err().context("it still listens") };
        until("the node stops", refuses).await.unwrap();
        cluster.signal_instance(&instance, InstanceSignal::Kill).await.unwrap();
    };
    let (response, ()) = tokio::join!(cluster.invoke(1, cluster.root_key(), "busy", ""), shut_down);
    assert_eq!(response.unwrap().status, 200);
    cluster.ended(1).await.unwrap();
    cluster.restart(1).await.unwrap();
    let instances = cluster.instances_ever("f").await.unwrap();
    let ended = instances.iter().find(|known| known.id == instance.instance).unwrap();
    assert_eq!(ended.phase, "lost", "{instances:?}");
}

#[test]
#[ignore = "left to .ci/full: depends on real leases and failure detection"]
async fn learners_host_and_forward_invocations_and_see_each_other_fail() {
    let cluster = Cluster::start(Settings::shipped().nodes(7)).await.unwrap();
    let demoted = || async {
        let members = cluster.members_at(1).await?.into_iter();
        let learners: Vec<u64> = members.filter(|node| node.role == "learner").map(|node| node.id).collect();
        <[u64; 2]>::try_from(learners).ok().context("not two learners")
    };
    let [entry, host] = until("two nodes are learners", demoted).await.unwrap();
    await_quorum(&cluster, entry, 2, &[]).await;
    for n in cluster.others(host) {
        let drain =
            cluster.request(entry, Method::PUT, &format!("/v1/nodes/{n}/drain"), Some(cluster.root_key()));
        drain.send().await.unwrap().error_for_status().unwrap();
    }
    cluster.client().put_function("echo", &functions::faulty("echo")).await.unwrap();
    text(&cluster, entry, "/function/echo").await.unwrap();

    cluster.kill(host).unwrap();
    let noticed = || async {
        for n in cluster.others(host) {
            let members = cluster.members_at(n).await?;
            let lost = members.iter().filter(|node| node.silent && node.condition == "down");
            ensure!(lost.map(|node| node.id).eq([host]), "node {n} sees {members:?}");
        }
        Ok(())
    };
    until("every node sees the failure", noticed).await.unwrap();
}
