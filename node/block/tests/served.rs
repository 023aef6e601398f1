//! Real ext4 on a loop device, on the real server. The followers are logs in this process.

#![expect(clippy::unwrap_used, reason = "test code may panic")]

#[macro_use]
extern crate muster_testing;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use muster_block::protocol::{Append, Epoch, take};
use muster_block::{
    BLOCK_BYTES, Checkpoint, CheckpointDraft, Cluster, HostedImage, LogFiles, LogWriter, Opening, Position,
    server,
};
use muster_core::ids::{CopyId, NodeId, PackageDigest, VolumeId};
use muster_pieces::{Piece, Store};
use muster_sandbox::disk::LoopDevices;
use muster_testing::wait::{DEADLINE, done, holds};
use muster_testing::{Need, ROOT};
use parking_lot::Mutex;
use rustix::mount::{self, FsMountFlags, FsOpenFlags, MountAttrFlags};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::task::{JoinHandle, block_in_place, spawn_blocking};

const DEVICES: Need = Need::new("fuse", || {
    let lacking = ["/dev/fuse", "/dev/loop-control"].into_iter().find(|path| File::open(path).is_err());
    lacking.map(|path| format!("{path} cannot be opened"))
});
const MKFS: Need = Need::new("e2fsprogs", || muster_testing::failure_of("mkfs.ext4 -V"));
const BLOCKS: u32 = 16_384;
const HOST: NodeId = NodeId(1);

/// Commits rows, and prints the number of each one after its commit.
const WRITER: &str = "import sqlite3
db = sqlite3.connect('db', isolation_level=None)
db.execute('pragma journal_mode = wal')
db.execute('create table if not exists rows (id integer primary key, data)')
while True:
    print(db.execute('insert into rows (data) values (randomblob(3000))').lastrowid, flush=True)
";
const READER: &str = "import sqlite3
db = sqlite3.connect('db')
assert db.execute('pragma integrity_check').fetchall() == [('ok',)]
count, last = db.execute('select count(*), max(id) from rows').fetchone()
assert count == last
print(last)
";

fn main() -> std::process::ExitCode {
    muster_block::run_if_asked();
    muster_testing::run("tests")
}

/// The store of blobs, Raft and the followers.
#[derive(Clone)]
struct Others(Arc<Inner>);

struct Inner {
    pieces: Mutex<BTreeMap<PackageDigest, Vec<u8>>>,
    read_bytes: AtomicU64,
    epoch: Mutex<Epoch>,
    /// Only those that can be reached.
    followers: Mutex<BTreeMap<NodeId, LogWriter>>,
}

impl Store for Others {
    fn read(&mut self, piece: Piece) -> io::Result<Vec<u8>> {
        self.0.read_bytes.fetch_add(piece.unpacked_bytes, SeqCst);
        self.0.pieces.lock().get(&piece.digest).cloned().ok_or(io::ErrorKind::NotFound.into())
    }

    fn write(&mut self, digest: PackageDigest, file: &[u8]) -> io::Result<()> {
        self.0.pieces.lock().insert(digest, file.to_vec());
        Ok(())
    }
}

impl Cluster for Others {
    async fn append(&self, follower: NodeId, append: Append) -> Option<Position> {
        block_in_place(|| {
            let mut followers = self.0.followers.lock();
            let epoch = self.0.epoch.lock().clone();
            take(Some(&epoch), followers.get_mut(&follower)?, &append).unwrap().ok()
        })
    }

    fn store(&self) -> Box<dyn Store + Send> {
        Box::new(self.clone())
    }
}

struct Volume {
    directory: TempDir,
    others: Others,
    checkpoint: Arc<Checkpoint>,
    image: Option<HostedImage>,
    mount: Option<OwnedFd>,
}

impl Volume {
    async fn new() -> Volume {
        let directory = TempDir::new().unwrap();
        let epoch = Epoch { id: CopyId(0), host: HOST, followers: [].into(), checkpoint: 0, is_sealed: true };
        let inner = Inner {
            pieces: Mutex::default(),
            read_bytes: 0.into(),
            epoch: epoch.into(),
            followers: Mutex::default(),
        };
        let mut others = Others(Arc::new(inner));
        let path = directory.path().join("made");
        run(Command::new("mkfs.ext4").args(["-q", "-b", "4096"]).arg(&path).arg(BLOCKS.to_string()));
        let mut draft = CheckpointDraft::new(Checkpoint::empty(BLOCKS), &mut others);
        draft.write(0, &fs::read(path).unwrap()).unwrap();
        let checkpoint = Arc::new(draft.finish(VolumeId(1)).unwrap().checkpoint);
        let mut volume = Volume { directory, others, checkpoint, image: None, mount: None };
        volume.open().await;
        volume
    }

