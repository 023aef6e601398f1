//! An app keeps its files and its instance when a restore, a resize or a drain cannot work, and its owner is told.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use anyhow::ensure;
use muster_chaos::{Engine, Settings};
use muster_testing::ROOT;
use muster_testing::wait::until;

use super::super::projects::Desk;
use super::{DATA, LOOP, PLAIN};

/// The app runs the body of each request as a script.
const SHELL: &str = "command = ['sh']\nprotocol = 'stdio'\nscaling.min = 1\n";
/// A snapshot takes paths of at most 100 levels.
const SPOIL: &str = "mkdir -p data/$(seq -s / 101)";
const MEND: &str = "rm -r data/1";

impl Desk {
    fn deploy_shell(&self, volume: &str) {
        self.write("shop", &[("function.toml", &format!("{SHELL}{volume}"))]);
        self.cli("muster up shop");
    }

    fn in_shell(&self, script: &str) -> String {
        self.cli(&format!("muster invoke shop -d '{script}'")).0.trim().to_owned()
    }

    /// Writes the file `note`, and returns the number of a snapshot that has it.
    async fn save_note(&self, text: &str) -> u64 {
        self.in_shell(&format!("echo {text} >data/note"));
        self.cli("muster volume snapshot shop");
        self.volume(|_| true).await.snapshots[0].number
    }

    fn fails_with(&self, line: &str, why: &str) {
        let said = self.cli(&format!("! {line}")).1;
        assert!(said.contains(why), "{line}: {said}");
    }

    fn lists_problem(&self, code: &str) -> bool {
        self.cli("muster cluster status -o json || true").0.contains(code)
    }

    async fn instances_so_far(&self) -> usize {
        self.cluster.instances_ever("shop").await.unwrap().len()
    }
}

fn stored_files(desk: &Desk) -> BTreeSet<PathBuf> {
    let listed = fs::read_dir(desk.cluster.data_dir(1).join("packages")).unwrap();
    listed.map(|file| file.unwrap().path()).filter(|path| path.is_file()).collect()
}

#[test]
async fn a_damaged_snapshot_is_marked_and_refused_while_the_app_runs_on() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy_shell(DATA);
    let intact = desk.save_note("first").await;
    let before = stored_files(&desk);
    let damaged = desk.save_note("second").await;
    for piece in stored_files(&desk).difference(&before) {
        fs::remove_file(piece).unwrap();
        fs::write(piece, "damaged").unwrap();
    }
    let instances = desk.instances_so_far().await;
    desk.fails_with(&format!("muster volume restore shop --snapshot {damaged}"), "cannot be read");
    desk.fails_with(&format!("muster volume export shop a.tar --snapshot {damaged}"), "cannot be read");
    assert_eq!(desk.in_shell("cat data/note"), "second");
    assert_eq!(desk.instances_so_far().await, instances);
    let volume =
        desk.volume(|volume| volume.snapshots.iter().any(|it| it.number == damaged && it.damaged)).await;
    assert!(volume.snapshots.iter().any(|it| it.number == intact && !it.damaged), "{volume:?}");
    assert!(desk.cli("muster volume list shop/data").0.contains("damaged"));

    desk.cli(&format!("muster volume restore shop --snapshot {intact}"));
    assert_eq!(desk.in_shell("cat data/note"), "first");
}

#[test]
async fn files_that_cannot_be_saved_are_not_replaced_and_each_request_gets_an_attempt() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy_shell(PLAIN);
    let first = desk.save_note("first").await;
    assert!(!desk.lists_problem("volume_unsaved"));
    desk.in_shell(&format!("echo second >data/note; {SPOIL}"));
    let instances = desk.instances_so_far().await;
    // The first restore finds the fault, and the second knows of it.
    let restore = format!("muster volume restore shop --snapshot {first}");
    for line in [restore.as_str(), restore.as_str(), "muster volume snapshot shop"] {
        desk.fails_with(line, "cannot be saved");
    }
    assert!(desk.lists_problem("volume_unsaved"));
    desk.fails_with("muster volume export shop stale.tar", "would lack the latest writes");
    desk.cli(&format!("test ! -e stale.tar && muster volume export shop --snapshot {first} first.tar"));
    assert_eq!(desk.in_shell("cat data/note"), "second");
    assert_eq!(desk.instances_so_far().await, instances);

    desk.in_shell(MEND);
    desk.cli(&format!("muster volume snapshot shop && {restore}"));
    assert_eq!(desk.in_shell("cat data/note"), "first");
    assert!(!desk.lists_problem("volume_unsaved") && !desk.lists_problem("volume_not_replaced"));
}

