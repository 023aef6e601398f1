//! No stop that the cluster chooses erases what an app has written outside of volumes, and no deployment does so unasked.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use muster_chaos::{Engine, Settings};
use muster_testing::DOCKER;
use muster_testing::wait::until;

use super::super::projects::{Desk, PYTHON};
use super::keep::{ONE, WRITER};
use crate::needs::SANDBOX;

/// Runs the commands in its input.
const SHELL: &str = "command = ['sh']\nprotocol = 'stdio'\n";
const LOSS: &str = "would lose what it has written outside of volumes (media/)";

impl Desk {
    fn deploy_runner(&self, settings: &str) {
        self.write("shop", &[("function.toml", &format!("{SHELL}{settings}")), ("code/main", "packed")]);
        self.cli("muster up shop");
    }

    fn run(&self, commands: &str) -> String {
        self.cli(&format!("muster invoke shop -d '{commands}'")).0.trim().to_owned()
    }

    async fn live_instances(
        &self,
        is_wanted: impl Fn(&[muster_api::Instance]) -> bool,
    ) -> Vec<muster_api::Instance> {
        let found = || async {
            let mut all = self.cluster.client().instances(Some("shop")).await?;
            all.retain(|it| !["stopped", "failed", "lost"].contains(&it.phase.as_str()));
            ensure!(all.iter().all(|it| it.phase == "ready") && is_wanted(&all), "{all:?}");
            Ok(all)
        };
        until("the instances are as wanted", found).await.unwrap()
    }

    async fn only_instance(&self) -> muster_api::Instance {
        self.live_instances(|all| all.len() == 1).await.remove(0)
    }

    /// Runs a command, and waits until it has replaced the only instance.
    async fn replace(&self, line: &str) -> String {
        let before = self.only_instance().await;
        let printed = self.cli(&line.replace("HOST", &before.node.to_string())).0;
        self.live_instances(|all| matches!(all, [only] if only.id != before.id)).await;
        printed
    }
}

async fn files_are_handed_over(engine: Engine) {
    let desk = Desk::new(engine).await;
    desk.cli("echo 1 | muster secret set token");
    desk.deploy_runner(&format!("{ONE}secret_env.TOKEN = 'token'\n"));
    desk.run(
        "mkdir -p media/empty media/cache __pycache__; echo a >media/photo; echo b >media/cache/notes.log; echo c >$HOME/notes; \
         echo d >code/main; chmod 750 media/photo; touch -d @1000 media/photo; ln -s photo media/link; ln media/photo media/twin; \
         echo e >__pycache__/a.pyc; echo 7 >media/server.pid; touch media/repo.lock; echo f >app.log",
    );
    let describe = "cat media/link media/cache/notes.log $HOME/notes code/main; ls -l --time-style=+%s media/twin | cut -d\" \" -f1,2,6; \
                    ls media; ls -d app.log __pycache__ 2>/dev/null; true";
    let expected = "a\nb\nc\nd\n-rwxr-x--- 2 1000\ncache\nempty\nlink\nphoto\ntwin";
    for line in ["muster deploy shop --restart", "echo 2 | muster secret set token"] {
        desk.replace(line).await;
        assert_eq!(desk.run(describe), expected, "{line}");
    }
    let said = desk.cli("! muster up shop --env A=1").1;
    assert!(
        said.contains("outside of volumes") && said.contains("--keep media"),
        "inherited files are data: {said}"
    );

    desk.run("rm -r media $HOME/notes");
    desk.replace("muster deploy shop --restart").await;
    assert_eq!(desk.run("cat code/main; ls -d media 2>/dev/null; true"), "d");
}

#[test]
async fn a_process_hands_its_files_over() {
    files_are_handed_over(Engine::Process).await;
}

#[test(needs(SANDBOX))]
async fn a_sandbox_hands_its_files_over() {
    files_are_handed_over(Engine::Sandbox).await;
}

#[test(slow, needs(DOCKER))]
#[ignore = "left to .ci/full: builds an image"]
async fn a_container_hands_its_files_over() {
    files_are_handed_over(Engine::Docker).await;
}

