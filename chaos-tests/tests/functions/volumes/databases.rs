//! PostgreSQL and SQLite write to a volume with default settings, in sandboxes, while faults hit its hosts. `MUSTER_VOLUME_SEED` changes
//! their order.
//!
//! Each node has a disk of its own, which a power cut shuts down without flushing. SQLite never syncs.

mod night;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use muster_chaos::chaos::rng::Rng;
use muster_chaos::cluster::network::{Impairment, Link};
use muster_chaos::load::Load;
use muster_chaos::{Engine, Settings};
use muster_client::Request;
use muster_testing::wait::{DEADLINE, until_within};
use muster_testing::{Need, ROOT};
use tokio::time::timeout;

use super::super::projects::{Desk, PYTHON};
use super::logs::FUSE;
use super::{APP, COMMAND, LOOP};
use crate::needs::{NETWORK, SANDBOX};

const POSTGRESQL: Need = Need::program("pg_ctlcluster");
const SETTINGS: &str = "memory_mb = 256\nscaling.min = 1\nenv.SYNCHRONOUS = 'off'\n\
    workers.postgres = ['sh', 'server.sh']\nworkers.bank = ['sh', 'bank.sh']\nvolumes = [{ name = 'data', path = 'data' }]\n";
/// Appends each acknowledged transaction to a file, which the app then shows to clients. So it must not be lost without that line.
const BANK: &str = "until sh with-postgres.sh pg_isready; do sleep 0.2; done
[ -e data/initialized ] || { sh with-postgres.sh pgbench --initialize --quiet && touch data/initialized; }
exec sh with-postgres.sh pgbench -n -c 2 -R 40 -T 9999 --define number=$(date +%s)00000 --file transfer.sql >>data/committed";
const EXEC: &str = "muster exec shop -- sh with-postgres.sh";
const FILL: &str = "fallocate -l $(($(df -B1 --output=avail $DIR | tail -n 1) - 100000000)) $DIR/filler";
/// `EXT4_IOC_SHUTDOWN`, without flushing the journal.
const CUT_POWER: &str =
    "import fcntl, os, struct, sys; fcntl.ioctl(os.open(sys.argv[1], 0), 0x8004587d, struct.pack('I', 2))";

#[derive(Clone, Copy, Debug)]
enum Fault {
    PowerCut,
    PowerCutOfAll,
    Partition,
    WipedHost,
    SlowFollower,
    FullDisk,
    MemoryPressure,
    KilledServer,
    HungServer,
}

/// The disk of a node, which is mounted at its data directory.
struct Disk {
    image: PathBuf,
    directory: PathBuf,
}

struct Run {
    disks: Vec<Disk>,
    desk: Desk,
    /// The transactions of PostgreSQL that a client has seen.
    committed: BTreeSet<String>,
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _may_not_be_mounted =
            std::process::Command::new("umount").arg("--lazy").arg(&self.directory).output();
    }
}

impl Run {
    async fn on_own_disks() -> Run {
        let settings = Settings::default().engine(Engine::Sandbox).networked();
        let desk = Desk::of_three(settings.set("volumes.snapshot_every_seconds", 10)).await;
        let disk = |node| Disk {
            image: desk.dir.path().join(format!("disk{node}")),
            directory: desk.cluster.data_dir(node),
        };
        let run = Run { disks: [1, 2, 3].map(disk).into(), desk, committed: BTreeSet::new() };
        for node in 1..=3 {
            run.desk.cluster.terminate(node).unwrap();
            run.desk.cluster.ended(node).await.unwrap();
            let make = "truncate -s 3G $IMAGE; mkfs.ext4 -q -m 0 -d $DIR $IMAGE; mount -o loop $IMAGE $DIR; rmdir $DIR/lost+found";
            run.on_disk(node, make);
            run.desk.cluster.restart(node).await.unwrap();
        }
        run
    }

    async fn start() -> Run {
        let run = Run::on_own_disks().await;
        let files = [
            ("function.toml", &*format!("{COMMAND}{SETTINGS}")),
            ("app.py", APP),
            ("bank.sh", BANK),
            ("server.sh", include_str!("../../drill/bank/server.sh")),
            ("transfer.sql", include_str!("../../drill/bank/transfer.sql")),
            ("with-postgres.sh", include_str!("../../drill/bank/with-postgres.sh")),
        ];
        run.desk.write("shop", &files);
        run.desk.cli("muster up shop");
        run
    }

    fn on_disk(&self, node: u64, script: &str) {
        let Disk { image, directory } = &self.disks[usize::try_from(node).unwrap() - 1];
        self.desk.shell(&format!("set -e; IMAGE={}; DIR={}; {script}", image.display(), directory.display()));
    }

