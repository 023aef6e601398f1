//! Large packages, which are uploaded and stored in pieces.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::ensure;
use bytes::Bytes;
use muster_chaos::cluster::programs;
use muster_chaos::{Cluster, Engine, Settings};
use muster_client::Client;
use muster_pieces::{Manifest, Piece, compress, digest_of};
use muster_testing::wait::until;
use muster_testing::{DOCKER, Need};

use super::projects::Desk;
use crate::needs::SANDBOX;

const MIB: u64 = 1 << 20;
const SPEC: &str = "command = ['sh', '-c', 'cat weights data/* line | md5sum']\nprotocol = 'stdio'\n";

/// A large file behind a link, and more small files than an archive takes.
fn write_project(desk: &Desk) {
    desk.write("a", &[("function.toml", SPEC), ("line", "1")]);
    desk.shell(
        "cd a; mkdir data; head -c 17M /dev/urandom >blob; ln -s blob weights
         for n in 1 2 3 4; do head -c 1M /dev/urandom >data/$n; done",
    );
}

/// Deploys the project, checks what the function reads, and returns the new bytes of packages.
async fn deploy(desk: &Desk) -> u64 {
    let client = desk.cluster.client();
    let stored = async || client.packages().await.unwrap().iter().map(|package| package.bytes).sum::<u64>();
    let before = stored().await;
    assert_eq!(desk.up("a", &[]).0, desk.shell("cd a; cat weights data/* line | md5sum").0.trim());
    stored().await - before
}

async fn store_only_changes(engine: Engine) -> Desk {
    let desk = Desk::new(engine).await;
    write_project(&desk);
    assert!(deploy(&desk).await > 21 * MIB);
    desk.write("a", &[("line", "2")]);
    assert!(deploy(&desk).await < MIB / 16);
    desk.shell("head -c 16M /dev/zero >a/more");
    assert!(deploy(&desk).await < MIB / 16);
    desk
}

async fn share_files(engine: Engine) {
    let desk = store_only_changes(engine).await;
    let copies =
        format!("find {} -type f -name blob -printf '%i\\n' | sort -u", desk.cluster.dir().display());
    assert_eq!(desk.shell(&copies).0.lines().count(), 1);

    let client = desk.cluster.client();
    let digest = client.function("a").await.unwrap().spec.package.unwrap();
    let download = client.package_content(&digest).await.unwrap().bytes().await.unwrap();
    fs::write(desk.dir.path().join("download"), download).unwrap();
    desk.shell("mkdir b; tar -xzf download -C b; diff -r a/data b/data; test -s b/.muster/dependencies");
}

#[test]
#[ignore = "left to .ci/full: keeps its nodes busy for a long time"]
async fn processes_share_the_files_of_versions() {
    share_files(Engine::Process).await;
}

#[test(needs(SANDBOX))]
#[ignore = "left to .ci/full: keeps its nodes busy for a long time"]
async fn sandboxes_share_the_files_of_versions() {
    share_files(Engine::Sandbox).await;
}

#[test(slow, needs(DOCKER))]
#[ignore = "left to .ci/full: depends on the speed of Docker"]
async fn containers_run_from_pieces() {
    store_only_changes(Engine::Docker).await;
}

#[test]
#[ignore = "left to .ci/full: keeps its nodes busy for a long time"]
async fn a_directory_is_applied_again_with_the_same_large_files() {
    let desk = Desk::with(Settings::default()).await;
    write_project(&desk);
    let said = desk.shell("muster apply . --wait; echo 2 >a/line; muster apply . --wait").1;
    assert!(said.contains("already has the large files"), "{said}");
    assert_eq!(deploy(&desk).await, 0);
}

