//! An app that keeps an SQLite database and uploads in volumes.

mod backups;
mod chaos;
mod databases;
mod fence;
mod hosts;
mod imports;
mod intact;
mod keep;
mod keeping;
mod logs;
mod outside;
mod replicated;
mod writers;

use anyhow::{Context, Result, ensure};
use http::Method;
use muster_api::{Role, Volume};
use muster_chaos::cluster::{InstanceSignal, NodeHttpResponse, send};
use muster_chaos::{Cluster, Engine, Settings};
use muster_testing::wait::{DEADLINE, until};
use muster_testing::{DOCKER, Need, ROOT};
use tempfile::TempDir;

use super::projects::{Desk, PYTHON};
use crate::needs::SANDBOX;

const APP: &str = include_str!("app.py");
const COMMAND: &str = "command = ['python3', 'app.py']\nconcurrency = 8\n";
const DATA: &str = "[[volumes]]\nname = 'data'\npath = 'data'\nsize_mb = 16\n";
/// Like `DATA`, without replication.
const PLAIN: &str = "[[volumes]]\nname = 'data'\npath = 'data'\nsize_mb = 16\ndurability = 'snapshot'\n";
const LOOP: Need = Need::new("root", || {
    (!std::path::Path::new("/dev/loop-control").exists()).then(|| "there are no loop devices".to_owned())
});

impl Desk {
    async fn of_three(settings: Settings) -> Desk {
        Desk { cluster: Cluster::start(settings).await.unwrap(), dir: TempDir::new().unwrap() }
    }

    /// Deploys the app as `shop`. Returns what `muster up` has said.
    fn deploy(&self, settings: &str) -> String {
        self.write("shop", &[("function.toml", &format!("{COMMAND}{settings}")), ("app.py", APP)]);
        self.cli("muster up shop").1
    }

    /// Unlike [`Desk::shell`], it does not depend on node 1.
    pub(super) fn cli(&self, line: &str) -> (String, String) {
        let urls: Vec<_> = self.cluster.running().into_iter().map(|n| self.cluster.url(n)).collect();
        self.shell(&format!("export MUSTER_URL={}; {line}", urls.join(",")))
    }

    async fn request(&self, path: &str) -> Result<NodeHttpResponse> {
        let cluster = &self.cluster;
        let path = format!("/function/shop/{path}");
        let request = cluster.request(cluster.running()[0], Method::GET, &path, Some(cluster.root_key()));
        Ok(send(request.timeout(DEADLINE)).await?)
    }

    /// Retries until the app responds.
    async fn get(&self, path: &str) -> String {
        let responds = || async {
            let response = self.request(path).await?;
            ensure!(response.status == 200, "{response:?}");
            Ok(String::from_utf8_lossy(&response.body).into_owned())
        };
        until("the app responds", responds).await.unwrap()
    }

    /// Waits until the volume `data` is as wanted.
    async fn volume(&self, is_wanted: impl Fn(&Volume) -> bool) -> Volume {
        let found = || async {
            let all = self.cluster.client().volumes(Some("shop")).await?;
            let data =
                all.into_iter().find(|it| it.name == "data" && !it.detached).context("there is none")?;
            ensure!(is_wanted(&data), "{data:?}");
            Ok(data)
        };
        until("the volume is as wanted", found).await.unwrap()
    }

    async fn host(&self) -> u64 {
        self.volume(|volume| volume.node.is_some()).await.node.unwrap()
    }

    /// Waits until node 1 has logged an event in a span. `span` is the start of the span's text in the log.
    async fn logs_in_span(&self, span: &str, event: &str) {
        let is_logged = || async {
            let log = self.cluster.log(1);
            ensure!(log.lines().any(|line| line.contains(span) && line.contains(event)), "{span}: {log}");
            Ok(())
        };
        until("the event is logged in its span", is_logged).await.unwrap();
    }

    /// Kills a node with its instances, and the server of its volumes.
    async fn lose(&self, node: u64) {
        self.cluster.kill(node).unwrap();
        self.cluster.kill_helper(node, "muster-volumes");
        for running in self.cluster.running_instances().await.unwrap().iter().filter(|it| it.node == node) {
            self.cluster.signal_instance(running, InstanceSignal::Kill).await.unwrap();
        }
    }

