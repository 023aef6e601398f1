//! A backup has what the apps have written to their volumes, or names the volumes and fails.

mod tenants;

use std::fs::{self, File};

use anyhow::ensure;
use muster_chaos::{Engine, Settings};
use muster_testing::s3::{S3Server, SEAWEEDFS};
use muster_testing::wait::until;

use super::super::projects::{Desk, PYTHON};
use super::{DATA, PLAIN};

impl Desk {
    /// Replaces all nodes by node 1, restored from `archive`. Returns what the restore has said.
    async fn restore_cluster(&self, variables: &str, archive: &str) -> String {
        for node in self.cluster.running() {
            self.lose(node).await;
        }
        self.cluster.set_data_aside(1).unwrap();
        let config = self.cluster.config_file(1).display();
        let said =
            self.shell(&format!("{variables} muster-node restore --archive {archive} --config {config}")).0;
        self.cluster.restart(1).await.unwrap();
        said
    }

    /// Takes a backup that must fail and name the volume, as both checks of its file must.
    fn fails_to_back_up(&self, options: &str, want: &str) {
        for line in [
            format!("muster cluster backup bad {options}"),
            "muster cluster backup --verify bad.incomplete".to_owned(),
            "muster-node verify --archive bad.incomplete".to_owned(),
        ] {
            let said = self.cli(&format!("! {line}")).1;
            assert!(said.contains("is incomplete") && said.contains(want), "{line}: {said}");
        }
        assert!(!self.dir.path().join("bad").exists());
    }
}

#[test(needs(PYTHON))]
async fn a_backup_has_the_latest_writes_and_keeps_manual_snapshots() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy(DATA);
    desk.get("").await;
    desk.cli("muster volume snapshot shop; mkdir all");
    for row in ["a", "b", "c", "d", "e"] {
        desk.get(&format!("add/{row}")).await;
        desk.cli("muster cluster backup all --keep 1");
    }
    let snapshots = desk.volume(|_| true).await.snapshots;
    assert_eq!(snapshots.iter().filter(|snapshot| snapshot.cause == "manual").count(), 1, "{snapshots:?}");

    let file = fs::read_dir(desk.dir.path().join("all")).unwrap().next().unwrap().unwrap().path();
    let backup = muster_consensus::read_archive(File::open(file).unwrap()).unwrap();
    let (_, volume) = backup.state().volumes.iter().next().unwrap();
    assert!(volume.saved_at >= backup.state().clock, "the volume is older than the state");
    desk.restore_cluster("", "all").await;
    assert_eq!(desk.get("").await, "a,b,c,d,e");
}

#[test(needs(PYTHON))]
async fn a_shared_volume_is_named_and_a_lost_piece_fails_the_backup() {
    let shared = tempfile::tempdir().unwrap();
    let desk =
        Desk::with(Settings::default().set("volumes.shared_dir", shared.path().to_str().unwrap())).await;
    desk.deploy(&format!(
        "scaling.sleep_after_ms = 300\n{DATA}{}shared = true",
        DATA.replace("data", "media")
    ));
    desk.get("add/a").await;
    desk.volume(|volume| volume.state == "closed").await;
    for line in ["muster cluster backup good", "muster cluster backup --verify good"] {
        let said = desk.cli(line).1;
        assert!(said.contains("volume shop/media") && !said.contains("shop/data"), "{said}");
    }
    desk.shell(&format!("rm {}/packages/*.package", desk.cluster.data_dir(1).display()));
    desk.fails_to_back_up("", &desk.volume(|_| true).await.id);
}

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: waits for nodes to be missed"]
async fn a_volume_that_cannot_be_saved_fails_the_backup_and_the_rest_is_restored() {
    let desk = Desk::of_three(Settings::default()).await;
    desk.deploy(PLAIN);
    desk.get("add/a").await;
    desk.cli("muster cluster backup good");
    desk.get("add/b").await;
    desk.lose(desk.host().await).await;
    desk.volume(|volume| volume.state == "stranded").await;
    desk.fails_to_back_up("", "because its host is down");
    let client = desk.cluster.client();
    let download = async { client.backup(true).await?.bytes().await };
    assert!(download.await.is_err(), "a client that does not check the backup gets none");
    desk.cli("muster cluster backup without --no-packages");

    desk.lose(desk.cluster.running()[0]).await;
    desk.fails_to_back_up("--consistency local", "because this node has no quorum");
    let said = desk.restore_cluster("", "bad.incomplete").await;
    assert!(said.contains("volume shop/data") && said.contains("lacks the writes since"), "{said}");
    assert!(desk.get("").await.starts_with('a'));
}

#[test(slow, needs(PYTHON, SEAWEEDFS))]
#[ignore = "left to .ci/full: starts an S3 server"]
async fn backups_go_to_a_real_s3_server_and_come_back() {
    let server = S3Server::start();
    let mut settings = Settings::default().patient().set("backup.dir", "s3://backups/daily");
    let mut variables = String::new();
    for (name, value) in server.env() {
        settings = settings.env(name, &value);
        variables += &format!("export {name}={value};");
    }
    let desk = Desk::of_three(settings).await;
    desk.shell("mkdir shop; head -c 10000000 /dev/urandom > shop/two-parts");
    desk.deploy(DATA);
    let prefix = "'s3://backups/a b+c&d/'";
    for (row, deletes) in [("a", false), ("b", true)] {
        desk.get(&format!("add/{row}")).await;
        let said = desk.cli(&format!("{variables} muster cluster backup {prefix} --keep 1")).1;
        assert_eq!(said.matches("deleted s3://").count(), usize::from(deletes), "{said}");
    }
    for (line, want) in [
        ("AWS_SECRET_ACCESS_KEY=wrong muster cluster backup s3://backups/", "check AWS_SECRET_ACCESS_KEY"),
        ("muster cluster backup s3://absent/", "create the bucket"),
    ] {
        let said = desk.cli(&format!("{variables} ! {line}")).1;
        assert!(said.contains(want), "{said}");
    }
    let all_have_written = || async {
        for node in desk.cluster.running() {
            let log = desk.cluster.log(node);
            let name = format!(".node-{node}.backup");
            ensure!(
                log.lines().any(|line| line.contains("backup was written") && line.contains(&name)),
                "{log}"
            );
        }
        Ok(())
    };
    until("each voter has written a daily backup", all_have_written).await.unwrap();
    desk.cli(&format!("{variables} muster cluster backup --verify {prefix}"));
    desk.restore_cluster(&variables, prefix).await;
    assert_eq!(desk.get("").await, "a,b");
}