#[test]
async fn what_cannot_fit_is_refused_with_its_largest_parts() {
    let desk = Desk::with(Settings::default().set("packages.max_mb", 8)).await;
    write_project(&desk);
    let refusal = |line: &str| desk.shell(&format!("{line}; if muster up a 2>&1; then exit 1; fi")).0;
    let said = refusal("true");
    assert!(said.contains("packages.max_mb") && said.contains("parts are blob (17"), "{said}");
    let said = refusal("truncate -s 900G a/huge");
    assert!(said.contains("parts are huge (900") && said.contains(".musterignore"), "{said}");
    assert_eq!(desk.cluster.client().packages().await.unwrap(), []);
}

/// A package that a test uploads itself. Each file has 1 KiB, and is one piece.
struct Upload {
    digest: String,
    manifest: Bytes,
    files: BTreeMap<String, Bytes>,
}

impl Upload {
    fn of(names: &[&str]) -> Upload {
        let piece = |name: &&str| {
            let mut header = tar::Header::new_gnu();
            header.set_mode(0o644);
            header.set_size(1024);
            let mut tar = tar::Builder::new(Vec::new());
            tar.append_data(&mut header, name, &[b'.'; 1024][..]).unwrap();
            compress(tar.get_ref()).unwrap()
        };
        let pieces: Vec<(Piece, Vec<u8>)> = names.iter().map(piece).collect();
        let manifest = Manifest::new(None, pieces.iter().map(|(piece, _)| vec![*piece]).collect()).to_bytes();
        let files = pieces.into_iter().map(|(piece, file)| (piece.digest.to_string(), file.into())).collect();
        Upload { digest: digest_of(&manifest).to_string(), manifest: manifest.into(), files }
    }

    async fn missing(&self, client: &Client) -> Vec<String> {
        client.put_manifest(&self.digest, self.manifest.clone()).await.unwrap().missing
    }

    async fn send(&self, client: &Client, digests: &[String]) {
        for digest in digests {
            client.put_piece(digest, self.files[digest].clone()).await.unwrap();
        }
    }

    /// Returns how many pieces were sent.
    async fn store(&self, client: &Client) -> usize {
        let missing = self.missing(client).await;
        self.send(client, &missing).await;
        assert!(self.missing(client).await.is_empty());
        missing.len()
    }

    /// The function `list` responds with the names of the files.
    fn deploy(&self, desk: &Desk, more: &str) {
        let spec = format!(
            "command = ['sh', '-c', 'echo *']\nprotocol = 'stdio'\npackage = '{}'\n{more}",
            self.digest
        );
        desk.write("list", &[("function.toml", &spec)]);
        desk.shell("muster deploy list");
    }
}

fn file_of(cluster: &Cluster, n: u64, digest: &str) -> PathBuf {
    cluster.dir().join(format!("node{n}/packages/{}.package", digest.trim_start_matches("sha256:")))
}

async fn three_nodes(settings: Settings) -> Desk {
    Desk { cluster: Cluster::start(settings.patient()).await.unwrap(), dir: tempfile::tempdir().unwrap() }
}

async fn lists(cluster: &Cluster, n: u64, names: &str) {
    let served = || async {
        let answer = cluster.invoke(n, cluster.root_key(), "list", "").await?;
        ensure!(answer.status == 200 && format!("{answer:?}").contains(names), "{answer:?}");
        Ok(())
    };
    until("the function lists its files", served).await.unwrap();
}

#[test]
async fn an_upload_continues_through_other_nodes_and_outlasts_its_last_one() {
    let desk = three_nodes(Settings::default()).await;
    let cluster = &desk.cluster;
    let upload = Upload::of(&["a", "b", "c"]);
    let missing = upload.missing(&cluster.client_at(2)).await;
    upload.send(&cluster.client_at(2), &missing[..1]).await;
    cluster.kill(2).unwrap();
    cluster.restart(2).await.unwrap();
    let wrong = cluster.client_at(2).put_piece(&missing[1], upload.files[&missing[0]].clone()).await;
    assert_eq!(wrong.unwrap_err().status(), Some(400));
    assert_eq!(upload.missing(&cluster.client_at(2)).await, missing[1..]);
    upload.send(&cluster.client_at(2), &missing[1..2]).await;
    let is_known = || async {
        ensure!(
            cluster.client_at(3).put_manifest(&upload.digest, upload.manifest.clone()).await?.missing
                == missing[2..]
        );
        Ok(())
    };
    until("another node finds the pieces", is_known).await.unwrap();
    assert_eq!(upload.store(&cluster.client_at(3)).await, 1);
    upload.deploy(&desk, "");
    cluster.kill(3).unwrap();
    lists(cluster, 1, "a b c").await;
}

