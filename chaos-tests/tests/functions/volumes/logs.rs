//! Volumes whose writes go to a replicated log.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use anyhow::{Context, ensure};
use muster_chaos::{Engine, Settings};
use muster_testing::wait::until;
use muster_testing::{Need, ROOT};

use super::super::projects::{Desk, PYTHON};
use super::{APP, COMMAND, DATA, LOOP};
use crate::needs::SANDBOX;

pub(super) const FUSE: Need =
    Need::new("fuse", || fs::File::open("/dev/fuse").err().map(|error| error.to_string()));

impl Desk {
    /// The number of logs that a node has.
    fn logs_on(&self, node: u64) -> usize {
        fs::read_dir(self.cluster.data_dir(node).join("volumes/logs")).map_or(0, Iterator::count)
    }

    /// Adds rows from before the fault until some were acknowledged after it. All that were acknowledged must be there.
    async fn write_during(&self, prefix: &str, fault: impl Future<Output = ()>) {
        let count = AtomicUsize::new(0);
        let mut acknowledged = BTreeSet::new();
        let writing = async {
            for number in 0..u64::MAX {
                let row = format!("{prefix}{number}");
                if self.request(&format!("add/{row}")).await.is_ok_and(|response| response.status == 200) {
                    acknowledged.insert(row);
                    count.fetch_add(1, SeqCst);
                }
            }
        };
        let five_more = async || {
            let wanted = count.load(SeqCst) + 5;
            let are_written = || async {
                ensure!(count.load(SeqCst) >= wanted);
                Ok(())
            };
            until("rows are acknowledged", are_written).await.unwrap();
        };
        tokio::select! {
            () = writing => {}
            () = async { five_more().await; fault.await; five_more().await } => {}
        }
        let found: BTreeSet<_> = self.get("").await.split(',').map(str::to_owned).collect();
        assert_eq!(&acknowledged - &found, BTreeSet::new(), "these are lost");
    }

    async fn instance_id(&self) -> String {
        let found = || async {
            let all = self.cluster.client().instances(Some("shop")).await?;
            Ok(all
                .into_iter()
                .find(|it| it.phase == "ready" && it.cause != "exec")
                .context("there is none")?
                .id)
        };
        until("an instance is ready", found).await.unwrap()
    }
}

#[test(needs(PYTHON, ROOT, LOOP, FUSE))]
async fn a_write_makes_no_snapshot_and_survives_its_server_without_a_sync() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy(DATA);
    let before = desk.volume(|_| true).await.snapshots.len();
    desk.get("map/7").await;
    desk.get("upload/data/photo").await;
    assert_eq!(desk.volume(|_| true).await.snapshots.len(), before);
    for helper in ["muster-volumes", "muster-mounts"] {
        desk.write_during(helper, async { assert!(desk.cluster.kill_helper(1, helper)) }).await;
        assert_eq!(desk.cli("muster exec shop -- cat data/mapped data/photo").0, "7upload");
    }
    let newest = desk.volume(|_| true).await.snapshots[0].number;
    assert!(desk.rows_in(newest).contains("muster-mounts4"), "the recovered log is a snapshot");
}

/// SQLite does that at a checkpoint, and without a sync if `synchronous` is off.
#[test(needs(PYTHON, ROOT, LOOP, FUSE))]
async fn a_crash_keeps_the_writes_before_a_deletion() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy(&format!("scaling.min = 1\n{DATA}"));
    desk.cli(
        "muster exec shop -- sh -c 'echo old >data/main; echo new >data/ahead; sync data/main data/ahead'",
    );
    desk.cli("muster exec shop -- sh -c 'cat data/ahead 1<>data/main; rm data/ahead; touch data/other; sync data/other'");
    let before = desk.instance_id().await;
    assert!(desk.cluster.kill_helper(1, "muster-volumes"));
    let has_stopped = || async {
        ensure!(desk.live("shop").await.iter().all(|it| it.id != before || it.phase != "ready"));
        Ok(())
    };
    until("the loss is noticed", has_stopped).await.unwrap();
    // The command waits for the recovery.
    assert_eq!(desk.cli("muster exec shop -- sh -c 'test ! -e data/ahead && cat data/main'").0, "new\n");
}

