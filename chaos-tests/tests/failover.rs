//! Nodes are killed one by one or all at once: acknowledged writes survive, and the cluster continues to work.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use muster_api::{Action, InvocationState, UsageDurability};
use muster_chaos::cluster::{Link, NodeHttpResponse, NodeInvoker, programs};
use muster_chaos::load::{Load, Outcome};
use muster_chaos::{Cluster, Engine, Settings, functions};
use muster_client::{Client, UsageQuery};
use muster_testing::DOCKER;
use muster_testing::wait::{DEADLINE, done, stays, until};
use parking_lot::Mutex;

/// Longer than a busy machine delays the reports of a node, so that no node is taken for dead.
const PATIENCE: (&str, i64) = ("controller.down_after_ms", 6_000);
/// The delay of the slow node's link, longer than a few writes and reads take.
const LAG: Duration = Duration::from_secs(3);

const CALLERS: usize = 6;

/// A write and its result.
#[derive(Debug)]
struct WriteAttempt {
    /// `fn-…`, or an account with a grant of the same name.
    name: String,
    result: Result<(), String>,
}

/// Writes a function, or an account with a grant.
async fn write(client: &Client, name: String) -> WriteAttempt {
    let work = async {
        if name.starts_with("fn-") {
            client.put_function(&name, &functions::command("/nowhere")).await.map_err(|e| e.to_string())?;
        } else {
            client.create_account(&name, Default::default()).await.map_err(|e| e.to_string())?;
            client.put_grant(&name, &name, &[Action::Invoke]).await.map_err(|e| e.to_string())?;
        }
        Ok(())
    };
    let result = work.await;
    WriteAttempt { name, result }
}

fn writers(client: Client) -> Load<WriteAttempt> {
    Load::start(3, Duration::from_millis(5), move |worker, turn| {
        let client = client.clone();
        let kind = if worker == 0 { "fn" } else { "who" };
        async move { write(&client, format!("{kind}-{worker}-{turn}")).await }
    })
}

/// Checks that node `n` has all acknowledged writes in its own state.
async fn knows_all(cluster: &Cluster, n: u64, written: &[Outcome<WriteAttempt>]) -> anyhow::Result<()> {
    let list: Vec<muster_api::Function> = cluster.get(n, "/v1/functions?consistency=local").await?;
    let known: BTreeSet<String> = list.into_iter().map(|f| f.name).collect();
    let list: Vec<muster_api::Account> = cluster.get(n, "/v1/accounts?consistency=local").await?;
    let grants: BTreeMap<String, usize> = list.into_iter().map(|a| (a.name, a.grants.len())).collect();
    for WriteAttempt { name, result } in written.iter().map(|o| &o.value) {
        let there = known.contains(name) || grants.get(name) == Some(&1);
        ensure!(result.is_err() || there, "node {n} has lost `{name}`, which was acknowledged");
    }
    Ok(())
}

