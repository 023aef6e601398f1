//! `--keep` moves files into a volume.

use std::fs;

use anyhow::ensure;
use muster_chaos::{Engine, Settings};
use muster_testing::DOCKER;
use muster_testing::wait::until;

use super::super::projects::{Desk, PYTHON};
use super::DATA;
use crate::needs::SANDBOX;

pub(super) const ONE: &str = "scaling = { min = 1, max = 1 }\n";

/// Adds rows while the command in its arguments runs. Prints those that were acknowledged, as the app lists them.
pub(super) const WRITER: &str = r#"
import http.client, itertools, os, subprocess, sys, time, urllib.parse
def add(row: str) -> bool:
    node = http.client.HTTPConnection(urllib.parse.urlsplit(os.environ["MUSTER_URL"]).netloc, timeout=120)
    node.request("GET", f"/function/shop/add/{row}", headers={"Authorization": "Bearer " + os.environ["MUSTER_KEY"]})
    return node.getresponse().status == 200
assert add("00000")
rows = ["00000"]
command = subprocess.Popen(sys.argv[1:], stdout=sys.stderr)
for number in itertools.count(1):
    if command.poll() is not None:
        break
    assert add(f"{number:05}"), "a request has failed"
    rows.append(f"{number:05}")
    time.sleep(0.01)
print(",".join(rows), end="")
sys.exit(command.returncode)
"#;

/// Runs the command in its arguments at a terminal, and responds to its question with the first one. Prints the exit code.
const PERSON: &str = r#"
import os, pty, subprocess, sys
screen, terminal = pty.openpty()
command = subprocess.Popen(sys.argv[2:], stdin=terminal, stdout=subprocess.DEVNULL, stderr=terminal)
os.close(terminal)
shown = b""
while b"allow `erase`? [y/N]" not in shown:
    shown += os.read(screen, 999)
os.write(screen, sys.argv[1].encode() + b"\n")
print(command.wait(), end="")
"#;

impl Desk {
    async fn shop_version(&self) -> u64 {
        self.cluster.client().function("shop").await.unwrap().version
    }

    fn shop_file(&self) -> String {
        fs::read_to_string(self.dir.path().join("shop/function.toml")).unwrap()
    }

    /// Waits until only this many instances of the current version are left, and then has one of them write a file.
    async fn upload_to_current(&self, count: usize, path: &str) {
        let version = self.shop_version().await;
        let is_settled = || async {
            let mut all = self.cluster.client().instances(Some("shop")).await?;
            all.retain(|it| !["stopped", "failed", "lost"].contains(&it.phase.as_str()));
            ensure!(
                all.len() == count && all.iter().all(|it| it.version == version && it.phase == "ready"),
                "{all:?}"
            );
            Ok(())
        };
        until("the current version serves alone", is_settled).await.unwrap();
        self.get(&format!("upload/{path}")).await;
    }
}

/// `database` is kept as `kept`.
async fn no_acknowledged_write_is_lost(engine: Engine, database: &str, kept: &str) {
    let desk = Desk::new(engine).await;
    desk.write("shop", &[("data/seed", "packed")]);
    desk.write(".", &[("writer.py", WRITER)]);
    desk.deploy(&format!("{ONE}env.DATABASE = '{database}'\n"));
    desk.get("upload/media/photo").await;
    desk.get("upload/other/note").await;

    let keeping = format!("muster up shop --keep {kept} --keep ./media/");
    let said = desk.cli(&format!("! {keeping}")).1;
    assert!(said.contains("outside of volumes (other/)"), "only that is lost: {said}");
    let rows = desk.cli(&format!("python3 writer.py {keeping} --allow erase")).0;
    assert_eq!(desk.get("").await, rows);
    let file = desk.shop_file();
    assert!(file.contains(&format!("path = \"{kept}\"")) && file.contains("path = \"media\""), "{file}");
    assert_eq!(desk.cli("muster volume export shop/media - | tar xO photo").0, "upload");

    let said = desk.cli(&format!("muster up shop --keep {kept} --env VERSION=3")).1;
    assert!(said.contains("already") && !said.contains("outside of"), "{said}");
    assert_eq!(desk.get("").await, rows);
    assert_eq!(desk.shop_file(), file);
}

#[test(needs(PYTHON))]
async fn the_files_of_a_process_are_kept_with_every_acknowledged_write() {
    no_acknowledged_write_is_lost(Engine::Process, "data/db.sqlite", "data").await;
}

#[test(needs(SANDBOX, PYTHON))]
async fn a_database_in_the_tmp_of_a_sandbox_is_kept_with_every_acknowledged_write() {
    no_acknowledged_write_is_lost(Engine::Sandbox, "/tmp/shop.db", "/tmp/shop.db").await;
}

#[test(slow, needs(DOCKER, PYTHON))]
#[ignore = "left to .ci/full: builds an image"]
async fn the_files_of_a_container_are_kept_with_every_acknowledged_write() {
    no_acknowledged_write_is_lost(Engine::Docker, "top.db", "top.db").await;
}

#[test(needs(PYTHON))]
async fn a_person_at_a_terminal_is_asked() {
    let desk = Desk::new(Engine::Process).await;
    desk.write(".", &[("person.py", PERSON)]);
    desk.deploy(&format!("{ONE}{DATA}"));
    desk.get("upload/media/photo").await;
    assert_eq!(desk.cli("python3 person.py n muster deploy shop --env A=1").0, "1");
    assert_eq!(desk.cli("python3 person.py n muster up shop --env A=1").0, "1");
    assert_eq!(desk.shop_version().await, 1);
    assert_eq!(desk.cli("python3 person.py y muster deploy shop --env A=1").0, "0");
    assert_eq!(desk.shop_version().await, 2);
}