#[test(needs(PYTHON))]
async fn a_drain_and_a_restart_lose_no_acknowledged_write_and_fail_no_request() {
    let desk = Desk::of_three(Settings::default().engine(Engine::Process).patient()).await;
    desk.write(".", &[("writer.py", WRITER)]);
    desk.deploy(&format!("{ONE}env.DATABASE = 'shop.db'\n"));
    let node = desk.cluster.url(1);
    let rows =
        desk.replace(&format!("MUSTER_URL={node} python3 writer.py muster nodes drain HOST --wait")).await;
    assert_eq!(desk.get("").await, rows);

    desk.get("add/last").await;
    let host = desk.only_instance().await.node;
    desk.cluster.terminate(host).unwrap();
    desk.cluster.ended(host).await.unwrap();
    assert_eq!(desk.get("").await, format!("{rows},last"));
}

#[test]
async fn files_outlast_an_idle_stop_and_the_restart_of_the_only_node() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy_runner("scaling = { keep_alive_ms = 500, window_ms = 500 }\n");
    desk.run("echo a >list");
    desk.live_instances(<[_]>::is_empty).await;
    assert_eq!(desk.run("echo b >>list; cat list"), "a\nb");
    desk.live_instances(<[_]>::is_empty).await;
    assert!(desk.cli("! muster up shop --env A=1").1.contains("outside of volumes (list)"));

    desk.write("shop", &[("function.toml", &format!("{SHELL}{ONE}"))]);
    desk.cli("muster deploy shop");
    desk.only_instance().await;
    desk.run("echo c >>list");
    desk.cluster.terminate(1).unwrap();
    desk.cluster.ended(1).await.unwrap();
    desk.cluster.restart(1).await.unwrap();
    desk.live_instances(|all| all.len() == 1).await;
    assert_eq!(desk.run("cat list"), "a\nb\nc");
}

#[test]
async fn files_outlast_a_stop_of_all_nodes_at_once_or_in_turn() {
    let desk = Desk::of_three(Settings::default().engine(Engine::Process).patient()).await;
    desk.deploy_runner(ONE);
    let mut expected = Vec::new();
    for round in ["at-once", "in-turn"] {
        desk.run(&format!("echo {round} >>list"));
        expected.push(round);
        // The host is the last, so the others must wait for it.
        let host = desk.only_instance().await.node;
        let mut nodes = desk.cluster.running();
        nodes.sort_by_key(|node| *node == host);
        for node in &nodes {
            desk.cluster.terminate(*node).unwrap();
            if round == "in-turn" {
                desk.cluster.ended(*node).await.unwrap();
            }
        }
        for node in nodes.iter().filter(|_| round == "at-once") {
            desk.cluster.ended(*node).await.unwrap();
        }
        desk.cluster.start_all().await.unwrap();
        assert_eq!(desk.run("cat list"), expected.join("\n"), "{round}");
    }
}

#[test]
async fn a_worker_hands_over_what_it_saves_at_its_exit() {
    let desk = Desk::new(Engine::Process).await;
    let worker = "echo had $(cat state); echo x >>state; trap 'echo y >>state; exit' TERM; sleep 999 & wait";
    desk.write(
        "shop",
        &[("function.toml", "command = ['sh', 'work']\nprotocol = 'none'\n"), ("work", worker)],
    );
    desk.cli("muster up shop");
    desk.replace("muster deploy shop --restart").await;
    assert!(desk.cli("muster logs shop").0.contains("had x y"));
}