#[test]
async fn an_account_can_neither_use_nor_detect_the_pieces_of_another() {
    let desk = Desk::with(Settings::default()).await;
    let root = desk.cluster.client();
    let secret = Upload::of(&["a", "b"]);
    let absent = Upload::of(&["c", "d"]);
    secret.store(&root).await;
    let key = desk.shell("muster accounts create eve --role developer --key-file key >&2; cat key").0;
    let eve = Client::new([desk.cluster.url(1)], Some(muster_client::Key::new(key.trim()).unwrap())).unwrap();
    for upload in [&secret, &absent] {
        assert_eq!(upload.missing(&eve).await.len(), 2);
        let digest = &upload.digest;
        let manifest = upload.manifest.clone();
        let as_archive =
            eve.put_package(digest, manifest.len() as u64, futures_util::stream::iter([Ok(manifest)])).await;
        assert!(as_archive.as_ref().unwrap_err().to_string().contains("is a manifest"), "{as_archive:?}");
        for digest in upload.files.keys().chain([digest]) {
            assert_eq!(eve.package_content(digest).await.err().and_then(|error| error.status()), Some(404));
        }
    }
    assert_eq!(secret.store(&eve).await, 2);
    assert_eq!(Upload::of(&["a", "b", "c"]).store(&eve).await, 1);
    assert_eq!(eve.limits("eve").await.unwrap().used.package_bytes, Some(3 * 1536));

    // The dashboard's editor does this with the dependencies of a function that belongs to somebody else.
    absent.store(&eve).await;
    root.put_package(&absent.digest, 0, futures_util::stream::empty()).await.unwrap();
    assert_eq!(root.limits("root").await.unwrap().used.package_bytes, Some(4 * 1536));
}

#[test]
#[ignore = "left to .ci/full: depends on short timeouts"]
async fn a_piece_stays_and_counts_while_any_package_lists_it() {
    let desk = Desk::with(Settings::default().set("packages.keep_unused_seconds", 5)).await;
    let client = desk.cluster.client();
    let old = Upload::of(&["a", "b"]);
    let new = Upload::of(&["b", "c"]);
    assert_eq!((old.store(&client).await, new.store(&client).await), (2, 1));
    new.deploy(&desk, "");
    let settled = || async {
        for digest in old.files.keys().chain(new.files.keys()) {
            ensure!(file_of(&desk.cluster, 1, digest).exists() == new.files.contains_key(digest), "{digest}");
        }
        let used = client.limits("root").await?.used.package_bytes;
        ensure!(used == Some(2 * 1536), "{used:?}");
        Ok(())
    };
    until("only the new package is left", settled).await.unwrap();
    lists(&desk.cluster, 1, "b c").await;
}

#[test]
async fn a_host_unpacks_only_what_it_may_run() {
    let desk = Desk::with(Settings::default()).await;
    let elsewhere = Upload::of(&["elsewhere"]);
    let here = Upload::of(&["here"]);
    for upload in [&elsewhere, &here] {
        upload.store(&desk.cluster.client()).await;
    }
    elsewhere.deploy(&desk, "placement.disk = 'large'");
    desk.shell("sed -i s/\\'list/\\'other/ list/function.toml; muster deploy list");
    here.deploy(&desk, "");
    lists(&desk.cluster, 1, "here").await;
    assert_eq!(desk.shell(&format!("find {} -name elsewhere", desk.cluster.dir().display())).0, "");
}