    /// The number of the node that has the volume. A node that has rebuilt itself has another id.
    async fn host(&self) -> u64 {
        self.desk.volume(|volume| volume.state == "open").await;
        let has_it = |node: &u64| {
            self.desk.cluster.helper(*node, "muster-mounts").is_some_and(|pid| device_of(pid).is_some())
        };
        let found = || async {
            let hosts: Vec<_> = self.desk.cluster.running().into_iter().filter(has_it).collect();
            ensure!(hosts.len() == 1, "{hosts:?}");
            Ok(hosts[0])
        };
        until_within("one host has the volume", DEADLINE, found).await.unwrap()
    }

    /// Waits until clients have seen new transactions.
    async fn await_progress(&mut self) {
        let read = || async {
            let response = self.desk.request("read/data/committed").await?;
            ensure!(response.status == 200, "{response:?}");
            let text = String::from_utf8_lossy(&response.body).into_owned();
            let lines = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
            let is_transaction = |line: &&str| {
                line.len() == "0 ".len() + 15 && line.split(' ').all(|it| it.parse::<u64>().is_ok())
            };
            Ok(lines.filter(is_transaction).map(str::to_owned).collect::<BTreeSet<_>>())
        };
        let before = until_within("the app responds", 2 * DEADLINE, read).await.unwrap();
        let has_grown = || async {
            let now = read().await?;
            ensure!(now.len() > before.len() + 40, "{} transactions", now.len());
            Ok(now)
        };
        self.committed.extend(until_within("PostgreSQL commits", 2 * DEADLINE, has_grown).await.unwrap());
    }

    fn cut_power(&self, nodes: &[u64]) {
        for node in nodes {
            self.desk.cluster.allow_exit(*node, true);
            self.on_disk(*node, &format!("python3 -c \"{CUT_POWER}\" $DIR"));
        }
        for node in nodes {
            self.desk.cluster.kill_host(*node).unwrap();
            // The copy has only what has reached the disk, however long the old mount lingers.
            self.on_disk(
                *node,
                "umount --lazy $DIR; cp --sparse=always $IMAGE new; mv new $IMAGE; mount -o loop $IMAGE $DIR",
            );
        }
    }

    async fn inject(&mut self, fault: Fault) {
        let host = self.host().await;
        let follower = host % 3 + 1;
        eprintln!("{fault:?}, with the volume on node {host}");
        match fault {
            Fault::PowerCut => {
                self.cut_power(&[host]);
                self.await_progress().await;
            }
            Fault::PowerCutOfAll => self.cut_power(&[1, 2, 3]),
            Fault::WipedHost => {
                self.cut_power(&[host]);
                self.on_disk(host, "find $DIR -mindepth 1 -delete");
                self.await_progress().await;
            }
            Fault::Partition => {
                let former = self.desk.volume(|_| true).await.node;
                let _isolated = self.desk.cluster.network().isolate(host);
                let elsewhere = || async {
                    let volumes = self.desk.cluster.client_at(follower).volumes(Some("shop")).await?;
                    ensure!(volumes[0].node.is_some_and(|node| Some(node) != former), "{volumes:?}");
                    Ok(())
                };
                until_within("the app has moved", DEADLINE, elsewhere).await.unwrap();
            }
            Fault::SlowFollower => {
                let delay =
                    Impairment::Delay { least: Duration::from_millis(150), most: Duration::from_millis(250) };
                let _slow = self.desk.cluster.network().impose(delay, Link::between(host, follower), 1);
                self.await_progress().await;
                self.cut_power(&[host]);
                self.await_progress().await;
            }
            Fault::FullDisk => {
                self.on_disk(host, FILL);
                let has_moved = || async {
                    ensure!(self.host().await != host);
                    Ok(())
                };
                until_within("the app has moved", DEADLINE, has_moved).await.unwrap();
                self.await_progress().await;
                self.on_disk(host, "rm $DIR/filler");
            }
            Fault::MemoryPressure => {
                let server = self.desk.cluster.helper(host, "muster-volumes").unwrap();
                let _confined = Cgroup::confine(server, 16 << 20);
                self.desk.cli("muster exec shop -- sh -c 'head -c 400000000 /dev/zero | tr \"\\0\" x >data/large; sync data/large; rm data/large'");
            }
            Fault::KilledServer => assert!(self.desk.cluster.kill_helper(host, "muster-volumes")),
            Fault::HungServer => {
                self.desk.shell(&format!(
                    "kill -STOP {}",
                    self.desk.cluster.helper(host, "muster-volumes").unwrap()
                ));
            }
        }
        let stopped: Vec<_> = (1..=3).filter(|node| !self.desk.cluster.running().contains(node)).collect();
        stopped.iter().for_each(|node| self.desk.cluster.begin(*node).unwrap());
        self.await_progress().await;
        let is_whole = || async {
            let cluster = self.desk.cluster.client().cluster().await?;
            ensure!(cluster.failures_tolerated == Some(1), "{cluster:?}");
            let nodes = self.desk.cluster.client().nodes().await?;
            ensure!(nodes.len() == 3 && nodes.iter().all(|node| node.condition == "ready"), "{nodes:?}");
            Ok(())
        };
        until_within("all nodes are back", DEADLINE, is_whole).await.unwrap();
    }