#[test(needs(ROOT, LOOP))]
#[ignore = "left to .ci/full: keeps its node busy for a long time"]
async fn without_room_for_a_second_copy_an_app_keeps_the_first() {
    // The arguments are `muster-node --config DIRECTORY/nodeN.toml`. The disk holds one image of 16 MiB.
    let mount = "DATA=${3%.toml}; mkdir -p -m 700 $DATA $DATA/volumes; \
        mount -t tmpfs -o size=42m,mode=700 none $DATA/volumes; exec \"$@\"";
    let settings = Settings::default().engine(Engine::Process);
    let desk = Desk::with(settings.wrapper(&["unshare", "--mount", "sh", "-ec", mount, "sh"])).await;
    desk.deploy_shell(PLAIN);
    let first = desk.save_note("first").await;
    desk.in_shell("echo second >data/note");
    assert!(!desk.lists_problem("volume_not_replaced"));
    let instances = desk.instances_so_far().await;
    desk.fails_with(&format!("muster volume restore shop --snapshot {first}"), "was not restored");
    assert!(desk.lists_problem("volume_not_replaced"));
    assert_eq!(desk.instances_so_far().await, instances);

    desk.cli("muster cluster backup old.backup; muster up shop --env CODE=new");
    desk.in_shell("mkdir other; head -c 40000000 /dev/zero >other/file");
    desk.fails_with("muster up shop --keep other", "the host has room for");
    desk.fails_with("muster restore old.backup --app shop --allow erase", "was rolled back");
    assert_eq!(desk.in_shell("rm -r other; echo $CODE"), "new");

    desk.deploy_shell(&PLAIN.replace("16", "64"));
    assert_eq!(desk.in_shell("cat data/note"), "second");
    desk.volume(|volume| volume.not_replaced.as_ref().is_some_and(|why| why.contains("previous size"))).await;
}

#[test]
#[ignore = "left to .ci/full: keeps its nodes busy for a long time"]
async fn a_drain_waits_for_an_app_that_cannot_be_saved_and_says_so() {
    let desk = Desk::of_three(Settings::default().patient()).await;
    desk.deploy_shell(PLAIN);
    desk.in_shell(&format!("echo kept >data/note; {SPOIL}"));
    let host = desk.host().await;
    let instances = desk.instances_so_far().await;
    desk.cli(&format!("muster nodes drain {host}"));
    let is_explained = || async {
        let nodes = desk.cluster.client().nodes().await?;
        ensure!(nodes.iter().any(|it| it.id == host && it.reason.contains("cannot be saved")), "{nodes:?}");
        Ok(())
    };
    until("the drain says why it waits", is_explained).await.unwrap();
    assert_eq!(desk.instances_so_far().await, instances);

    desk.in_shell(MEND);
    desk.cli(&format!("muster volume snapshot shop && muster nodes drain {host} --wait"));
    assert_eq!(desk.in_shell("cat data/note"), "kept");
    assert_ne!(desk.host().await, host);
}

#[test(needs(ROOT, LOOP))]
async fn a_size_that_is_raised_during_a_command_applies_when_that_has_ended() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy_shell(DATA);
    let gate = desk.dir.path().join("gate").display().to_string();
    desk.cli(&format!(
        "muster exec shop -- sh -c 'touch {gate}.in; until test -e {gate}; do sleep 0.05; done' &
         until test -e {gate}.in; do sleep 0.05; done
         sed -i 's/size_mb = 16/size_mb = 64/' shop/function.toml; muster up shop; touch {gate}; wait $!"
    ));
    let has_grown = || async {
        let size_mb: u32 = desk.in_shell("df -m --output=size data/. | tail -1").parse()?;
        ensure!(size_mb >= 64, "{size_mb}");
        Ok(())
    };
    until("the app has the new size", has_grown).await.unwrap();
}