#[test(needs(PYTHON, ROOT, LOOP, FUSE))]
async fn a_volume_that_becomes_replicated_is_mounted_anew_once_its_command_has_ended() {
    let desk = Desk::new(Engine::Process).await;
    let options = || {
        desk.cli("muster exec shop -- sh -c 'cat /proc/fs/ext4/$(basename $(readlink /sys/dev/block/$(stat -Lc %Hd:%Ld data)))/options'").0
    };
    desk.deploy(&format!("scaling.min = 1\n{DATA}durability = 'synced'"));
    assert!(options().contains("data=ordered"));
    let waits = "touch data/began; until [ -e data/end ]; do sleep 0.1; done; echo whole";
    desk.cli(&format!(
        "muster exec shop -- sh -c '{waits}' >said & until muster exec shop -- test -e data/began; do sleep 0.1; done; \
         sed -i s/synced/replicated/ shop/function.toml; muster up shop; muster exec shop -- touch data/end; wait $!; grep whole said"
    ));
    let is_replaced = || async {
        ensure!(options().contains("data=journal"));
        Ok(())
    };
    until("the volume keeps the order of writes", is_replaced).await.unwrap();
    assert_eq!(desk.get("add/a").await, "added");
}

#[test(needs(PYTHON, SANDBOX, ROOT, LOOP, FUSE))]
async fn an_app_keeps_running_when_its_node_is_killed_during_writes() {
    let desk = Desk::new(Engine::Sandbox).await;
    desk.deploy(DATA);
    let instance = desk.instance_id().await;
    for round in ["a", "b"] {
        let restart = async {
            desk.cluster.kill(1).unwrap();
            desk.cluster.restart(1).await.unwrap();
        };
        desk.write_during(round, restart).await;
    }
    assert_eq!(desk.instance_id().await, instance);
}

#[test(needs(PYTHON, ROOT, LOOP, FUSE))]
async fn files_stay_when_a_volume_gets_a_log_grows_is_restored_and_loses_its_log() {
    let desk = Desk::new(Engine::Process).await;
    let with = |durability: &str| format!("{DATA}durability = '{durability}'\n");
    let listing =
        || desk.cli("muster exec shop -- sh -c 'cd data; stat -c \"%N %h %a\" one two link; cat two'").0;
    desk.deploy(&with("snapshot"));
    desk.get("add/a").await;
    desk.cli("muster exec shop -- sh -c 'cd data; echo x >one; chmod 640 one; ln one two; ln -s one link'");
    let files = listing();
    assert_eq!(desk.logs_on(1), 0);

    desk.deploy(&with("synced"));
    assert_eq!((desk.get("").await, listing()), ("a".to_owned(), files.clone()));
    assert_eq!(desk.logs_on(1), 1);
    assert_eq!(desk.get("fill").await, "ENOSPC");
    desk.cli("muster volume snapshot shop/data");
    let small = desk.volume(|_| true).await.snapshots[0].number;

    desk.deploy(&with("replicated").replace("16", "300"));
    desk.get("add/b").await;
    assert_eq!(desk.get("fill").await, "a,b");
    desk.cli(&format!(
        "muster volume export shop/data saved.tar; muster volume restore shop/data --snapshot {small}"
    ));
    assert_eq!(desk.get("fill").await, "a", "an earlier snapshot gets the present size");
    desk.cli("muster volume import shop/data saved.tar");
    assert_eq!((desk.get("").await, listing()), ("a,b".to_owned(), files.clone()));

    desk.get("add/c").await;
    desk.cli("sed -i s/replicated/snapshot/ shop/function.toml; muster up shop");
    desk.get("add/d").await;
    assert_eq!(listing(), files);
    desk.cli("muster volume snapshot shop/data");
    assert_eq!(desk.rows_in(desk.volume(|_| true).await.snapshots[0].number), "a,b,c,d");
    let has_no_log = || async {
        ensure!(desk.logs_on(1) == 0);
        Ok(())
    };
    until("the logs are removed", has_no_log).await.unwrap();
}

#[test(needs(PYTHON, ROOT, LOOP, FUSE))]
async fn a_sleeper_closes_its_volume_and_wakes_in_the_same_epoch() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy(&format!("scaling.sleep_after_ms = 300\n{DATA}"));
    let instance = desk.instance_id().await;
    for (row, all) in [("a", "a"), ("b", "a,b")] {
        desk.get(&format!("add/{row}")).await;
        let closed = desk.volume(|volume| volume.state == "closed").await;
        assert_eq!(desk.rows_in(closed.snapshots[0].number), all);
    }
    assert_eq!(desk.instance_id().await, instance);
}

#[test(slow, needs(PYTHON, ROOT, LOOP, FUSE))]
#[ignore = "left to .ci/full: waits for a lease"]
async fn a_failover_takes_the_log_of_the_only_follower_that_has_the_last_writes() {
    let desk = Desk::of_three(Settings::default()).await;
    desk.deploy(DATA);
    let host = desk.host().await;
    let behind = host % 3 + 1;
    desk.get("add/a").await;
    desk.cluster.kill(behind).unwrap();
    desk.get("add/b").await;
    desk.lose(host).await;
    desk.cluster.restart(behind).await.unwrap();
    assert_eq!(desk.get("").await, "a,b");
    assert_ne!(desk.host().await, host);

    desk.cluster.restart(host).await.unwrap();
    let successor = desk.host().await;
    let has_only_the_new_log = || async {
        desk.get("add/c").await;
        ensure!([1, 2, 3].map(|node| desk.logs_on(node)) == [1; 3]);
        Ok(())
    };
    until("the former host follows", has_only_the_new_log).await.unwrap();
    desk.write_during("d", desk.lose(successor)).await;
}