#[test(needs(PYTHON))]
async fn files_that_cannot_be_kept_are_refused_before_anything_is_deployed() {
    let desk = Desk::new(Engine::Process).await;
    let refuses = |options: &str, why: &str| {
        let before = desk.shop_file();
        let said = desk.cli(&format!("! muster up shop {options}")).1;
        assert!(said.contains("nothing was deployed") && said.contains(why), "{options}: {said}");
        assert_eq!(desk.shop_file(), before);
    };
    desk.write("shop", &[("data/seed", "packed"), ("unused/seed", "packed")]);
    desk.deploy(ONE);
    refuses("--keep data --name other", "not deployed");
    refuses("--keep data --keep unused", "`unused`: it has written nothing there");
    refuses("--keep app.py", "a volume is a directory or an SQLite file");
    refuses("--keep /tmp", "must be in the working directory");
    for number in 0..140 {
        desk.get(&format!("upload/data/{number}")).await;
    }
    let small = DATA.replace("16", "1");
    desk.write("shop", &[("function.toml", &format!("{}{ONE}{small}", super::COMMAND))]);
    refuses("--keep data", "can have only 1");
    assert_eq!(desk.shop_version().await, 1);

    desk.write("shop", &[("function.toml", &format!("{}scaling.min = 2\n", super::COMMAND))]);
    desk.cli("muster up shop --allow erase");
    desk.upload_to_current(2, "data/photo").await;
    refuses("--keep data", "has 2 instances");
    assert_eq!(desk.shop_version().await, 2);
}

#[test(needs(PYTHON))]
async fn the_files_of_the_only_writer_among_several_instances_are_kept() {
    let desk = Desk::new(Engine::Process).await;
    desk.write("shop", &[("data/seed", "packed")]);
    desk.deploy("scaling.min = 2\nenv.DATABASE = ':memory:'\n");
    desk.upload_to_current(2, "data/photo").await;
    desk.write("shop", &[("function.toml", &format!("{}{ONE}", super::COMMAND))]);
    desk.cli("muster up shop --keep data");
    assert_eq!(desk.cli("muster exec shop cat data/photo").0, "upload");
}

#[test(needs(PYTHON))]
async fn a_version_whose_kept_files_are_gone_does_not_start_on_those_of_its_package() {
    let desk = Desk::new(Engine::Process).await;
    let gone = "annotations = { 'muster/keep.data' = 'i-0000000000000001' }\n";
    let settings = format!("{}{gone}{DATA}", super::COMMAND);
    desk.write("shop", &[("function.toml", &settings), ("app.py", super::APP), ("data/seed", "packed")]);
    let said = desk.cli("! muster up shop").1;
    assert!(said.contains("has ended before its files were stored"), "{said}");
    assert!(desk.volume(|_| true).await.snapshots.is_empty());

    desk.cli("mkdir own; echo mine >own/seed; muster volume import shop/data own");
    desk.deploy(DATA);
    assert_eq!(desk.cli("muster exec shop cat data/seed").0, "mine\n");
}

#[test(slow, needs(SANDBOX, PYTHON))]
#[ignore = "left to .ci/full: waits for nodes to be missed"]
async fn files_are_kept_although_their_node_was_away() {
    let desk = Desk::of_three(Settings::default().engine(Engine::Sandbox)).await;
    desk.write("shop", &[("data/seed", "packed")]);
    desk.deploy(ONE);
    desk.get("add/a").await;
    let instance = desk.cluster.client().instances(Some("shop")).await.unwrap().remove(0);
    let wish = format!("annotations = {{ 'muster/keep.data' = '{}' }}\n", instance.id);
    desk.write("shop", &[("function.toml", &format!("{}{ONE}{wish}{DATA}", super::COMMAND))]);
    desk.cluster.kill(instance.node).unwrap();
    desk.cli("muster deploy shop");
    let is_awaited = || async {
        let all = desk.cluster.instances_ever("shop").await?;
        ensure!(all.iter().any(|it| it.id == instance.id && it.phase == "lost"), "{all:?}");
        ensure!(all.iter().any(|it| it.version == 2 && it.node != instance.node), "{all:?}");
        Ok(())
    };
    until("the new version waits for the lost instance", is_awaited).await.unwrap();
    desk.cluster.restart(instance.node).await.unwrap();
    desk.volume(|volume| volume.state == "open").await;
    assert_eq!(desk.get("").await, "a");
}

#[test(needs(PYTHON))]
async fn the_files_on_a_host_that_does_not_respond_are_unknown() {
    let desk = Desk::of_three(Settings::default().engine(Engine::Process).patient()).await;
    desk.write("shop", &[("data/seed", "packed")]);
    desk.deploy(ONE);
    let instance = desk.cluster.client().instances(Some("shop")).await.unwrap().remove(0);
    for node in desk.cluster.running() {
        let files = desk.cluster.client_at(node).unsaved_files("shop").await.unwrap();
        assert_eq!(files.paths, ["data/"], "through node {node}");
        assert!(files.unknown.is_empty(), "{files:?}");
    }
    desk.lose(instance.node).await;
    let is_unknown = || async {
        let files = desk.cluster.client().unsaved_files("shop").await?;
        ensure!(files.unknown == [instance.id.as_str()], "{files:?}");
        Ok(())
    };
    until("the files are unknown", is_unknown).await.unwrap();
}