#[test]
async fn a_damaged_piece_is_fetched_from_another_node_and_a_lost_one_is_uploaded_again() {
    let desk = three_nodes(Settings::default()).await;
    let cluster = &desk.cluster;
    let upload = Upload::of(&["a", "b"]);
    upload.store(&cluster.client_at(1)).await;
    let (digest, content) = upload.files.first_key_value().unwrap();
    let files = [1, 2, 3].map(|n| file_of(cluster, n, digest));
    let everywhere = || async {
        ensure!(files.iter().all(|file| fs::read(file).is_ok_and(|found| found == *content)));
        Ok(())
    };
    until("every voter has the piece", everywhere).await.unwrap();
    fs::write(&files[0], vec![0; content.len()]).unwrap();
    cluster.client_at(1).package_content(&upload.digest).await.unwrap().bytes().await.unwrap();
    everywhere().await.unwrap();

    files.iter().for_each(|file| fs::write(file, "").unwrap());
    assert_eq!(cluster.client_at(1).package(&upload.digest).await.unwrap(), None);
    assert_eq!(upload.store(&cluster.client_at(1)).await, 1);
    upload.deploy(&desk, "");
    lists(cluster, 1, "a b").await;
}

#[test]
#[ignore = "left to .ci/full: restarts the whole cluster several times"]
async fn backups_contain_each_piece_once() {
    let desk = store_only_changes(Engine::Process).await;
    let cluster = &desk.cluster;
    let path = |name| desk.dir.path().join(name);
    desk.shell("muster cluster backup whole; muster cluster backup without --no-packages");
    assert!((21 * MIB..22 * MIB).contains(&path("whole").metadata().unwrap().len()));
    for (archive, has_old_disk, lacks_packages) in
        [("whole", false, false), ("without", true, false), ("without", false, true)]
    {
        cluster.kill(1).unwrap();
        desk.shell(&format!("rm -rf old; mv {}/node1 old; chmod -R u+w old", cluster.dir().display()));
        let mut restore = Command::new(programs::built().join("muster-node"));
        restore.args(["restore", "--archive"]).arg(path(archive)).arg("--config").arg(cluster.config_file(1));
        if has_old_disk {
            restore.arg("--packages").arg(path("old"));
        }
        let said = super::done(&restore.output().unwrap()).0;
        assert_eq!(said.contains("function a: sha256:"), lacks_packages, "{said}");
        cluster.begin(1).unwrap();
        until("the restored node is ready", || async { Ok(cluster.client_at(1).readyz().await?) })
            .await
            .unwrap();
        let (response, said) = desk.up("a", &[]);
        assert_eq!(response, desk.shell("cd a; cat weights data/* line | md5sum").0.trim());
        assert_eq!(said.contains("uploading"), lacks_packages, "{said}");
    }
}

/// Runs a command while a lease blocks all other processes that open a file, as a very slow disk would.
const WITH_STALLED_FILE: &str = "
import fcntl, signal, subprocess, sys, time
signal.signal(signal.SIGIO, signal.SIG_IGN)
with open(sys.argv[1]) as file:
    for _ in range(600):
        try:
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
            sys.exit(subprocess.call(sys.argv[2:]))
        except BlockingIOError:
            time.sleep(0.1)
sys.exit('another process keeps the file open')
";

#[test(needs(Need::program("python3")))]
#[ignore = "left to .ci/full: waits as long as a deployment does"]
async fn a_deployment_responds_in_time_although_its_package_is_slow_to_read() {
    let desk = Desk::new(Engine::Process).await;
    let upload = Upload::of(&["a"]);
    upload.store(&desk.cluster.client()).await;
    let spec = format!("command = ['sh', '-c', 'echo *']\nprotocol = 'stdio'\npackage = '{}'", upload.digest);
    desk.write("list", &[("function.toml", &spec), ("stall.py", WITH_STALLED_FILE)]);
    let piece = file_of(&desk.cluster, 1, upload.files.keys().next().unwrap());
    desk.shell(&format!(
        "unset MUSTER_TIMEOUT; python3 list/stall.py {} muster deploy list",
        piece.display()
    ));
    assert_eq!(desk.shell("muster invoke list -X GET").0.trim(), "a");
}
