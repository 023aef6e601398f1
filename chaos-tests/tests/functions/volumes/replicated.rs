//! Volumes with `durability = "replicated"`, and the copies of tenants on their hosts.

use std::collections::BTreeSet;
use std::fs;

use anyhow::ensure;
use futures_util::future::join_all;
use http::Method;
use muster_api::InvocationState;
use muster_chaos::cluster::send;
use muster_chaos::{Engine, Settings};
use muster_testing::wait::{DEADLINE, until};

use super::super::projects::{Desk, PYTHON};
use super::{APP, COMMAND, DATA, PLAIN};

const REPLICATED: &str = "durability = 'replicated'\n";

/// Nodes that keep no logs, so that each replicated write is a snapshot. Only root can keep any.
fn without_fuse(settings: Settings) -> Settings {
    if !nix::unistd::geteuid().is_root() || !std::path::Path::new("/dev/fuse").exists() {
        return settings;
    }
    let hide = "mount --bind -o nodev /dev/fuse /dev/fuse && exec \"$@\"";
    settings.wrapper(&["unshare", "--mount", "sh", "-c", hide, "sh"])
}

impl Desk {
    async fn latest_snapshot(&self) -> u64 {
        self.volume(|_| true).await.snapshots[0].number
    }

    fn count_in(&self, node: u64, directory: &str) -> usize {
        fs::read_dir(self.cluster.data_dir(node).join(directory)).unwrap().count()
    }

    async fn get_as(&self, tenant: &str, path: &str) -> String {
        let path = format!("/function/shop/{path}");
        let request = self.cluster.request(1, Method::GET, &path, Some(self.cluster.root_key()));
        let response = send(request.header("muster-tenant", tenant).timeout(DEADLINE)).await.unwrap();
        assert_eq!(response.status, 200, "{response:?}");
        String::from_utf8_lossy(&response.body).into_owned()
    }

    async fn has_copies(&self, count: usize) {
        let is_so = || async {
            let names =
                fs::read_dir(self.cluster.data_dir(1).join("volumes"))?.flatten().map(|it| it.file_name());
            let names: Vec<_> = names.filter(|name| name != "trial").collect();
            ensure!(names.len() == count, "{names:?}");
            Ok(())
        };
        until("the host has so many copies", is_so).await.unwrap();
    }
}

#[test(needs(PYTHON))]
async fn without_fuse_only_a_write_to_a_replicated_volume_makes_a_snapshot() {
    let settings = Settings::default().nodes(1).set("packages.keep_unused_seconds", 3_600);
    let desk = Desk::of_three(without_fuse(settings)).await;
    desk.deploy(PLAIN);
    let before = desk.latest_snapshot().await;
    desk.get("add/a").await;
    assert_eq!(desk.latest_snapshot().await, before, "without replication");

    desk.deploy(&format!("{DATA}{REPLICATED}"));
    desk.get("add/b").await;
    let written = desk.volume(|_| true).await;
    for _ in 0..5 {
        assert_eq!(desk.get("").await, "a,b");
    }
    assert_eq!(desk.latest_snapshot().await, written.snapshots[0].number, "after reads");
    assert_eq!(desk.rows_in(written.snapshots[0].number), "a,b");
    for text in ["1", "2", "3"] {
        desk.get(&format!("map/{text}")).await;
        let number = desk.latest_snapshot().await;
        let export = format!("muster volume export shop/data --snapshot {number} - | tar xO mapped");
        assert_eq!(desk.cli(&export).0, text, "a write through mmap");
    }

    let paths: Vec<_> = (0..24).map(|row| format!("add/{row}")).collect();
    join_all(paths.iter().map(|path| desk.get(path))).await;
    let volume = desk.volume(|_| true).await;
    assert_eq!(desk.rows_in(volume.snapshots[0].number).split(',').count(), 26);
    let replicated = volume.snapshots.iter().filter(|it| it.cause == "replicated").count();
    assert!(replicated <= 1 && volume.snapshots.len() <= written.snapshots.len() + 2, "{volume:?}");
}