#[test]
#[ignore = "left to .ci/full: depends on real leases and failure detection"]
async fn killing_the_leader_loses_no_write_and_no_request_to_a_surviving_instance() {
    let cluster = Cluster::start(Settings::default().set(PATIENCE.0, PATIENCE.1)).await.unwrap();
    let mut spec = functions::faulty("echo");
    // The surviving instances have fewer slots than there are callers, so some requests go to the killed node.
    spec.concurrency = 2;
    spec.scaling.min = 3;
    spec.scaling.max = 3;
    cluster.client().put_function("steady", &spec).await.unwrap();
    cluster.client().wait_ready("steady", DEADLINE).await.unwrap();
    let hosts: BTreeSet<u64> =
        cluster.instances_ever("steady").await.unwrap().iter().map(|i| i.node).collect();
    assert_eq!(hosts.len(), 3, "the instances must be distributed over the nodes: {hosts:?}");
    cluster.await_applied().await.unwrap();

    let victim = cluster.leader().await.unwrap();
    let survivors = cluster.others(victim);
    let entries: Vec<NodeInvoker> = survivors.iter().map(|n| cluster.entry(*n, cluster.root_key())).collect();
    let calls = Load::start(CALLERS, Duration::from_millis(2), move |worker, _turn| {
        let entry = entries[worker % entries.len()].clone();
        async move { entry.invoke("steady?work_ms=5", "").await.map_err(|error| format!("{entry:?}: {error:?}")) }
    });
    let writes = writers(cluster.client_of(&survivors, cluster.root_key()));

    let everyone_served = || async {
        cluster.client_at(survivors[0]).function("fn-0-20").await?;
        let instances = cluster.client_at(survivors[0]).instances(Some("steady")).await?;
        ensure!(instances.iter().all(|i| i.utilization > Some(0.0)), "{instances:?}");
        Ok(())
    };
    until("every instance has served requests, and there are writes", everyone_served).await.unwrap();
    let killing = Instant::now();
    cluster.kill(victim).unwrap();
    let killed = Instant::now();
    let client = cluster.client_of(&survivors, cluster.root_key());
    let spec = functions::command("/nowhere");
    done(client.put_function("resumed", &spec)).await.unwrap();
    let replaced = || async {
        let instances = cluster.client_of(&survivors, cluster.root_key()).instances(Some("steady")).await?;
        let ready = instances.iter().filter(|i| i.phase == "ready" && i.node != victim).count();
        ensure!(ready == 3, "{instances:?}");
        Ok(())
    };
    until("the killed host's instance is replaced", replaced).await.unwrap();

    let calls = calls.stop().await;
    let writes = writes.stop().await;
    check_calls(&calls, killing, killed);
    let acknowledged = |o: &&Outcome<WriteAttempt>| o.value.result.is_ok();
    let before = writes.iter().filter(acknowledged).filter(|o| o.ended < killing).count();
    let after = writes.iter().filter(acknowledged).filter(|o| o.began > killed).count();
    assert!(before > 10 && after > 10, "{before} writes before, {after} after");

    cluster.restart(victim).await.unwrap();
    cluster.converged().await.unwrap();
    for n in cluster.numbers() {
        knows_all(&cluster, n, &writes).await.unwrap();
    }
}

#[test]
async fn writes_continue_and_none_is_lost_when_the_leader_is_killed() {
    let cluster = Cluster::start(Settings::default().patient()).await.unwrap();
    let victim = cluster.leader().await.unwrap();
    let writes = writers(cluster.client_of(&cluster.others(victim), cluster.root_key()));
    writes.advance(10).await;
    cluster.kill(victim).unwrap();
    let killed = Instant::now();
    writes.advance(10).await;
    let writes = writes.stop().await;
    let acknowledged = || writes.iter().filter(|write| write.value.result.is_ok());
    assert!(
        acknowledged().any(|o| o.ended < killed) && acknowledged().any(|o| o.began > killed),
        "{writes:?}"
    );
    cluster.restart(victim).await.unwrap();
    cluster.converged().await.unwrap();
    for n in cluster.numbers() {
        knows_all(&cluster, n, &writes).await.unwrap();
    }
}

/// Only requests that were running on the killed node may have failed, and their errors say so.
fn check_calls(calls: &[Outcome<Result<NodeHttpResponse, String>>], killing: Instant, killed: Instant) {
    let after = calls.iter().filter(|call| call.began > killed).count();
    assert!(after > 100, "{after} calls after the kill");
    let mut failed = 0;
    for call in calls {
        let answer = call
            .value
            .as_ref()
            .unwrap_or_else(|error| panic!("the connection to a surviving node broke: {error}"));
        if answer.status == 200 {
            continue;
        }
        failed += 1;
        let doubted = matches!(answer.state(), Some(InvocationState::Started | InvocationState::Unknown));
        assert!(call.began <= killed && call.ended >= killing && doubted, "{:?}", answer.problem);
    }
    assert!(failed <= CALLERS, "each of {CALLERS} callers had one running request, but {failed} failed");
}

/// Creates state that must survive.
async fn fill(cluster: &Cluster) -> String {
    let admin = cluster.client();
    let mut spec = functions::faulty("echo");
    spec.usage_durability = UsageDurability::Replicated;
    admin.put_function("kept", &spec).await.unwrap();
    let key = cluster.key_for("alice").await.unwrap();
    admin.put_grant("alice", "kept", &[Action::Invoke]).await.unwrap();
    cluster.await_applied().await.unwrap();
    for turn in 0..12 {
        let n = turn % 3 + 1;
        assert_eq!(cluster.invoke(n, &key, "kept", "").await.unwrap().status, 200);
    }
    key
}

