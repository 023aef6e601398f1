//! Faults hit the host of an app while clients add rows. `MUSTER_VOLUME_SEED` changes their order and times.
//!
//! No acknowledged row is lost unless that was accepted, two instances never write at the same time, and every snapshot is intact.
//! These hosts stay away until a volume could fail over. `muster-chaos --faults piece-damage,…` covers the other faults.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_chaos::Settings;
use muster_chaos::chaos::rng::Rng;
use muster_chaos::load::Load;
use muster_client::Request;
use muster_testing::ROOT;
use tokio::time::{sleep, timeout};

use super::super::projects::{Desk, PYTHON};
use super::logs::FUSE;
use super::{DATA, LOOP};
use crate::needs::NETWORK;

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillNode,
    /// For long enough that the volume may fail over.
    LoseHost,
    KillServer,
    Partition,
    Drain,
    Deploy,
}

struct Run {
    desk: Desk,
    rng: Rng,
    /// The end of the function file: more about the volume, and the beginning of the table `env`.
    settings: &'static str,
    checked: BTreeSet<u64>,
    /// The rows in copies that have lost.
    set_aside: BTreeSet<String>,
}

impl Run {
    fn deploy(&mut self) {
        let witness = self.desk.dir.path().join("witness");
        let version = self.rng.below(1 << 30);
        let env = format!("WITNESS = '{}'\nVERSION = '{version}'", witness.display());
        let volume = DATA.replace("16", "128");
        self.desk.deploy(&format!("scaling.max = 1\n{volume}{}\n{env}", self.settings));
    }

    async fn inject(&mut self, fault: Fault) {
        let desk = &self.desk;
        let host = self.desk.host().await;
        let cluster = &desk.cluster;
        let away = Duration::from_millis(self.rng.between(24_000, 26_000));
        eprintln!("{fault:?} on node {host}");
        match fault {
            Fault::KillNode => cluster.kill(host).unwrap(),
            Fault::KillServer => assert!(cluster.kill_helper(host, "muster-volumes")),
            Fault::LoseHost => {
                desk.lose(host).await;
                sleep(away).await;
            }
            Fault::Partition => {
                let _isolated = cluster.network().isolate(host);
                sleep(away).await;
            }
            Fault::Drain => {
                desk.cli(&format!("muster nodes drain {host} --wait; muster nodes undrain {host}"));
            }
            Fault::Deploy => return self.deploy(),
        }
        if !cluster.running().contains(&host) {
            cluster.restart(host).await.unwrap();
        }
    }

    /// Leaves out those that may be thinned out before they are read.
    async fn check_snapshots(&mut self) {
        for snapshot in self.desk.volume(|_| true).await.snapshots {
            let is_kept = |it: &muster_api::VolumeSnapshot| it.number == snapshot.number;
            let is_recent = self.desk.volume(|_| true).await.snapshots.iter().take(3).any(is_kept);
            if !(is_recent || snapshot.cause == "set_aside") || !self.checked.insert(snapshot.number) {
                continue;
            }
            let rows = self.desk.rows_in(snapshot.number);
            if snapshot.cause == "set_aside" {
                self.set_aside.extend(rows.split(',').map(str::to_owned));
            }
        }
    }
}

/// Returns the acknowledged rows that the app has lost, all of which must be in a copy that was set aside.
async fn run(cluster: Settings, settings: &'static str, faults: &[Fault]) -> usize {
    let seed = std::env::var("MUSTER_VOLUME_SEED").map_or(1, |seed| seed.parse().unwrap());
    let desk = Desk::of_three(cluster.set("volumes.snapshot_every_seconds", 2)).await;
    let (checked, set_aside) = Default::default();
    let mut run = Run { desk, rng: Rng::new(seed, 0), settings, checked, set_aside };
    let mut faults = faults.to_vec();
    run.rng.shuffle(&mut faults);
    run.deploy();
    let clients: Vec<_> =
        run.desk.cluster.numbers().into_iter().map(|n| run.desk.cluster.client_at(n)).collect();
    let load = Load::start(clients.len(), Duration::from_millis(30), move |worker, turn| {
        let client = clients[worker].clone();
        let row = format!("{worker}-{turn}");
        async move {
            let added = client.invoke("shop", Request::get().path(format!("/add/{row}")));
            let response = timeout(Duration::from_secs(5), added).await.ok()?.ok()?;
            (response.status == 200).then_some(row)
        }
    });
    for fault in faults {
        sleep(Duration::from_millis(run.rng.between(2_000, 4_000))).await;
        run.check_snapshots().await;
        run.inject(fault).await;
        run.desk.get("").await;
    }
    sleep(Duration::from_secs(3)).await;
    let acknowledged: BTreeSet<_> =
        load.stop().await.into_iter().filter_map(|outcome| outcome.value).collect();
    let kept: BTreeSet<_> = run.desk.get("").await.split(',').map(str::to_owned).collect();
    run.check_snapshots().await;
    let lost: BTreeSet<_> = acknowledged.difference(&kept).cloned().collect();
    assert!(acknowledged.len() > 50 && run.checked.len() > 3, "{acknowledged:?}, {:?}", run.checked);
    assert!(lost.is_subset(&run.set_aside), "lost for good: {:?}", lost.difference(&run.set_aside));

    let witness = std::fs::read_to_string(run.desk.dir.path().join("witness")).unwrap();
    let mut writers: Vec<_> = witness.lines().collect();
    writers.dedup();
    assert!(
        writers.len() > 1 && writers.len() == writers.iter().collect::<BTreeSet<_>>().len(),
        "{:?}",
        &writers[..writers.len().min(20)]
    );
    eprintln!(
        "{} rows were acknowledged, {} lost, and {} snapshots checked",
        acknowledged.len(),
        lost.len(),
        run.checked.len()
    );
    lost.len()
}

#[test(slow, needs(NETWORK, PYTHON))]
#[ignore = "left to .ci/full: restarts nodes under load"]
async fn a_volume_loses_no_row_under_kills_partitions_and_drains() {
    use Fault::{Deploy, Drain, KillNode, LoseHost, Partition};
    let faults = [KillNode, LoseHost, Partition, Drain, Deploy];
    assert_eq!(run(Settings::default().networked(), "durability = 'snapshot'\n[env]", &faults).await, 0);
}

#[test(slow, needs(NETWORK, PYTHON, ROOT, LOOP, FUSE))]
#[ignore = "left to .ci/full: restarts nodes under load"]
async fn a_volume_with_a_log_loses_no_row_and_waits_for_no_host() {
    use Fault::{Deploy, Drain, KillNode, KillServer, LoseHost, Partition};
    let faults = [KillNode, KillServer, LoseHost, Partition, Drain, Deploy];
    assert_eq!(run(Settings::default().networked(), "[env]", &faults).await, 0);
}

#[test(slow, needs(NETWORK, PYTHON))]
#[ignore = "left to .ci/full: restarts nodes under load"]
async fn a_volume_that_fails_over_has_one_writer_and_sets_the_rest_aside() {
    let faults = [Fault::Partition, Fault::LoseHost];
    run(Settings::default().networked(), "durability = 'snapshot'\nfailover = 'snapshot'\n[env]", &faults)
        .await;
}