#[test]
async fn each_way_to_drop_files_needs_erase_and_leaves_them_for_export() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy_runner(ONE);
    desk.run("mkdir __pycache__ logs; echo a >__pycache__/a.pyc; echo a >logs/app.log; echo a >upload.tmp");
    desk.replace("muster up shop --env HARMLESS=1").await;
    assert_eq!(desk.cli("muster volume list -o json").0.trim(), "[]");

    let lines = [
        "muster up shop --env A=1",
        "muster deploy shop --env A=2",
        "muster rollback shop --to 1",
        "echo newer >shop/code/main; muster up shop",
        "echo newest >shop/code/main; muster apply shop",
    ];
    for (number, line) in lines.into_iter().enumerate() {
        desk.run(&format!("mkdir media; echo {number} >media/photo"));
        let before = desk.only_instance().await;
        let said = desk.cli(&format!("! {{ {line} --yes; }}")).1;
        assert!(said.contains(LOSS) && said.contains("--allow erase"), "{line}: {said}");
        assert_eq!(desk.only_instance().await.id, before.id, "{line}");
        desk.replace(&format!("{line} --allow erase")).await;
        assert_eq!(desk.run("ls -d media 2>/dev/null; true"), "", "{line}");
        let exported = desk.cli("muster volume export shop/outside - | tar xO app/media/photo").0;
        assert_eq!(exported.trim(), number.to_string(), "{line}");
    }
    desk.replace("muster rollback shop").await;
    assert_eq!(desk.run("cat media/photo"), "4", "a rollback undoes the loss");
}

#[test]
async fn disposable_files_end_with_their_instance_in_silence() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy_runner(ONE);
    desk.run("mkdir media; echo a >media/photo");
    desk.write("shop", &[("function.toml", &format!("{SHELL}{ONE}volumes = []\n"))]);
    for line in ["muster up shop", "muster deploy shop --restart", "muster up shop --env A=1"] {
        desk.replace(line).await;
        assert_eq!(desk.run("ls -d media 2>/dev/null; mkdir media; echo a >media/photo"), "", "{line}");
    }
    assert!(!desk.cli("muster status").0.contains("outside of volumes"));
}

#[test(needs(PYTHON))]
async fn what_a_start_makes_refuses_no_deployment_and_outlasts_a_drain() {
    let desk = Desk::of_three(Settings::default().engine(Engine::Process).patient()).await;
    let start = "test -e stamp || echo $MUSTER_INSTANCE >stamp; exec python3 -m http.server -b $MUSTER_BIND_ADDRESS $PORT";
    desk.write("shop", &[("function.toml", &format!("command = ['sh', 'start']\n{ONE}")), ("start", start)]);
    assert!(desk.cli("muster up shop").1.contains("has written stamp"));
    let stamp = desk.get("stamp").await;
    desk.replace("muster nodes drain HOST --wait").await;
    assert_eq!(desk.get("stamp").await, stamp);
    desk.replace("muster up shop --env A=1").await;
    assert_ne!(desk.get("stamp").await, stamp);
    let stamp = desk.get("stamp").await;
    desk.replace("muster deploy shop --restart").await;
    assert_eq!(desk.get("stamp").await, stamp);

    desk.cli("echo 1 | muster secret set token; echo \"secrets = ['token']\" >>shop/function.toml");
    desk.replace("muster up shop").await;
    let stamp = desk.get("stamp").await;
    desk.replace("echo 2 | muster secret set token").await;
    assert_ne!(desk.get("stamp").await, stamp, "it could contain the old secret");
}

#[test(needs(PYTHON))]
async fn a_key_that_a_start_makes_is_data() {
    let desk = Desk::new(Engine::Process).await;
    let start = "test -e .secret_key || echo $MUSTER_INSTANCE >.secret_key; exec python3 -m http.server -b $MUSTER_BIND_ADDRESS $PORT";
    let settings = format!("command = ['sh', 'start']\nsecrets = ['token']\n{ONE}");
    desk.write("shop", &[("function.toml", &settings), ("start", start)]);
    desk.cli("echo 1 | muster secret set token; muster up shop");
    let key = desk.get(".secret_key").await;
    let said = desk.cli("! muster up shop --env A=1").1;
    assert!(said.contains("outside of volumes (.secret_key)"), "{said}");
    desk.replace("echo 2 | muster secret set token").await;
    assert_eq!(desk.get(".secret_key").await, key);
}