    fn epoch(&self) -> Epoch {
        self.others.0.epoch.lock().clone()
    }

    fn commit(&self, change: impl FnOnce(&mut Epoch)) {
        change(&mut self.others.0.epoch.lock());
        self.image.iter().for_each(|image| image.observe(Some(&self.epoch())));
    }

    fn log_of(&self, node: u64) -> LogFiles {
        let epoch = self.epoch().id;
        let directory = self.directory.path().join(format!("{epoch}.{node}"));
        fs::create_dir_all(&directory).unwrap();
        LogFiles { directory, epoch }
    }

    fn connect(&self, follower: u64) {
        let log = self.log_of(follower).writer().unwrap();
        self.others.0.followers.lock().insert(NodeId(follower), log);
    }

    fn cut_off(&self, follower: u64) {
        self.others.0.followers.lock().remove(&NodeId(follower));
    }

    fn opening(&self) -> Opening {
        Opening {
            server_directory: self.directory.path().to_owned(),
            log_directory: self.log_of(HOST.0).directory,
            epoch: self.epoch(),
            checkpoint: Arc::clone(&self.checkpoint),
        }
    }

    /// Begins the next epoch, and mounts it.
    async fn open(&mut self) {
        let id = CopyId(self.epoch().id.0 + 1);
        let followers = [2, 3].map(NodeId).into();
        self.commit(|epoch| *epoch = Epoch { id, host: HOST, followers, checkpoint: 0, is_sealed: false });
        [2, 3].into_iter().for_each(|follower| self.connect(follower));
        let program = std::env::current_exe().unwrap();
        let (image, file) = HostedImage::create(program, self.opening(), self.others.clone()).await.unwrap();
        self.image = Some(image);
        self.mount = Some(block_in_place(|| {
            let device = LoopDevices::open().unwrap().attach_with_blocks(&file, 4096).unwrap();
            let context = mount::fsopen("ext4", FsOpenFlags::FSOPEN_CLOEXEC).unwrap();
            mount::fsconfig_set_string(&context, "source", &device.path).unwrap();
            mount::fsconfig_set_flag(&context, "discard").unwrap();
            mount::fsconfig_set_flag(&context, "noinit_itable").unwrap();
            mount::fsconfig_create(&context).unwrap();
            mount::fsmount(context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty()).unwrap()
        }));
    }

    fn path(&self, name: &str) -> PathBuf {
        format!("/proc/{}/fd/{}/{name}", std::process::id(), self.mount.as_ref().unwrap().as_raw_fd()).into()
    }

    fn write_synced(&self, name: &str, content: Vec<u8>) -> JoinHandle<io::Result<()>> {
        let path = self.path(name);
        spawn_blocking(move || {
            let mut file = File::create(path)?;
            file.write_all(&content)?;
            file.sync_all()
        })
    }

    /// Returns when the log has grown, and shows that the write does not return.
    async fn write_in_vain(&self, name: &str) -> JoinHandle<io::Result<()>> {
        let end = || self.log_of(HOST.0).reader().end_after(self.epoch().checkpoint).unwrap();
        let before = end();
        let mut writing = self.write_synced(name, b"waits".into());
        holds(|| end() > before).await;
        tokio::time::timeout(Duration::from_millis(300), &mut writing).await.unwrap_err();
        writing
    }

    fn fold(&mut self, member: u64, end: Position) -> u64 {
        let mut store = self.others.clone();
        let mut draft = CheckpointDraft::new(Checkpoint::clone(&self.checkpoint), &mut store);
        block_in_place(|| draft.apply(&mut self.log_of(member).reader(), self.epoch().checkpoint..end))
            .unwrap();
        draft.compact().unwrap();
        let stored = draft.finish(VolumeId(1)).unwrap();
        self.checkpoint = Arc::new(stored.checkpoint);
        stored.added_bytes
    }

    fn take_checkpoint(&mut self) {
        let end = self.image.as_ref().unwrap().end();
        self.fold(HOST.0, end);
        self.image.as_ref().unwrap().read_from(Arc::clone(&self.checkpoint));
        self.commit(|epoch| epoch.checkpoint = end);
        self.log_of(HOST.0).drop_before(end).unwrap();
    }

