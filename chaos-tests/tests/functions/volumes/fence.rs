//! A worker whose node has died or hangs is frozen before its volume opens elsewhere, and continues if the node is back in time.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::ensure;
use muster_chaos::{Engine, Settings};
use muster_testing::DOCKER;
use muster_testing::wait::until;

use super::super::projects::{Desk, PYTHON};
use super::{APP, COMMAND, PLAIN};
use crate::needs::SANDBOX;

/// Appends its instance and the time to a file, 50 times a second.
const WORKER: &str = "import os, time
while True:
    with open('data/log', 'a') as log:
        print(os.environ['MUSTER_INSTANCE'], time.time_ns(), file=log)
    time.sleep(0.02)";

#[derive(Clone, Copy)]
enum Fault {
    Killed,
    /// By SIGSTOP.
    Stopped,
}

/// A line of the worker's file.
#[derive(Debug)]
struct Line {
    instance: String,
    at_ns: u128,
}

impl Fault {
    fn begin(self, desk: &Desk, node: u64) {
        match self {
            Fault::Killed => desk.cluster.kill(node).unwrap(),
            Fault::Stopped => desk.cluster.pause(node).unwrap(),
        }
    }

    async fn end(self, desk: &Desk, node: u64) {
        match self {
            Fault::Killed => desk.cluster.restart(node).await.unwrap(),
            Fault::Stopped => desk.cluster.resume(node).unwrap(),
        }
    }
}

fn deploy(desk: &Desk) {
    desk.write("shop", &[("worker.py", WORKER)]);
    desk.deploy(&format!(
        "scaling.min = 1\nworkers.w = ['python3', 'worker.py']\n{PLAIN}failover = 'snapshot'"
    ));
}

/// The worker's file in an export through `node`. Empty if that fails.
fn exported(desk: &Desk, node: u64, flags: &str) -> Vec<Line> {
    let url = desk.cluster.url(node);
    let text = desk
        .shell(&format!("MUSTER_URL={url} muster volume export shop/data {flags} - | tar xO log || true"))
        .0;
    let parse = |line: &str| {
        let (instance, at_ns) = line.split_once(' ')?;
        Some(Line { instance: instance.to_owned(), at_ns: at_ns.parse().ok()? })
    };
    text.lines().filter_map(parse).collect()
}

/// Waits until a worker has written another line, and returns all.
async fn after_next_line(desk: &Desk, node: u64) -> Vec<Line> {
    let now_ns = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos();
    let has_written = || async {
        let lines = exported(desk, node, "");
        ensure!(lines.last().is_some_and(|line| line.at_ns > now_ns), "the last is {:?}", lines.last());
        Ok(lines)
    };
    until("a worker writes", has_written).await.unwrap()
}

async fn workers_never_overlap(engine: Engine, fault: Fault) {
    let desk = Desk::of_three(Settings::default().engine(engine)).await;
    deploy(&desk);
    let host = desk.host().await;
    let other = host % 3 + 1;
    after_next_line(&desk, other).await;

    fault.begin(&desk, host);
    let client = desk.cluster.client_at(other);
    let has_moved = || async {
        let volume = client.volumes(Some("shop")).await?.remove(0);
        ensure!(volume.node.is_some_and(|node| node != host), "{volume:?}");
        Ok(())
    };
    until("the volume fails over", has_moved).await.unwrap();
    let current = after_next_line(&desk, other).await;

    // The old copy shows all that the old worker has written, also after its node has returned.
    fault.end(&desk, host).await;
    let volume = desk.volume(|volume| volume.snapshots.iter().any(|it| it.cause == "set_aside")).await;
    let aside = volume.snapshots.iter().find(|snapshot| snapshot.cause == "set_aside").unwrap();
    let old = exported(&desk, other, &format!("--snapshot {}", aside.number));
    let last_old = old.last().unwrap();
    let is_new = |line: &&Line| old.iter().all(|earlier| earlier.instance != line.instance);
    let first_new = current.iter().find(is_new).unwrap();
    assert!(last_old.at_ns < first_new.at_ns, "{last_old:?} is after {first_new:?}");
}

#[test(slow, needs(SANDBOX, PYTHON))]
#[ignore = "left to .ci/full: waits for a lease"]
async fn the_sandbox_of_a_killed_node_never_runs_beside_its_successor() {
    workers_never_overlap(Engine::Sandbox, Fault::Killed).await;
}

#[test(slow, needs(DOCKER, PYTHON))]
#[ignore = "left to .ci/full: waits for a lease"]
async fn the_container_of_a_killed_node_never_runs_beside_its_successor() {
    workers_never_overlap(Engine::Docker, Fault::Killed).await;
}

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: waits for a lease"]
async fn the_process_of_a_stopped_node_never_runs_beside_its_successor() {
    workers_never_overlap(Engine::Process, Fault::Stopped).await;
}

async fn a_frozen_worker_continues(engine: Engine) {
    let desk = Desk::new(engine).await;
    let cluster = &desk.cluster;
    let plain = format!("{COMMAND}scaling.min = 1\nenv.DATABASE = '/tmp/db'");
    desk.up("plain", &[("function.toml", plain.as_str()), ("app.py", APP)]);
    deploy(&desk);
    let worker = after_next_line(&desk, 1).await.pop().unwrap().instance;
    for fault in [Fault::Killed, Fault::Stopped] {
        let running = cluster.running_instances().await.unwrap();
        let writer = running.iter().find(|it| it.instance == worker).unwrap();
        let without_volume = running.iter().find(|it| it.function == "plain").unwrap();
        fault.begin(&desk, 1);
        let is_frozen = || async {
            ensure!(cluster.is_frozen(writer).await?, "it runs");
            Ok(())
        };
        until("the worker is frozen", is_frozen).await.unwrap();
        assert!(!cluster.is_frozen(without_volume).await.unwrap());

        fault.end(&desk, 1).await;
        assert_eq!(after_next_line(&desk, 1).await.pop().unwrap().instance, worker);
        desk.get("add/a").await;
    }
}

#[test(slow, needs(SANDBOX, PYTHON))]
#[ignore = "left to .ci/full: waits for a lease"]
async fn a_frozen_sandbox_continues_when_its_node_is_back() {
    a_frozen_worker_continues(Engine::Sandbox).await;
}

#[test(slow, needs(DOCKER, PYTHON))]
#[ignore = "left to .ci/full: waits for a lease"]
async fn a_frozen_container_continues_when_its_node_is_back() {
    a_frozen_worker_continues(Engine::Docker).await;
}