    /// The rows in a snapshot, which must be intact.
    fn rows_in(&self, snapshot: u64) -> String {
        let check = "import os, sqlite3\n\
            db = sqlite3.connect('db.sqlite')\n\
            assert db.execute('pragma integrity_check').fetchall() == [('ok',)]\n\
            first, second = (int(os.path.exists(it) and open(it).read().strip(chr(0)) or 0) for it in ('first', 'second'))\n\
            assert first - second in (0, 1) , (first, second)\n\
            has_table = db.execute('select 1 from sqlite_master').fetchall()\n\
            print(','.join(it for it, in db.execute('select id from notes order by id')) if has_table else '')";
        let line = format!(
            "rm -rf out; mkdir out; cd out; muster volume export shop/data --snapshot {snapshot} - | tar x; python3 -c \"{check}\""
        );
        self.cli(&line).0.trim().to_owned()
    }
}

async fn files_outlive_their_instances(engine: Engine) {
    let desk = Desk::new(engine).await;
    let settings = |more: &str| {
        format!(
            "{more}\nenv.DATABASE = 'top.sqlite3'\nrelease = 'echo release >>data/log'\n\
             workers.w = ['sh', '-c', 'touch data/of-worker; exec sleep 999']\n\
             {DATA}[[volumes]]\nname = 'db'\npath = 'top.sqlite3'\nsize_mb = 16"
        )
    };
    desk.write("shop", &[("data/log", "packed\n")]);
    desk.deploy(&settings(""));
    desk.get("add/a").await;
    desk.get("upload/data/uploads/photo").await;
    desk.get("upload/media/lost").await;
    desk.write("shop", &[("data/log", "newer\n")]);
    desk.write("shop", &[("function.toml", &format!("{COMMAND}{}", settings("env.VERSION = '2'")))]);
    let said = desk.cli("! muster up shop").1;
    assert!(said.contains("outside of volumes (media/)") && said.contains("--keep media`"), "{said}");
    desk.cli("muster up shop --allow erase");
    assert_eq!(desk.get("").await, "a");
    let listed = desk.cli("muster exec shop -- sh -c 'cat data/log; ls data/uploads data/of-worker'").0;
    assert_eq!(listed, "packed\nrelease\nrelease\ndata/of-worker\n\ndata/uploads:\nphoto\n");
    desk.volume(|volume| volume.snapshots.iter().any(|snapshot| snapshot.cause == "release")).await;

    let said = desk.cli("! muster volume import shop/db shop/data").1;
    assert!(said.contains("`top.sqlite3`, which they lack"), "{said}");
    let said =
        desk.cli("cp -r shop renamed; sed -i s/top/other/ renamed/function.toml; ! muster up renamed").1;
    assert!(said.contains("is the file `top.sqlite3`"), "{said}");
    desk.write("shop", &[("app.py", "raise SystemExit(1)")]);
    let said = desk.cli("! muster up shop").1;
    assert!(said.contains("invocations go to version 2"), "{said}");
    assert_eq!(desk.get("").await, "a");

    desk.cluster.kill(1).unwrap();
    desk.cluster.restart(1).await.unwrap();
    for text in ["1", "2", "3"] {
        desk.get(&format!("map/{text}")).await;
        assert_eq!(
            desk.cli("muster volume export shop/data - | tar xO mapped").0,
            text,
            "a write through mmap"
        );
    }
    assert_eq!(desk.get("").await, "a");
}

#[test(needs(PYTHON))]
async fn a_process_keeps_its_files() {
    files_outlive_their_instances(Engine::Process).await;
}

#[test(needs(SANDBOX, PYTHON))]
async fn a_sandbox_keeps_its_files() {
    files_outlive_their_instances(Engine::Sandbox).await;
}

#[test(slow, needs(DOCKER, PYTHON))]
#[ignore = "left to .ci/full: builds an image"]
async fn a_container_keeps_its_files() {
    files_outlive_their_instances(Engine::Docker).await;
}