#[test(slow, needs(PYTHON, ROOT, LOOP, FUSE))]
#[ignore = "left to .ci/full: waits for a lease"]
async fn a_backup_and_an_export_wait_for_a_failover() {
    let desk = Desk::of_three(Settings::default()).await;
    desk.deploy(DATA);
    desk.get("upload/data/photo").await;
    desk.cli("muster volume snapshot shop/data");
    let counted = desk.volume(|_| true).await.snapshots.remove(0);
    desk.get("add/late").await;
    desk.lose(desk.host().await).await;
    let moving = desk.volume(|volume| volume.state != "open").await;
    assert_eq!((moving.state.as_str(), moving.problem), ("restoring", None));
    desk.cli("muster volume export shop/data a.tar & muster cluster backup all.backup; wait $!; tar xf a.tar; grep -qr late db.sqlite*");
    let recovered = desk.volume(|_| true).await.snapshots.into_iter().find(|it| it.cause == "stop").unwrap();
    assert_eq!(recovered.files, counted.files);
    desk.get("add/later").await;
    desk.cli("muster restore all.backup --app shop --yes");
    assert_eq!(desk.get("").await, "late");
}

#[test(needs(PYTHON, ROOT, LOOP, FUSE))]
async fn a_first_size_leaves_room_beside_files_that_no_snapshot_has_counted() {
    for durability in ["replicated", "snapshot"] {
        let desk = Desk::new(Engine::Process).await;
        desk.deploy("volumes = [{ name = 'data', path = 'data' }]");
        desk.cli("muster exec shop -- sh -c 'yes | head -c 60M >data/large'");
        desk.deploy(&format!("{DATA}durability = '{durability}'"));
        assert_eq!((desk.get("add/a").await, desk.get("fill").await), ("added".into(), "ENOSPC".into()));
        desk.volume(|volume| volume.size_mb == 75).await;
    }
}

#[test(needs(PYTHON, ROOT, LOOP, FUSE))]
async fn a_snapshot_stores_a_large_write_once() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy("volumes = [{ name = 'data', path = 'data' }]");
    desk.cli("muster volume snapshot shop/data; muster exec shop -- sh -c 'head -c 10M /dev/urandom >data/large; sync data/large'");
    desk.cli("muster volume snapshot shop/data");
    let added_mb = desk.volume(|_| true).await.snapshots[0].added_bytes >> 20;
    assert_eq!(added_mb, 10);
}

#[test(needs(PYTHON, ROOT, LOOP, FUSE))]
async fn a_damaged_log_loses_nothing_until_that_is_accepted() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy(DATA);
    desk.get("add/early").await;
    desk.get("add/late-row").await;
    let only_in = |directory: PathBuf| fs::read_dir(directory).unwrap().next().unwrap().unwrap().path();
    let segment = only_in(only_in(desk.cluster.data_dir(1).join("volumes/logs")));
    let at = fs::read(&segment).unwrap().windows(8).position(|it| it == b"late-row").unwrap();
    fs::File::options().write(true).open(segment).unwrap().write_all_at(b"?", at as u64).unwrap();
    assert!(desk.cluster.kill_helper(1, "muster-volumes"));
    desk.volume(|it| it.problem.as_ref().is_some_and(|why| why.contains("log on node 1 is damaged"))).await;
    desk.cli("muster volume restore shop/data --accept-loss");
    assert_eq!(desk.get("").await, "early");
    desk.volume(|it| it.problem.is_none()).await;
}

#[test(slow, needs(PYTHON, ROOT, LOOP, FUSE))]
#[ignore = "left to .ci/full: writes more than a log holds"]
async fn a_start_may_write_more_than_a_log_holds() {
    let desk = Desk::new(Engine::Process).await;
    let volumes = [DATA.to_owned(), DATA.replace("data", "more")].map(|it| it.replace("16", "900"));
    let release = "release = 'yes | head -c 700000000 >more/large; sync more/large'\n";
    desk.deploy(&format!("{release}{}", volumes.concat()));
    assert_eq!(
        desk.cli("muster exec shop -- sh -c 'tr -d \"y\\n\" <more/large; wc -c <more/large'").0,
        "700000000\n"
    );
}