    /// Seals the epoch, continues from the logs of these members, and checks the file system.
    async fn fail_over(&mut self, members: [u64; 2]) {
        self.commit(|epoch| epoch.is_sealed = true);
        self.others.0.followers.lock().clear();
        block_in_place(|| self.mount = None);
        self.image = None;
        let epoch = self.epoch();
        let end_of =
            |node: u64| (NodeId(node), self.log_of(node).reader().end_after(epoch.checkpoint).unwrap());
        let ends = BTreeMap::from(members.map(end_of));
        assert!(epoch.is_covered_by(&ends));
        let (member, end) = ends.into_iter().max_by_key(|(_, end)| *end).unwrap();
        self.fold(member.0, end);

        let path = self.directory.path().join("checked");
        let file = File::create(&path).unwrap();
        file.set_len(u64::from(BLOCKS) * 4096).unwrap();
        let write = |blocks: muster_block::Blocks, data: &[u8]| {
            file.write_all_at(data, u64::from(blocks.start) * 4096)
        };
        self.checkpoint.for_each(&mut self.others, write).unwrap();
        run(Command::new("e2fsck").args(["-p", "-E", "journal_only"]).arg(&path));
        run(Command::new("e2fsck").arg("-fn").arg(&path));
        self.others.0.read_bytes.store(0, SeqCst);
        self.open().await;
    }

    async fn server_pid(&self) -> rustix::process::Pid {
        let server =
            tokio::net::UnixStream::connect(self.directory.path().join("server-1.sock")).await.unwrap();
        rustix::process::Pid::from_raw(server.peer_cred().unwrap().pid().unwrap()).unwrap()
    }

    async fn kill_server(&self) {
        rustix::process::kill_process(self.server_pid().await, rustix::process::Signal::KILL).unwrap();
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        block_in_place(|| tokio::runtime::Handle::current().block_on(self.kill_server()));
    }
}

fn run(command: &mut Command) -> String {
    let output = block_in_place(|| command.output()).unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{command:?}: {text}{}", String::from_utf8_lossy(&output.stderr));
    text
}

fn noise(bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    io::Read::read_exact(&mut File::open("/dev/urandom").unwrap(), &mut noise).unwrap();
    noise
}

/// SQLite resolves the links in a path, so it needs a mount that has one.
fn python_in(volume: &Volume, script: &str) -> Command {
    let device = rustix::fs::fstat(volume.mount.as_ref().unwrap()).unwrap().st_dev;
    let name =
        fs::read_link(format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device)))
            .unwrap();
    let device = muster_sandbox::disk::block_device(name.file_name().unwrap().to_str().unwrap()).unwrap();
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "sh", "-ec", "mount $0 /mnt; cd /mnt; exec python3 -c \"$1\""])
        .arg(device)
        .arg(script);
    command
}

#[test(needs(ROOT, DEVICES, MKFS, Need::program("python3")))]
async fn sqlite_keeps_each_commit_when_its_host_is_lost() {
    let mut volume = Volume::new().await;
    for lagging in [2, 3, 2] {
        let mut writer = tokio::process::Command::from(python_in(&volume, WRITER));
        let mut writer =
            writer.stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true).spawn().unwrap();
        let mut commits = BufReader::new(writer.stdout.take().unwrap()).lines();
        let mut acknowledged: u64 = 0;
        let mut count = 0;
        while let Some(line) = done(commits.next_line()).await.unwrap() {
            acknowledged = line.parse().unwrap();
            count += 1;
            match count {
                20 | 80 => volume.cut_off(lagging),
                40 => volume.take_checkpoint(),
                60 => volume.connect(lagging),
                100 => volume.kill_server().await,
                _ => {}
            }
        }
        assert!(count >= 100, "the writer has failed early");
        done(writer.wait()).await.unwrap();
        assert!(done(volume.image.as_ref().unwrap().ended()).await.contains("server has ended"));
        volume.fail_over([2, 3]).await;
        let found: u64 = run(&mut python_in(&volume, READER)).trim().parse().unwrap();
        assert!(found >= acknowledged, "{found} of {acknowledged} rows");
    }
}

