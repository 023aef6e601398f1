//! Idle instances are paused if the nodes are configured to do so, and resumed for the next request.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use muster_chaos::cluster::{InstanceHandle, programs};
use muster_chaos::load::Load;
use muster_chaos::{Cluster, Engine, Settings, functions};
use muster_testing::DOCKER;
use muster_testing::wait::{DEADLINE, until};

const PAUSE_AFTER: &str = "agent.pause_idle_after_ms";

/// The state of a process or container.
fn state(kind: &InstanceHandle) -> Result<String> {
    match kind {
        InstanceHandle::Process(pid) => {
            let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
            let state = stat.rsplit(") ").next().and_then(|rest| rest.split(' ').next());
            Ok(state.context("no state")?.to_owned())
        }
        InstanceHandle::Container(id) => {
            let words = ["inspect", "--format", "{{.State.Status}}", id];
            let reported = Command::new("docker").args(words).output()?;
            Ok(String::from_utf8_lossy(&reported.stdout).trim().to_owned())
        }
    }
}

/// Waits until the only instance is paused.
async fn paused(cluster: &Cluster) -> InstanceHandle {
    let still = || async {
        let instances = cluster.running_instances().await?;
        ensure!(instances.len() == 1, "{instances:?}");
        let state = state(&instances[0].kind)?;
        ensure!(["T", "paused"].contains(&state.as_str()), "it is {state}");
        Ok(instances[0].kind.clone())
    };
    until("the instance is paused", still).await.unwrap()
}

async fn serves_everyone(cluster: &Cluster) {
    for n in cluster.numbers() {
        let answer = cluster.invoke(n, cluster.root_key(), "restful", "").await.unwrap();
        assert_eq!((answer.status, answer.cold_start), (200, Some(false)), "{answer:?}");
    }
}

#[test]
#[ignore = "left to .ci/full: depends on short timeouts"]
async fn an_idle_process_is_paused_and_resumed() {
    let cluster = Cluster::start(Settings::default().set(PAUSE_AFTER, 20)).await.unwrap();
    let mut spec = functions::faulty("echo");
    spec.scaling.min = 1;
    spec.scaling.max = 1;
    spec.concurrency = 4;
    cluster.client().put_function("restful", &spec).await.unwrap();
    cluster.client().wait_ready("restful", DEADLINE).await.unwrap();
    cluster.await_applied().await.unwrap();
    let first = paused(&cluster).await;
    serves_everyone(&cluster).await;
    assert_eq!(paused(&cluster).await, first);

    // Requests that arrive just before the pause, and during it.
    let entries: Vec<_> = cluster.numbers().iter().map(|n| cluster.entry(*n, cluster.root_key())).collect();
    let calls = Load::start(1, Duration::from_millis(24), move |_, turn| {
        let entry = entries[turn % entries.len()].clone();
        async move { entry.invoke("restful", "").await.map(|answer| answer.status).map_err(|e| e.to_string()) }
    });
    let resumed = || async {
        let mut resumed = 0;
        for n in cluster.numbers() {
            resumed += cluster.metric(n, "muster_instances_resumed_total").await?;
        }
        ensure!(resumed >= 50, "{resumed} times");
        Ok(())
    };
    until("it was resumed many times", resumed).await.unwrap();
    let calls = calls.stop().await;
    let failed: Vec<_> = calls.iter().filter(|call| call.value != Ok(200)).collect();
    assert!(failed.is_empty(), "{} of {}: {:?}", failed.len(), calls.len(), failed[0]);

    paused(&cluster).await;
    cluster.client().delete_function("restful", true).await.unwrap();
    let gone = || async {
        ensure!(
            cluster.running_instances().await?.is_empty() && cluster.remains().await?.is_empty(),
            "it is there"
        );
        Ok(())
    };
    until("a paused instance is stopped", gone).await.unwrap();
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: depends on the speed of Docker"]
async fn a_paused_container_survives_a_restart_of_its_node() {
    let image = programs::image();
    let settings = Settings::default().engine(Engine::Docker).set(PAUSE_AFTER, 200);
    let cluster = Cluster::start(settings.set("controller.returning_after_ms", 15_000)).await.unwrap();
    let mut spec = functions::faulty_image(image, "echo");
    spec.scaling.min = 1;
    spec.scaling.max = 1;
    cluster.client().put_function("restful", &spec).await.unwrap();
    cluster.client().wait_ready("restful", DEADLINE).await.unwrap();
    let first = paused(&cluster).await;
    serves_everyone(&cluster).await;
    paused(&cluster).await;

    cluster.kill_all().unwrap();
    assert_eq!(state(&first).unwrap(), "paused", "the container must survive its node");
    cluster.start_all().await.unwrap();
    cluster.await_applied().await.unwrap();
    serves_everyone(&cluster).await;
    assert_eq!(paused(&cluster).await, first, "the same container must continue");
    let ever = cluster.instances_ever("restful").await.unwrap();
    assert_eq!(ever.iter().map(|i| &i.id).collect::<BTreeSet<_>>().len(), 1, "{ever:?}");
}