async fn invocations(cluster: &Cluster, function: &str) -> anyhow::Result<u64> {
    let query = UsageQuery { function: Some(function.into()), ..UsageQuery::default() };
    let rows = cluster.client().usage(&query).await?;
    Ok(rows.iter().map(|row| row.invocations).sum())
}

#[test]
async fn killing_all_nodes_at_once_loses_nothing() {
    let cluster = Cluster::start(Settings::default().patient()).await.unwrap();
    let key = fill(&cluster).await;
    let before = cluster.instances_ever("kept").await.unwrap();
    let others = cluster.processes().len();
    assert!(others > 3, "three nodes and an instance");
    cluster.kill_all().unwrap();
    let nothing_runs = || async {
        let left = cluster.processes();
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    };
    until("the instances have ended with their nodes", nothing_runs).await.unwrap();

    cluster.start_all().await.unwrap();
    assert_eq!(invocations(&cluster, "kept").await.unwrap(), 12);
    let account = cluster.client().account("alice").await.unwrap();
    assert_eq!((account.grants.len(), account.keys.len()), (1, 1));
    cluster.await_applied().await.unwrap();
    for n in cluster.numbers() {
        let answer = cluster.invoke(n, &key, "kept", "").await.unwrap();
        assert_eq!(answer.status, 200, "{answer:?}");
        assert!(
            before.iter().all(|i| Some(&i.id) != answer.instance.as_ref()),
            "a process survived its node"
        );
    }
    assert_eq!(invocations(&cluster, "kept").await.unwrap(), 15);
    let gone = || async {
        let instances = cluster.instances_ever("kept").await?;
        let old = instances.iter().filter(|i| before.iter().any(|b| b.id == i.id));
        ensure!(old.clone().count() == before.len(), "the ended instances are not listed");
        ensure!(old.clone().all(|i| i.ended_at.is_some()), "{instances:?}");
        Ok(())
    };
    until("the old instances have ended", gone).await.unwrap();
    cluster.converged().await.unwrap();
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: depends on the speed of Docker"]
async fn containers_that_outlive_all_nodes_are_adopted() {
    let image = programs::image();
    let settings = Settings::default().engine(Engine::Docker).set("controller.returning_after_ms", 12_000);
    let cluster = Cluster::start(settings).await.unwrap();
    let mut spec = functions::faulty_image(image, "echo");
    spec.scaling.min = 2;
    spec.scaling.max = 3;
    spec.concurrency = 4;
    let admin = cluster.client();
    admin.put_function("adopted", &spec).await.unwrap();
    admin.wait_ready("adopted", DEADLINE).await.unwrap();
    cluster.await_applied().await.unwrap();
    let serving = serving(&cluster, "adopted").await;
    assert_eq!(serving.len(), 2);
    let containers = cluster.containers().unwrap();

    cluster.kill_all().unwrap();
    assert_eq!(cluster.containers().unwrap(), containers, "the containers must survive their nodes");
    cluster.start_all().await.unwrap();

    // After all nodes are back, and after the time in which a new leader waits for missing nodes, nothing may change.
    let unchanged = || async {
        for n in cluster.numbers() {
            let answer = cluster.invoke(n, cluster.root_key(), "adopted", "").await?;
            ensure!(answer.status == 200 && answer.cold_start == Some(false), "{answer:?}");
            let instance = answer.instance.clone().context("no instance")?;
            let count = answer.json()?["executions"].as_u64().context("no count")?;
            let known = serving.get(&instance).with_context(|| format!("{instance} is new"))?;
            ensure!(
                count > *known,
                "{instance} had counted {known} requests and now {count}: it was restarted"
            );
        }
        ensure!(cluster.containers()? == containers, "the containers have changed");
        Ok(())
    };
    stays("the same containers are serving", Duration::from_secs(14), unchanged).await.unwrap();
    let instances = cluster.instances_ever("adopted").await.unwrap();
    let ids: BTreeSet<&String> = instances.iter().map(|i| &i.id).collect();
    assert_eq!(ids, serving.keys().collect(), "other instances were launched: {instances:?}");
    assert!(instances.iter().all(|i| i.phase == "ready"), "{instances:?}");

    // They can still be removed.
    admin.delete_function("adopted", true).await.unwrap();
    let removed = || async {
        let left = cluster.containers()?;
        ensure!(left.is_disjoint(&containers), "{left:?}");
        Ok(())
    };
    until("the containers are removed", removed).await.unwrap();
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: depends on the speed of Docker"]
async fn a_stopped_node_keeps_serving_containers_and_removes_prepared_ones() {
    let image = programs::image();
    let cluster = Cluster::start(Settings::default().engine(Engine::Docker)).await.unwrap();
    let mut spec = functions::faulty_image(image, "echo");
    spec.scaling.min = 3;
    spec.scaling.max = 3;
    let admin = cluster.client();
    admin.put_function("stays", &spec).await.unwrap();
    let prepared = || async {
        let instances = cluster.running_instances().await?;
        ensure!(instances.iter().any(|running| running.node == 2), "nothing runs on node 2: {instances:?}");
        ensure!(cluster.waiting(2).await?.len() > 1, "too few containers are prepared");
        Ok(instances.into_iter().filter(|running| running.node == 2).collect::<Vec<_>>())
    };
    // A node waits for Docker only for a limited time, and says so if that was too short. Other tests keep Docker busy.
    for _ in 0..3 {
        let serving = until("there are serving and prepared containers", prepared).await.unwrap();
        let complaints = || cluster.log(2).matches("were not removed in time").count();
        let earlier = complaints();
        cluster.terminate(2).unwrap();
        assert!(cluster.ended(2).await.unwrap().success());
        let left = cluster.waiting(2).await.unwrap();
        let gave_up = complaints() > earlier;
        let instances = cluster.running_instances().await.unwrap();
        assert!(serving.iter().all(|running| instances.contains(running)), "{serving:?} of {instances:?}");
        cluster.start_all().await.unwrap();
        if !gave_up {
            return assert_eq!(left, Vec::<String>::new(), "{}", cluster.log(2));
        }
        let removed = || async {
            let waiting = cluster.waiting(2).await?;
            ensure!(!waiting.iter().any(|container| left.contains(container)), "{waiting:?}");
            Ok(())
        };
        until("the next start removes the rest", removed).await.unwrap();
    }
    panic!("the node never removed its prepared containers in time: {}", cluster.log(2));
}

/// The number of requests that each instance has handled since its start.
async fn serving(cluster: &Cluster, function: &str) -> BTreeMap<String, u64> {
    let counts = Mutex::new(BTreeMap::new());
    let wanted = cluster.client().instances(Some(function)).await.unwrap().len();
    let all_answer = || async {
        for n in cluster.numbers() {
            let answer = cluster.invoke(n, cluster.root_key(), function, "").await.unwrap();
            assert_eq!(answer.status, 200, "{answer:?}");
            let count = answer.json().unwrap()["executions"].as_u64().unwrap();
            counts.lock().insert(answer.instance.unwrap(), count);
        }
        let counts = counts.lock().clone();
        ensure!(counts.len() >= wanted, "only {counts:?} of {wanted}");
        Ok(counts)
    };
    until("all instances respond", all_answer).await.unwrap()
}

#[test]
#[ignore = "left to .ci/full: adds real delays"]
async fn a_slow_follower_delays_no_writes_and_catches_up() {
    let cluster = Cluster::start(Settings::default().proxied()).await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let lagging = cluster.others(leader)[0];
    let client = cluster.client_at(leader);
    let slowly = |delay| cluster.peer_link(lagging).set(delay);

    slowly(Link::Slow(LAG));
    let mut earlier = 0;
    for turn in 0..50 {
        if turn == 47 {
            earlier = cluster.applied(leader).await.unwrap();
        }
        client.put_function(&format!("slow-{turn}"), &functions::command("/nowhere")).await.unwrap();
    }
    // A write that waited for the follower would have told it that the writes before are committed.
    let applied = cluster.applied(lagging).await.unwrap();
    assert!(
        applied < earlier,
        "the writes wait for the slow follower: it has applied {applied} of {earlier}"
    );
    slowly(Link::Open);
    cluster.converged().await.unwrap();

    // The same with a process that is stopped repeatedly.
    let leader = cluster.leader().await.unwrap();
    let lagging = cluster.others(leader)[0];
    for turn in 0..4 {
        cluster.pause(lagging).unwrap();
        let began = Instant::now();
        let mut written = 0;
        while began.elapsed() < Duration::from_secs(1) {
            let name = format!("stopped-{turn}-{written}");
            let client = cluster.client_of(&cluster.others(lagging), cluster.root_key());
            client.put_function(&name, &functions::command("/nowhere")).await.unwrap();
            written += 1;
        }
        cluster.resume(lagging).unwrap();
        let catches_up = || async {
            let name = format!("/v1/functions/stopped-{turn}-{}?consistency=local", written - 1);
            cluster.get::<muster_api::Function>(lagging, &name).await.map(drop)
        };
        until("the slow follower has caught up", catches_up).await.unwrap();
    }
    cluster.converged().await.unwrap();
}

#[test]
async fn a_follower_behind_a_purged_log_gets_a_snapshot() {
    let settings = Settings::default()
        .patient()
        .set("raft.snapshot_after_entries", 40)
        .set("raft.keep_entries", 5)
        .log("info,openraft=off,openraft::engine=info");
    let cluster = Cluster::start(settings).await.unwrap();
    let key = cluster.key_for("alice").await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let absent = cluster.others(leader)[0];
    cluster.kill(absent).unwrap();
    let left_at = cluster.applied(leader).await.unwrap();
    let client = cluster.client_of(&cluster.others(absent), cluster.root_key());
    let mut turn = 0;
    while cluster.applied(leader).await.unwrap() < left_at + 200 {
        client.put_function(&format!("f-{turn}"), &functions::command("/nowhere")).await.unwrap();
        turn += 1;
    }
    let installed = "install_full_snapshot";
    assert!(!cluster.log(absent).contains(installed), "it must not need a snapshot before");
    cluster.restart(absent).await.unwrap();
    cluster.converged().await.unwrap();
    assert!(cluster.log(absent).contains(installed), "it must need a snapshot, because the log was purged");
    let functions: Vec<muster_api::Function> =
        cluster.get(absent, "/v1/functions?consistency=local").await.unwrap();
    assert_eq!(functions.len(), turn);
    // The snapshot contains alice's key, which was created long before the log's first entry.
    let answer = cluster.invoke(absent, &key, "f-0", "").await.unwrap();
    assert_eq!(answer.status, 403, "{answer:?}");

    // The state survives a restart, and the node can be part of a quorum.
    cluster.kill(leader).unwrap();
    cluster.restart(absent).await.unwrap();
    cluster.client_at(absent).put_function("last", &functions::command("/nowhere")).await.unwrap();
    cluster.restart(leader).await.unwrap();
    cluster.converged().await.unwrap();
}

#[test]
async fn a_node_without_its_data_is_refused() {
    let cluster = Cluster::start(Settings::default().patient().set("raft.rebuild", false)).await.unwrap();
    let client = cluster.client();
    // Node 1 bootstrapped the cluster. Without its data it must not bootstrap another one.
    for wiped in [2, 1] {
        let name = format!("before-{wiped}");
        client.put_function(&name, &functions::command("/nowhere")).await.unwrap();
        cluster.kill(wiped).unwrap();
        cluster.set_data_aside(wiped).unwrap();
        cluster.begin(wiped).unwrap();
        let ended = cluster.ended(wiped).await.unwrap();
        assert!(!ended.success(), "{ended}");
        let log = cluster.log(wiped);
        assert!(log.contains("was lost or replaced") && log.contains("docs/operations/cluster.md"), "{log}");
        let name = format!("while-{wiped}-is-away");
        let others = cluster.client_of(&cluster.others(wiped), cluster.root_key());
        others.put_function(&name, &functions::command("/nowhere")).await.unwrap();
        cluster.put_data_back(wiped).unwrap();
        cluster.restart(wiped).await.unwrap();
    }
    cluster.await_applied().await.unwrap();
    for node in cluster.numbers() {
        let path = "/v1/functions?consistency=local";
        let list: Vec<muster_api::Function> = cluster.get(node, path).await.unwrap();
        let names: Vec<&str> = list.iter().map(|function| function.name.as_str()).collect();
        assert_eq!(names, ["before-1", "before-2", "while-1-is-away", "while-2-is-away"], "node {node}");
    }
}