#[test(needs(PYTHON))]
async fn a_release_has_passed_only_when_its_writes_are_in_a_snapshot() {
    let desk = Desk::new(Engine::Process).await;
    for (schema, durability) in [("1", "durability = 'snapshot'"), ("2", "")] {
        // The worker keeps the volume open.
        let settings = format!(
            "release = 'echo {schema} >data/schema'\nworkers.w = ['sleep', '999']\n{DATA}{durability}"
        );
        for round in ["a", "b"] {
            desk.deploy(&settings.replace(" >data", &format!("{round} >data")));
            let number = desk.latest_snapshot().await;
            let stored =
                desk.cli(&format!("muster volume export shop/data --snapshot {number} - | tar xO schema")).0;
            assert_eq!(stored.trim(), format!("{schema}{round}"));
        }
    }
}

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: waits for a lease"]
async fn an_app_moves_by_itself_if_its_host_is_lost_during_its_first_release() {
    let desk = Desk::of_three(Settings::default().engine(Engine::Process)).await;
    let gate = desk.dir.path().join("gate").display().to_string();
    let release =
        format!("release = 'echo 1 >>data/runs; test -e {gate} || {{ touch {gate}; sleep 999; }}'\n");
    desk.write(
        "shop",
        &[("function.toml", &format!("{COMMAND}{release}{DATA}{REPLICATED}")), ("app.py", APP)],
    );
    desk.cli(&format!("tar cf app.tar -C shop app.py; muster deploy shop --package app.tar; until test -e {gate}; do sleep 0.05; done"));
    desk.lose(desk.host().await).await;
    desk.get("").await;
    assert_eq!(desk.cli("muster exec shop -- cat data/runs").0, "1\n");
}

#[test(needs(PYTHON))]
async fn a_slow_export_or_backup_keeps_its_own_pieces_and_no_others() {
    let settings =
        Settings::default().nodes(1).engine(Engine::Process).set("packages.keep_unused_seconds", 1);
    let desk = Desk::of_three(without_fuse(settings)).await;
    desk.deploy(&format!("{DATA}{REPLICATED}").replace("size_mb = 16", "size_mb = 64"));
    let files = || -> BTreeSet<_> {
        let listed = fs::read_dir(desk.cluster.data_dir(1).join("packages")).unwrap();
        listed.map(|it| it.unwrap().file_name()).collect()
    };
    let key = Some(desk.cluster.root_key());
    let volume = desk.volume(|_| true).await.id;
    for path in [format!("/v1/volumes/{volume}/content"), "/v1/cluster/backup".to_owned()] {
        desk.cli("muster exec shop -- sh -c 'head -c 40000000 /dev/urandom >data/large'");
        desk.get("map/0").await;
        let slow = desk.cluster.request(1, Method::GET, &path, key).send().await.unwrap();
        assert_eq!(slow.status(), 200);
        desk.cli("muster exec shop -- rm data/large");
        let before = files();
        desk.get("map/1").await;
        desk.get("map/2").await;
        let passing = &files() - &before;
        desk.get("map/3").await;
        let is_collected = || async {
            ensure!(!passing.is_subset(&files()));
            Ok(())
        };
        until("a later snapshot has lost a file", is_collected).await.unwrap();
        assert!(slow.bytes().await.unwrap().len() > 40_000_000, "{path}");
    }
}

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: waits for the removal of files"]
async fn replaced_snapshots_leave_the_disks_soon() {
    let settings = Settings::default().patient().set("packages.keep_unused_seconds", 3_600);
    let desk = Desk::of_three(without_fuse(settings)).await;
    desk.deploy(&format!("{DATA}{REPLICATED}"));
    // Each write stores four files. The snapshots that stay need at most one of them, and a few more.
    for row in 0..25 {
        desk.get(&format!("add/{row}")).await;
    }
    let are_removed = || async {
        let counts = [1, 2, 3].map(|node| desk.count_in(node, "packages"));
        ensure!(counts.iter().all(|count| *count < 45), "{counts:?}");
        Ok(())
    };
    until("the replaced pieces are removed", are_removed).await.unwrap();
}

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: waits for a lease"]
async fn an_awake_app_survives_its_host_with_all_that_it_has_acknowledged() {
    let desk = Desk::of_three(Settings::default()).await;
    desk.deploy(&format!("{DATA}{REPLICATED}"));
    let host = desk.host().await;
    desk.get("add/a").await;
    desk.get("add/b").await;
    desk.lose(host).await;
    assert_eq!(desk.get("").await, "a,b");
    desk.get("add/c").await;
    let successor = desk.host().await;
    assert_ne!(successor, host);

    let last = desk.cluster.running().into_iter().find(|node| *node != successor).unwrap();
    desk.cluster.kill(last).unwrap();
    // An app that syncs would wait itself.
    let problem = desk.request("write/data/d").await.unwrap();
    assert!(String::from_utf8_lossy(&problem.body).contains("not_replicated"), "{problem:?}");
    assert_eq!(problem.problem.unwrap().invocation_state, Some(InvocationState::Unknown));
}

#[test(needs(PYTHON))]
async fn a_host_keeps_copies_only_for_tenants_that_run() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy(&format!("scaling.max = 1\n[tenants]\nfrom = 'header'\n{PLAIN}"));
    // The app's own volume has a copy too.
    desk.has_copies(1).await;
    desk.get_as("a", "add/of-a").await;
    assert_eq!(desk.get_as("b", "").await, "");
    desk.has_copies(2).await;
    assert_eq!(desk.get_as("a", "").await, "of-a");
    desk.cluster.client().purge_tenant("shop", "a").await.unwrap();
    desk.has_copies(1).await;
}
