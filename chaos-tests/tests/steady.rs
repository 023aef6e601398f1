//! Events that hit all hosts, with real processes and disks.

use std::time::Duration;

use anyhow::ensure;
use muster_api::Role;
use muster_chaos::load::Load;
use muster_chaos::{Cluster, Settings, functions};
use muster_faultdisk::Command;
use muster_testing::wait::{DEADLINE, until};

use crate::needs::FUSE;

async fn shows(cluster: &Cluster, n: u64, code: &str) -> anyhow::Result<bool> {
    Ok(cluster
        .get::<muster_api::Cluster>(n, "/v1/cluster")
        .await?
        .problems
        .iter()
        .any(|problem| problem.code == code))
}

/// Returns all hosts to copies of different times. The newest has the account `before-3-4`, and none has `later`.
pub(crate) async fn return_to_old_copies(cluster: &Cluster) {
    let admin = cluster.client();
    let mut copies = Vec::new();
    for n in cluster.numbers() {
        for write in 0..5 {
            admin.create_account(&format!("before-{n}-{write}"), Role::User).await.unwrap();
            cluster.await_applied().await.unwrap();
        }
        copies.push((n, cluster.copy_data(n).unwrap()));
    }
    admin.create_account("later", Role::User).await.unwrap();
    cluster.kill_all().unwrap();
    copies.iter().for_each(|(n, copy)| cluster.roll_back(*n, copy).unwrap());
    cluster.start_all().await.unwrap();
}

#[test]
#[ignore = "left to .ci/full: keeps its nodes busy for a long time"]
async fn hosts_that_return_to_backups_of_different_times_continue_from_the_newest() {
    let cluster = Cluster::start(Settings::shipped().patient()).await.unwrap();
    return_to_old_copies(&cluster).await;

    let names: Vec<String> =
        cluster.client().accounts().await.unwrap().into_iter().map(|account| account.name).collect();
    assert!(names.contains(&"before-3-4".into()) && !names.contains(&"later".into()), "{names:?}");
    for n in cluster.numbers() {
        assert_eq!(cluster.id_of(n).await.unwrap(), n);
        assert!(shows(&cluster, n, "data_reverted").await.unwrap());
    }
    cluster.client_at(1).dismiss_revert().await.unwrap();
    assert!(!shows(&cluster, 1, "data_reverted").await.unwrap());
}

#[test(needs(FUSE))]
#[ignore = "left to .ci/full: waits for longer than a lease"]
async fn warm_requests_are_served_while_all_disks_stall() {
    let cluster = Cluster::start(Settings::shipped().faulty_disks()).await.unwrap();
    let mut spec = functions::faulty("echo");
    spec.concurrency = 8;
    spec.scaling.min = 1;
    spec.scaling.max = 1;
    cluster.client().put_function("echo", &spec).await.unwrap();
    cluster.client().wait_ready("echo", DEADLINE).await.unwrap();
    cluster.await_applied().await.unwrap();
    let entries: Vec<_> =
        cluster.numbers().into_iter().map(|n| cluster.entry(n, cluster.root_key())).collect();
    let load = Load::start(entries.len(), Duration::from_millis(50), move |worker, _| {
        let entry = entries[worker].clone();
        async move { entry.invoke("echo", "").await.unwrap().status }
    });
    let tell_all =
        |command| cluster.numbers().into_iter().for_each(|n| _ = cluster.disk(n).tell(&command).unwrap());
    tell_all(Command::Freeze);
    for n in cluster.numbers() {
        let is_frozen = || async {
            ensure!(shows(&cluster, n, "disk_frozen").await?);
            Ok(())
        };
        until("the stall has outlasted a lease", is_frozen).await.unwrap();
    }
    let statuses: Vec<_> = load.stop().await.into_iter().map(|outcome| outcome.value).collect();
    tell_all(Command::Thaw);
    assert!(statuses.len() > 10 && statuses.iter().all(|status| *status == 200), "{statuses:?}");
    cluster.client().create_account("afterwards", Role::User).await.unwrap();
    assert_eq!(cluster.instances_ever("echo").await.unwrap().len(), 1);
}