#[test(needs(PYTHON, ROOT, LOOP, FUSE))]
async fn a_volume_without_a_size_counts_as_its_files_and_grows_to_its_owners_limit() {
    let desk = Desk::new(Engine::Process).await;
    let key = desk.cli("muster accounts create ann --role developer >/dev/null; muster keys create ann").0;
    desk.write(
        "shop",
        &[
            ("function.toml", &format!("{COMMAND}volumes = [{{ name = 'data', path = 'data' }}]")),
            ("app.py", APP),
        ],
    );
    desk.cli(&format!("muster limit ann --package-bytes 30000000; MUSTER_KEY={} muster up shop", key.trim()));
    assert_eq!(desk.volume(|_| true).await.size_mb, 16_384);
    assert_eq!(desk.get("fill").await, "ENOSPC");
    desk.cli("muster limit ann --package-bytes 100000000; muster volume snapshot shop/data");
    assert_eq!(desk.get("fill").await, "");
    let taken_kb: u64 = desk
        .cli(&format!("du -sk {} | cut -f1", desk.cluster.data_dir(1).join("volumes").display()))
        .0
        .trim()
        .parse()
        .unwrap();
    assert!(taken_kb < 200 << 10, "{taken_kb} KiB");

    let with_tenants =
        format!("{COMMAND}tenants.from = 'header'\nvolumes = [{{ name = 'data', path = 'data' }}]");
    desk.write("many", &[("function.toml", &with_tenants), ("app.py", APP)]);
    desk.cli(&format!("MUSTER_KEY={} muster up many", key.trim()));
    assert_eq!(desk.cluster.client().volumes(Some("many")).await.unwrap()[0].size_mb, 1_024);
}

#[test(needs(PYTHON, ROOT, LOOP, FUSE))]
async fn volumes_without_a_size_share_their_owners_limit() {
    let desk = Desk::new(Engine::Process).await;
    let key = desk.cli("muster accounts create ann --role developer >/dev/null; muster keys create ann").0;
    let spec = format!("{COMMAND}scaling.min = 1\nvolumes = [{{ name = 'data', path = 'data' }}]");
    desk.cli("muster limit ann --package-bytes 40000000");
    for app in ["shop", "other"] {
        desk.write(app, &[("function.toml", &spec), ("app.py", APP)]);
        desk.cli(&format!("MUSTER_KEY={} muster up {app}", key.trim()));
    }
    desk.cli("muster exec other -- sh -c 'yes | head -c 30M >data/large'");
    let is_refused = || async {
        ensure!(
            desk.cli("muster exec shop -- df -m --output=avail data | tail -1").0.trim().parse::<u64>()? < 12
        );
        Ok(())
    };
    until("the other volume counts", is_refused).await.unwrap();
    desk.cli("muster exec shop -- sh -c 'yes | head -c 2M >data/small && ! yes | head -c 20M >data/large'");
    let fill = || {
        let size =
            "muster exec shop -- sh -c 'yes | head -c 20M >>data/large; sync; du -k data/large | cut -f1'";
        desk.cli(&format!("muster volume snapshot shop >/dev/null; {size}")).0.trim().parse::<u64>().unwrap()
    };
    let sizes: Vec<u64> = (0..6).map(|_| fill()).collect();
    assert!(sizes[5] < sizes[1] + 1024, "each attempt gains room: {sizes:?}");
}

#[test(needs(PYTHON, ROOT, LOOP, FUSE))]
async fn a_node_that_may_mount_nothing_exports_a_checkpoint_and_runs_its_app() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy(DATA);
    desk.get("add/a").await;
    desk.cli("muster cluster backup all.backup");
    let hide = "mount --bind -o nodev /dev/loop-control /dev/loop-control && exec \"$@\"";
    let other =
        Desk::of_three(Settings::default().nodes(1).wrapper(&["unshare", "--mount", "sh", "-c", hide, "sh"]))
            .await;
    other.cli(&format!("muster restore {}/all.backup --app shop", desk.dir.path().display()));
    assert_eq!(other.rows_in(1), "a");
    other.get("add/b").await;
    assert_eq!(other.get("").await, "a,b");
}

#[test(needs(PYTHON, ROOT, LOOP, FUSE))]
async fn pieces_that_are_lost_are_stored_anew_from_the_image() {
    let desk = Desk::new(Engine::Process).await;
    let pieces = || -> BTreeSet<_> {
        fs::read_dir(desk.cluster.data_dir(1).join("packages"))
            .unwrap()
            .map(|it| it.unwrap().path())
            .collect()
    };
    desk.deploy(DATA);
    let before = pieces();
    desk.get("add/a").await;
    desk.cli("muster volume snapshot shop/data");
    (&pieces() - &before).iter().for_each(|piece| fs::write(piece, "damaged").unwrap());
    desk.get("add/b").await;
    desk.cli("muster volume snapshot shop/data");
    assert_eq!(desk.rows_in(desk.volume(|_| true).await.snapshots[0].number), "a,b");
}