#[test(needs(ROOT, LOOP, PYTHON))]
#[ignore = "left to .ci/full: keeps its nodes busy for a long time"]
async fn a_full_volume_refuses_writes_and_is_still_saved() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy(DATA);
    assert_eq!(desk.get("fill").await, "ENOSPC");
    desk.get("add/a").await;
    desk.deploy(&DATA.replace("16", "64"));
    assert_eq!(desk.get("fill").await, "a");
    desk.deploy(DATA);
    assert_eq!((desk.get("fill").await, desk.volume(|_| true).await.size_mb), ("a".into(), 64));
}

#[test(needs(PYTHON))]
async fn files_are_replaced_or_deleted_only_on_request() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy(DATA);
    desk.get("add/a").await;
    let instance = desk.cluster.client().instances(Some("shop")).await.unwrap().remove(0).id;
    desk.cli("muster volume export shop a.tar");
    let exported = desk.volume(|_| true).await.snapshots.remove(0);
    let first = exported.number;
    assert_eq!(exported.cause, "periodic", "an export displaces no manual snapshot");
    let id = desk.volume(|_| true).await.id;
    let launch = format!("launch{{function=shop version=1 instance={instance}}}");
    desk.logs_in_span(&launch, &format!("a volume was opened from a snapshot volume={id}")).await;
    desk.logs_in_span(&launch, "serving").await;
    desk.logs_in_span(&format!("snapshot{{volume={id} app=shop copy="), "a snapshot was taken").await;
    desk.get("add/b").await;
    desk.cli(&format!("muster volume restore shop/data --snapshot {first}"));
    assert_eq!(desk.get("").await, "a");
    let volume = desk.volume(|_| true).await;
    let replaced = volume.snapshots.iter().find(|snapshot| snapshot.cause == "replaced").unwrap();
    assert_eq!(desk.rows_in(replaced.number), "a,b");
    for (line, why) in [
        ("muster volume restore shop --accept-loss", "has lost nothing"),
        ("muster volume restore shop --snapshot 999", "no snapshot 999"),
        ("head -c 1024 a.tar | muster volume import shop -", "not a complete tar"),
        ("muster volume delete shop --yes", "uses volume"),
        ("muster alias shop live 1=100", "only one version"),
    ] {
        let said = desk.cli(&format!("! {line}")).1;
        assert!(said.contains(why), "{line}: {said}");
    }

    let root = desk.cluster.client();
    root.create_account("eve", Role::Developer).await.unwrap();
    root.create_account("olga", Role::Operator).await.unwrap();
    for (account, listed, status) in [("eve", 0, 404), ("olga", 1, 403)] {
        let client = desk.cluster.client_for(account).await.unwrap();
        assert_eq!(client.volumes(None).await.unwrap().len(), listed);
        assert_eq!(client.export_volume(&volume.id, None).await.err().unwrap().status(), Some(status));
    }
    assert_eq!(root.packages().await.unwrap().len(), 1, "snapshots are no packages");

    desk.cli("muster up shop --name preview; muster invoke preview -X GET >rows; [ ! -s rows ]");
    assert!(desk.cli("muster delete shop --force").1.contains("is kept"));
    desk.deploy(DATA);
    assert_eq!(desk.get("").await, "", "a reused name gets no files");
    desk.cli(&format!("muster volume export {} - | gzip | muster volume import shop -", volume.id));
    assert_eq!(desk.get("").await, "a");
    desk.cli(&format!(
        "muster volume delete {0} --yes; muster undelete {0}; muster volume delete {0} --purge --yes",
        volume.id
    ));
    let copies = desk.cluster.data_dir(1).join("volumes");
    let is_removed = || async {
        let mut names = std::fs::read_dir(&copies)?.flatten().map(|listed| listed.file_name());
        ensure!(!names.any(|name| name.to_string_lossy().contains(&volume.id)), "its copy is still there");
        Ok(())
    };
    until("the copy is removed", is_removed).await.unwrap();
}