#[test]
async fn each_tenant_gets_its_own_files_after_an_idle_stop() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy_runner("tenants.from = 'header'\nscaling = { keep_alive_ms = 500, window_ms = 500 }\n");
    let add = |tenant: &str, word: &str| {
        desk.cli(&format!("muster invoke shop --tenant {tenant} -d 'echo {word} >>list; cat list'")).0
    };
    assert_eq!([add("ada", "a"), add("bob", "b")], ["a\n", "b\n"]);
    desk.live_instances(<[_]>::is_empty).await;
    assert_eq!([add("ada", "c"), add("bob", "d"), add("eve", "e")], ["a\nc\n", "b\nd\n", "e\n"]);
    desk.live_instances(<[_]>::is_empty).await;
    let said = desk.cli("! muster up shop --env A=1").1;
    assert!(said.contains("(files of its tenants)") && !said.contains("--keep"), "{said}");
    assert_eq!(desk.cli("muster volume export shop/outside --tenant bob - | tar xO app/list").0, "b\nd\n");

    desk.cli("muster tenants shop --tenant bob --delete --yes; muster undelete shop --tenant bob");
    assert_eq!(add("bob", "f"), "b\nd\nf\n");
    desk.cli("muster tenants shop --tenant ada --delete --purge --yes");
    assert_eq!(add("ada", "g"), "g\n");
}

#[test]
async fn a_first_write_during_a_drain_reaches_a_successor() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy_runner(ONE);
    let gate = desk.dir.path().join("gate").display().to_string();
    // The request writes only when its instance has been replaced.
    desk.cli(&format!(
        "muster invoke shop -d 'touch {gate}.in; until test -e {gate}; do sleep 0.02; done; echo late >list' &
         until test -e {gate}.in; do sleep 0.02; done; muster deploy shop --restart --wait; touch {gate}; wait $!"
    ));
    let has_it = || async {
        ensure!(desk.run("cat list 2>/dev/null; true") == "late");
        Ok(())
    };
    until("an instance has the file", has_it).await.unwrap();
}

#[test]
async fn the_owner_is_told_of_the_files_of_a_second_writer() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy_runner("scaling = { min = 2, max = 2 }\n");
    let writers: Vec<_> =
        desk.live_instances(|all| all.len() == 2).await.into_iter().map(|it| it.id).collect();
    let gate = desk.dir.path().join("gate").display().to_string();
    // Each request waits for the other, so they get different instances.
    let write = format!(
        "muster invoke shop -d 'echo a >list; echo >>{gate}; until test $(wc -l <{gate}) = 2; do sleep 0.02; done; echo $MUSTER_INSTANCE >list'"
    );
    desk.cli(&format!("{write} & {write}; wait $!"));
    let is_refused = || async {
        ensure!(desk.cli("! muster volume export shop/outside -").1.contains("several instances"));
        Ok(())
    };
    until("no export stands for both", is_refused).await.unwrap();
    assert!(!desk.cli("muster status").0.contains("several instances"), "both still have their files");
    desk.cli("muster cluster backup - >all.backup; muster deploy shop --restart --wait");
    assert!(writers.contains(&desk.run("cat list")), "a successor has the files of one");
    let is_told = || async {
        let problems = desk.cluster.client().cluster().await?.problems;
        let found = problems.into_iter().find(|problem| problem.code == "files_set_aside");
        Ok(found.context("no such problem")?.message)
    };
    let message = until("the owner is told", is_told).await.unwrap();
    let snapshot = message.split('`').find(|part| part.starts_with("vol-")).unwrap();
    let kept = desk.cli(&format!("muster volume export {snapshot} - | tar xO app/list")).0;
    assert!(writers.contains(&kept.trim().to_owned()), "{message}");
    assert_ne!(desk.run("cat list"), kept.trim());
    desk.cli(&format!("muster volume restore {snapshot}"));
    assert_eq!(desk.run("cat list"), kept.trim());
    assert!(!desk.cli("muster status").0.contains("several instances"));

    desk.cli("muster delete shop --force --purge --yes; muster restore all.backup --app shop");
    let message = until("the owner is told again", is_told).await.unwrap();
    let snapshot = message.split('`').find(|part| part.starts_with("vol-")).unwrap();
    let kept = desk.cli(&format!("muster volume export {snapshot} - | tar xO app/list")).0;
    let restored = BTreeSet::from([desk.run("cat list"), kept.trim().to_owned()]);
    assert_eq!(restored, writers.into_iter().collect(), "the backup has the files of both");
}