#[test(needs(ROOT, DEVICES, MKFS))]
async fn a_flush_waits_for_a_majority_and_fails_after_a_seal() {
    let mut volume = Volume::new().await;
    volume.cut_off(2);
    done(volume.write_synced("first", b"1".into())).await.unwrap().unwrap();
    volume.cut_off(3);
    let writing = volume.write_in_vain("second").await;
    volume.connect(2);
    done(writing).await.unwrap().unwrap();

    // The host is cut off from Raft, and does not know of the seal.
    volume.others.0.epoch.lock().is_sealed = true;
    let writing = volume.write_in_vain("third").await;
    volume.commit(|_| {});
    done(writing).await.unwrap().unwrap_err();
    volume.fail_over([2, 3]).await;
    assert_eq!(block_in_place(|| fs::read(volume.path("second"))).unwrap(), b"waits");
}

#[test(needs(ROOT, DEVICES, MKFS))]
async fn an_image_outlives_its_node_and_ends_with_its_mount() {
    let mut volume = Volume::new().await;
    done(volume.write_synced("during", b"1".into())).await.unwrap().unwrap();
    volume.image = None;
    let writing = volume.write_in_vain("during").await;
    volume.image = HostedImage::resume(volume.opening(), volume.others.clone()).await.unwrap();
    done(writing).await.unwrap().unwrap();

    block_in_place(|| volume.mount = None);
    done(volume.image.as_ref().unwrap().ended()).await;
    let opening = volume.opening();
    let has_ended = async {
        while HostedImage::resume(opening.clone(), volume.others.clone()).await.unwrap().is_some() {
            tokio::task::yield_now().await;
        }
    };
    done(has_ended).await;
    let program = std::env::current_exe().unwrap();
    let refused = HostedImage::create(program, opening, volume.others.clone()).await.unwrap_err();
    assert!(refused.to_string().contains("cannot continue"), "{refused}");
}

#[test(needs(ROOT, DEVICES, MKFS))]
async fn new_followers_take_over_while_the_old_ones_are_gone() {
    let mut volume = Volume::new().await;
    [2, 3].into_iter().for_each(|follower| volume.cut_off(follower));
    let writing = volume.write_in_vain("file").await;
    let image = volume.image.as_ref().unwrap();
    let followers = || [4, 5].map(NodeId).into();
    let propose = || async { volume.commit(|epoch| epoch.followers = followers()) };
    assert!(!image.change_followers(followers(), Duration::from_millis(100), propose()).await);
    volume.connect(4);
    assert!(image.change_followers(followers(), DEADLINE, propose()).await);
    done(writing).await.unwrap().unwrap();
    volume.fail_over([4, 5]).await;
    assert_eq!(block_in_place(|| fs::read(volume.path("file"))).unwrap(), b"waits");
}

#[test(needs(ROOT, DEVICES, MKFS))]
async fn blocks_load_on_demand_and_deleted_ones_leave_the_checkpoint() {
    let mut volume = Volume::new().await;
    let content = noise(30 << 20);
    done(volume.write_synced("large", content.clone())).await.unwrap().unwrap();
    volume.fail_over([1, 2]).await;
    assert!(volume.others.0.read_bytes.load(SeqCst) < 15 << 20);
    assert!(block_in_place(|| fs::read(volume.path("large"))).unwrap() == content);

    block_in_place(|| fs::remove_file(volume.path("large"))).unwrap();
    let is_small = async {
        loop {
            volume.write_synced("small", b"1".into()).await.unwrap().unwrap();
            volume.take_checkpoint();
            let mut blocks = 0;
            let count = |extent: muster_block::Blocks, _: &[u8]| {
                blocks += extent.len();
                Ok(())
            };
            volume.checkpoint.for_each(&mut volume.others, count).unwrap();
            if blocks * BLOCK_BYTES < 5 << 20 {
                break;
            }
        }
    };
    done(is_small).await;
}

#[test(needs(ROOT, DEVICES, MKFS))]
async fn a_dismissed_server_lets_apps_save_without_a_node() {
    let mut volume = Volume::new().await;
    done(volume.write_synced("file", b"1".into())).await.unwrap().unwrap();
    volume.image = None;
    let writing = volume.write_in_vain("file").await;
    server::dismiss(volume.directory.path()).await;
    done(writing).await.unwrap().unwrap();
    assert!(HostedImage::resume(volume.opening(), volume.others.clone()).await.unwrap().is_none());
    volume.fail_over([1, 2]).await;
    assert_eq!(block_in_place(|| fs::read(volume.path("file"))).unwrap(), b"waits");
}