    async fn check(&self, rows: &BTreeSet<String>) {
        let kept = self.desk.get("").await.split(',').map(str::to_owned).collect();
        assert_eq!(rows - &kept, BTreeSet::new(), "SQLite has lost these");
        let history =
            self.desk.cli(&format!("{EXEC} psql -At -c 'select trim(filler) from pgbench_history'")).0;
        let kept = history.lines().map(str::to_owned).collect();
        assert_eq!(&self.committed - &kept, BTreeSet::new(), "PostgreSQL has lost these");
        self.desk.cli(&format!("{EXEC} pg_amcheck --install-missing --heapallindexed postgres"));
        self.desk.cli("muster volume snapshot shop/data");
        self.desk.rows_in(self.desk.volume(|_| true).await.snapshots[0].number);

        let mounter = self.desk.cluster.helper(self.host().await, "muster-mounts").unwrap();
        let (device, top) = device_of(mounter).unwrap();
        let device = device.display();
        let top = top.display();
        self.desk.shell(&format!(
            "fsfreeze -f {top}/; e2fsck -fn {device}; status=$?; fsfreeze -u {top}/; exit $status"
        ));
    }
}

/// The device that a mounter has open, and the top directory of its file system.
fn device_of(mounter: i32) -> Option<(PathBuf, PathBuf)> {
    let open: Vec<_> =
        fs::read_dir(format!("/proc/{mounter}/fd")).ok()?.flatten().map(|it| it.path()).collect();
    let targets = open.iter().filter_map(|path| fs::read_link(path).ok());
    let device = targets.into_iter().find(|target| target.to_string_lossy().starts_with("/dev/loop"))?;
    Some((device, open.into_iter().find(|path| path.is_dir())?))
}

/// Limits the memory of a process, which includes the files that it caches.
struct Cgroup(PathBuf);

impl Cgroup {
    fn confine(pid: i32, bytes: u64) -> Cgroup {
        let first_version = PathBuf::from("/sys/fs/cgroup/memory");
        let limit = if first_version.is_dir() { "memory.limit_in_bytes" } else { "memory.max" };
        let root = if first_version.is_dir() { first_version } else { "/sys/fs/cgroup".into() };
        let cgroup = Cgroup(root.join(format!("muster-test-{pid}")));
        fs::create_dir(&cgroup.0).unwrap();
        fs::write(cgroup.0.join(limit), bytes.to_string()).unwrap();
        fs::write(cgroup.0.join("cgroup.procs"), pid.to_string()).unwrap();
        cgroup
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        for pid in fs::read_to_string(self.0.join("cgroup.procs")).unwrap_or_default().lines() {
            let _has_ended = fs::write(self.0.with_file_name("cgroup.procs"), pid);
        }
        let _is_empty_now = fs::remove_dir(&self.0);
    }
}

async fn loses_nothing(mut faults: Vec<Fault>) {
    let seed = std::env::var("MUSTER_VOLUME_SEED").map_or(1, |seed| seed.parse().unwrap());
    Rng::new(seed, 0).shuffle(&mut faults);
    let mut run = Run::start().await;
    let clients = [1, 2, 3].map(|node| run.desk.cluster.client_at(node));
    let load = Load::start(clients.len(), Duration::from_millis(100), move |worker, turn| {
        let client = clients[worker].clone();
        let row = format!("{worker}-{turn}");
        async move {
            let added = client.invoke("shop", Request::get().path(format!("/add/{row}")));
            (timeout(Duration::from_secs(5), added).await.ok()?.ok()?.status == 200).then_some(row)
        }
    });
    run.await_progress().await;
    for fault in faults {
        run.inject(fault).await;
    }
    let rows: BTreeSet<_> = load.stop().await.into_iter().filter_map(|outcome| outcome.value).collect();
    assert!(rows.len() > 50, "{rows:?}");
    run.check(&rows).await;
    eprintln!("{} rows and {} transactions were acknowledged", rows.len(), run.committed.len());
}

#[test(slow, needs(NETWORK, SANDBOX, PYTHON, ROOT, LOOP, FUSE, POSTGRESQL))]
#[ignore = "left to .ci/full: runs databases under faults"]
async fn databases_keep_each_commit_when_hosts_are_lost() {
    loses_nothing(vec![Fault::PowerCut, Fault::PowerCutOfAll, Fault::WipedHost, Fault::Partition]).await;
}

#[test(slow, needs(NETWORK, SANDBOX, PYTHON, ROOT, LOOP, FUSE, POSTGRESQL))]
#[ignore = "left to .ci/full: runs databases under faults"]
async fn databases_keep_each_commit_when_hosts_are_impaired() {
    use Fault::{FullDisk, HungServer, KilledServer, MemoryPressure, SlowFollower};
    loses_nothing(vec![SlowFollower, FullDisk, MemoryPressure, KilledServer, HungServer]).await;
}