#[test]
async fn a_restore_brings_back_the_files_of_a_worker() {
    let desk = Desk::new(Engine::Process).await;
    let worker = "test -e state || echo $MUSTER_INSTANCE >state; echo has $(cat state); exec sleep 999";
    desk.write("shop", &[("work", worker)]);
    desk.deploy_runner(&format!("{ONE}workers.mail.command = ['sh', 'work']\n"));
    let has_logged = async |app: &str, text: &str| {
        let found = || async {
            let log = desk.cli(&format!("muster logs {app}-mail")).0;
            Ok(log[log.find(text).context("no such line")?..].lines().next().unwrap().to_owned())
        };
        until("the worker has logged its file", found).await.unwrap()
    };
    let first = has_logged("shop", "has i-").await;
    desk.cli("muster cluster backup - >all.backup; muster restore all.backup --app shop --name copy");
    has_logged("copy", &first).await;
}

#[test]
async fn the_only_writer_among_several_instances_hands_its_files_over() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy_runner("scaling = { min = 3, max = 3 }\n");
    let mut expected = String::new();
    // From the second round on, the others have inherited the file.
    for word in ["a", "b", "c"] {
        let old = desk.live_instances(|all| all.len() == 3).await;
        desk.run(&format!("echo {word} >>list"));
        expected += &format!("{word}\n");
        desk.cli("muster cluster backup - >all.backup; muster restore all.backup --app shop --name copy");
        assert_eq!(desk.cli("muster invoke copy -d 'cat list'").0, expected);
        desk.cli("muster delete copy --force --purge --yes; muster deploy shop --restart --wait");
        desk.live_instances(|all| all.len() == 3 && all.iter().all(|it| it.version > old[0].version)).await;
        assert_eq!(desk.run("cat list"), expected.trim());
    }
    assert!(!desk.cli("muster status").0.contains("several instances"));
}

#[test]
async fn what_the_next_stop_would_undo_is_refused() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy_runner(ONE);
    desk.run("echo a >list");
    desk.replace("muster deploy shop --restart").await;
    assert!(desk.cli("! muster volume snapshot shop/outside").1.contains("the next stop would replace"));
    assert!(desk.cli("! muster volume delete shop/outside --yes").1.contains("would store them again"));

    desk.replace("echo 'disposable_files = true' >>shop/function.toml; muster up shop").await;
    desk.cli("muster volume delete shop/outside --yes");
    desk.replace("sed -i /disposable_files/d shop/function.toml; muster up shop").await;
    assert_eq!(desk.run("cat list 2>/dev/null; true"), "");
}

#[test]
async fn a_backup_and_an_export_have_the_present_files_and_a_restore_brings_them_back() {
    let desk = Desk::new(Engine::Process).await;
    for (settings, tenant) in [(ONE, ""), ("tenants.from = 'header'\n", "--tenant ada")] {
        desk.deploy_runner(settings);
        let run =
            |app: &str, commands: &str| desk.cli(&format!("muster invoke {app} {tenant} -d '{commands}'")).0;
        run("shop", "echo a >list");
        let export = format!("muster volume export shop/outside {tenant} - | tar xO app/list");
        run("shop", "echo b >>list");
        desk.cli("muster cluster backup - >all.backup");
        run("shop", "echo c >>list");
        assert_eq!(desk.cli(&export).0, "a\nb\nc\n");

        desk.cli(&format!(
            "muster restore all.backup --app shop {tenant}; muster restore all.backup --app shop --name copy"
        ));
        assert_eq!([run("shop", "cat list"), run("copy", "cat list")], ["a\nb\n"; 2], "{settings}");
        assert!(
            desk.cli("! muster up shop --env A=1").1.contains("outside of volumes"),
            "restored files are data"
        );
        desk.cli("muster delete shop --force --purge --yes; muster delete copy --force --purge --yes");
        desk.cli("muster restore all.backup --app shop");
        assert_eq!(run("shop", "cat list"), "a\nb\n", "{settings}");
        desk.cli("muster delete shop --force --purge --yes");
    }
}

#[test]
async fn work_with_the_name_of_a_cache_outlasts_an_idle_stop_and_refuses_nothing() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy_runner("scaling = { keep_alive_ms = 500, window_ms = 500 }\n");
    desk.run("mkdir -p lru-cache tmp/cs101a2; for f in lru-cache/a.c tmp/cs101a2/hw.py workout_log; do echo $f >$f; done; touch todo");
    desk.live_instances(<[_]>::is_empty).await;
    assert_eq!(
        desk.run("cat lru-cache/a.c tmp/*/hw.py workout_log todo"),
        "lru-cache/a.c\ntmp/cs101a2/hw.py\nworkout_log"
    );
    desk.cli("muster up shop --env A=1");
}

#[test]
async fn a_new_setting_is_no_new_code() {
    let desk = Desk::new(Engine::Process).await;
    desk.deploy_runner(ONE);
    desk.run("echo a >list");
    for (number, command) in ["up", "apply", "deploy"].into_iter().enumerate() {
        desk.replace(&format!(
            "sed -i '/timeout_ms/d; 1i timeout_ms = {}' shop/function.toml; muster {command} shop",
            9000 + number
        ))
        .await;
        assert_eq!(desk.run("cat list"), "a", "{command}");
    }
}

/// Adds a letter to its data at each start, and saves that only at SIGTERM.
const FORGETFUL: &str = "import os, signal, socket, sys
kept = open('dump').read() if os.path.exists('dump') else ''
def save(*_):
    with open('dump', 'w') as dump:
        dump.write(kept)
    sys.exit()
signal.signal(signal.SIGTERM, save)
server = socket.create_server((os.environ['MUSTER_BIND_ADDRESS'], int(os.environ['PORT'])))
print('has', kept or 'nothing', flush=True)
kept += 'x'
while True:
    server.accept()[0].close()
";

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: waits for a long stop"]
async fn a_server_may_take_longer_to_save_than_other_apps_get() {
    let settings = format!("command = ['python3', 'server.py']\nprotocol = 'tcp'\n{ONE}");
    let slow = FORGETFUL.replace("    with open", "    __import__('time').sleep(7)\n    with open");
    let desk = Desk::new(Engine::Process).await;
    desk.write("shop", &[("function.toml", &settings), ("server.py", &slow)]);
    desk.cli("muster up shop");
    desk.replace("muster deploy shop --restart").await;
    let log = desk.cli("muster logs shop").0;
    assert!(log.contains("has x"), "{log}");
}

#[test(needs(PYTHON))]
async fn a_server_that_saves_only_at_its_exit_keeps_its_data_or_its_owner_is_told() {
    let settings = format!("command = ['python3', 'server.py']\nprotocol = 'tcp'\n{ONE}");
    for line in ["muster deploy shop --restart", "stop the node", "muster up shop --env A=1"] {
        let desk = Desk::new(Engine::Process).await;
        desk.write("shop", &[("function.toml", &settings), ("server.py", FORGETFUL)]);
        desk.cli("muster up shop");
        if line.starts_with("muster") {
            desk.replace(line).await;
        } else {
            desk.cluster.terminate(1).unwrap();
            desk.cluster.ended(1).await.unwrap();
            desk.cluster.restart(1).await.unwrap();
            desk.only_instance().await;
        }
        if line.contains("--env") {
            let told = desk.cli("muster status").0;
            assert!(told.contains("has continued without") && told.contains("--snapshot 1"), "{told}");
        } else {
            let log = desk.cli("muster logs shop").0;
            assert!(log.contains("has x") && log.matches("has nothing").count() == 1, "{line}: {log}");
        }
    }
}
