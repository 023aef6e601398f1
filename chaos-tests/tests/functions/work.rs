//! Work is not cut, doubled or left hanging, and what is stopped stops.

use std::time::Duration;

use anyhow::{Context, ensure};
use muster_api::Instance;
use muster_chaos::{Cluster, Engine, Settings};
use muster_testing::wait::{done, until, until_within};
use reqwest::Method;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::projects::{Desk, PYTHON, PYTHON_HANDLER};
use crate::needs::SANDBOX;

/// `/events` has no end, `/flow/N` takes N tenths of a second, and `/wait/N` begins after N seconds.
const SERVER: &str = r#"
import http.server, os, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        kind, _, count = self.path[1:].partition("/")
        print("began", self.path, flush=True)
        if kind == "wait":
            time.sleep(int(count))
        self.send_response(200)
        self.end_headers()
        for _ in range({"events": 10**9, "flow": int(count or 0)}.get(kind, 1)):
            self.wfile.write(b".")
            time.sleep(0.1)
    do_POST = do_GET
http.server.ThreadingHTTPServer((os.environ.get("MUSTER_BIND_ADDRESS", ""), int(os.environ["PORT"])), Handler).serve_forever()
"#;
const SERVER_SPEC: &str = "command = ['python3', 'server.py']\nconcurrency = 8\n";

impl Desk {
    pub(super) async fn with_defaults() -> Desk {
        Desk { cluster: Cluster::start(Settings::default()).await.unwrap(), dir: TempDir::new().unwrap() }
    }

    pub(super) async fn await_line(&self, function: &str, line: &str) {
        let find = || async {
            let (lines, _) = self.shell(&format!("muster logs {function} 2>&1"));
            ensure!(lines.contains(line), "{lines}");
            Ok(())
        };
        until(line, find).await.unwrap();
    }

    pub(super) async fn live(&self, function: &str) -> Vec<Instance> {
        self.cluster.client().instances(Some(function)).await.unwrap()
    }

    async fn await_end(&self, instance: &Instance) {
        let has_ended = || async {
            let all = self.cluster.client().instances(None).await?;
            ensure!(all.iter().all(|it| it.id != instance.id), "{all:?}");
            Ok(())
        };
        until("the instance ends", has_ended).await.unwrap();
    }

    fn serve(&self, name: &str, spec: &str) {
        self.write(name, &[("function.toml", &format!("{SERVER_SPEC}{spec}")), ("server.py", SERVER)]);
        self.shell(&format!("muster up {name}"));
    }

    fn get_at(&self, node: u64, path: &str) -> reqwest::RequestBuilder {
        self.cluster.request(node, Method::GET, &format!("/function/{path}"), Some(self.cluster.root_key()))
    }
}

#[test(needs(PYTHON))]
async fn a_response_that_flows_outlasts_its_timeout() {
    let desk = Desk::with_defaults().await;
    desk.serve("files", "timeout_ms = 2000\nscaling = { min = 1, max = 1 }");
    let lines = "for n in $(seq 30); do printf .; sleep 0.1; done";
    desk.write(
        "program",
        &[(
            "function.toml",
            &format!("command = ['sh', '-c', '{lines}']\nprotocol = 'stdio'\ntimeout_ms = 2000"),
        )],
    );
    desk.shell("muster up program");
    let read = async |node, path| desk.get_at(node, path).send().await.unwrap().text().await.unwrap();
    let bodies = tokio::join!(read(1, "files/flow/30"), read(2, "files/flow/30"), read(3, "program"));
    assert_eq!(<[_; 3]>::from(bodies), [(); 3].map(|()| ".".repeat(30)));
    assert_eq!(
        desk.get_at(1, "files/wait/4").send().await.unwrap().status(),
        504,
        "one that has not begun does not"
    );
}

#[test(needs(PYTHON))]
async fn an_instance_that_is_stopped_or_deleted_does_not_wait_for_its_requests() {
    let desk = Desk::new(Engine::Process).await;
    for (name, stop) in [("stopped", "instances stop $ID"), ("deleted", "delete deleted --force --yes")] {
        desk.serve(name, "timeout_ms = '1h'");
        let request = tokio::spawn(desk.get_at(1, &format!("{name}/wait/3000")).send());
        desk.await_line(name, "began /wait").await;
        let instance = desk.live(name).await.remove(0);
        let stranger = "muster accounts create $NAME --key-file key >/dev/null; muster grant $NAME $NAME; \
                        ! MUSTER_KEY=$(cat key) muster instances stop $ID; rm key";
        desk.shell(&format!("ID={} NAME={name}; {stranger}; muster {stop}", instance.id));
        desk.await_end(&instance).await;
        assert_eq!(done(request).await.unwrap().unwrap().status(), 502);
    }
}

#[test(slow)]
#[ignore = "left to .ci/full: waits for real time"]
async fn nor_for_a_long_grace_period() {
    let desk = Desk::new(Engine::Process).await;
    let spec = "command = ['sh', '-c', 'trap \"echo asked to stop\" TERM; while :; do sleep 1; done']\nprotocol = 'none'\nstop_grace_ms = '1h'";
    desk.write("stubborn", &[("function.toml", spec)]);
    desk.shell("muster up stubborn");
    let instance = desk.live("stubborn").await.remove(0);
    desk.write("stubborn", &[("function.toml", &format!("{spec}\nenv.NEW = '1'"))]);
    desk.shell("tar cf app.tar -C stubborn .; muster deploy stubborn --package app.tar");
    desk.await_line("stubborn", "asked to stop").await;
    desk.shell(&format!("muster instances stop {}", instance.id));
    desk.await_end(&instance).await;
    let successor = || async {
        desk.live("stubborn").await.into_iter().find(|it| it.phase == "ready").context("none is ready")
    };
    let instance = until("the next version runs", successor).await.unwrap();
    desk.shell("muster delete stubborn --force --yes");
    desk.await_end(&instance).await;
}

#[test(needs(PYTHON))]
async fn an_open_stream_does_not_hold_up_the_next_version_of_a_tenant() {
    let desk = Desk::new(Engine::Process).await;
    let spec = "timeout_ms = '1h'\ntenants.from = 'header'\n";
    desk.serve("chat", spec);
    let get = |path: &str| desk.get_at(1, &format!("chat/{path}")).header("muster-tenant", "ada").send();
    let stream = get("events").await.unwrap();
    let awaited = tokio::spawn(get("wait/9"));
    desk.await_line("chat", "began /wait").await;
    desk.serve("chat", &format!("{spec}env.NEW = '1'"));
    assert_eq!(done(awaited).await.unwrap().unwrap().status(), 200, "a request is not cut");
    assert!(done(stream.text()).await.is_err());
    assert_eq!(done(get("")).await.unwrap().headers()["muster-version"], "2");
}

#[test(needs(PYTHON))]
async fn a_cancelled_job_stops_and_its_neighbour_does_not() {
    let body = "    for tick in range(event['ticks']):\n        print(event['name'], tick)\n        SLEEP\n    print('finished', event['name'])";
    let blocking =
        format!("import time\ndef handle(event, context):\n{}", body.replace("SLEEP", "time.sleep(0.2)"));
    let on_loop = format!(
        "import asyncio\nasync def handle(event, context):\n{}",
        body.replace("SLEEP", "await asyncio.sleep(0.2)")
    );
    let desk = Desk::new(Engine::Process).await;
    for (name, handler, concurrency) in
        [("threads", &blocking, 2), ("tasks", &on_loop, 2), ("serial", &blocking, 1)]
    {
        let spec = format!("{PYTHON_HANDLER}timeout_ms = '1h'\nconcurrency = {concurrency}\nscaling.max = 1");
        desk.write(name, &[("function.toml", &spec), ("handler.py", handler)]);
        let send = |job: &str, ticks: u32| {
            let event = format!(r#"{{"name": "{job}", "ticks": {ticks}}}"#);
            desk.shell(&format!("muster invoke {name} --async -d '{event}'")).0.trim().to_owned()
        };
        desk.shell(&format!("muster up {name}"));
        let unwanted = send("unwanted", 100_000);
        desk.await_line(name, "unwanted 1").await;
        let instance = desk.live(name).await.remove(0);
        let neighbour = send("neighbour", 20);
        desk.shell(&format!("muster cancel {unwanted}; muster result {neighbour} --wait"));
        if concurrency == 1 {
            desk.await_end(&instance).await;
        } else {
            desk.await_line(name, "Cancelled").await;
            assert_eq!(desk.live(name).await[0].id, instance.id);
        }
        desk.await_line(name, "finished neighbour").await;
        assert_eq!(desk.shell(&format!("muster logs {name}")).0.matches("neighbour 0").count(), 1, "{name}");
    }
}

#[test(needs(PYTHON))]
async fn an_app_with_a_volume_serves_on_while_a_cancelled_job_has_a_neighbour() {
    let desk = Desk::new(Engine::Process).await;
    desk.serve("app", "timeout_ms = '1h'\nvolumes = [{ name = 'data', path = 'data', size_mb = 16 }]");
    let instance = desk.live("app").await.remove(0);
    let (jobs, _) = desk.shell("for n in 3000 15; do muster invoke app --async --path /wait/$n; done");
    let (unwanted, neighbour) = jobs.trim().split_once('\n').unwrap();
    desk.await_line("app", "began /wait/3000").await;
    desk.shell(&format!("muster cancel {unwanted}"));
    for _ in 0..2 {
        let response = desk.get_at(1, "app/wait/4").send().await.unwrap();
        assert_eq!(response.headers()["muster-instance"], instance.id);
    }
    desk.shell(&format!("muster result {neighbour} --wait"));
    desk.await_end(&instance).await;
}

#[test(needs(PYTHON))]
async fn it_also_serves_on_while_a_deployment_waits_for_a_job() {
    let desk = Desk::new(Engine::Process).await;
    let spec = "timeout_ms = '1h'\nvolumes = [{ name = 'data', path = 'data', size_mb = 16 }]\n";
    desk.serve("app", spec);
    let (job, _) = desk.shell("muster invoke app --async --path /wait/20");
    desk.await_line("app", "began /wait/20").await;
    let version =
        async || desk.get_at(1, "app/wait/3").send().await.unwrap().headers()["muster-version"].clone();
    assert_eq!(version().await, "1");
    desk.write("app", &[("function.toml", &format!("{SERVER_SPEC}{spec}env.NEW = '1'"))]);
    desk.shell("tar cf app.tar -C app server.py; muster deploy app --package app.tar");
    assert_eq!([version().await, version().await], ["1", "1"]);
    desk.shell(&format!("muster result {} --wait; muster deploy app --package app.tar --wait", job.trim()));
    assert_eq!(version().await, "2");
}

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: waits for real time"]
async fn up_waits_as_long_as_that_job_takes() {
    let desk = Desk::new(Engine::Process).await;
    let spec = "timeout_ms = '1h'\nstartup_timeout_ms = '10s'\nvolumes = [{ name = 'data', path = 'data', size_mb = 16 }]\n";
    desk.serve("app", spec);
    desk.shell("muster invoke app --async --path /wait/55");
    desk.await_line("app", "began /wait/55").await;
    desk.serve("app", &format!("{spec}env.NEW = '1'"));
}

#[test]
async fn a_scheduled_command_that_fails_runs_once() {
    let desk = Desk::new(Engine::Process).await;
    let spec = "command = ['cat']\nprotocol = 'stdio'\nschedules = [{ name = 'a', cron = '@yearly', command = 'echo ran; exit 1' }]";
    desk.write("nightly", &[("function.toml", spec)]);
    desk.shell("muster up nightly; muster schedule run nightly a >run; ! muster result $(cat run) --wait");
    desk.await_line("nightly", "ran").await;
    assert_eq!(desk.shell("muster logs nightly").0.matches("ran").count(), 1);
    let tells_why = || async {
        let (_, said) = desk.shell("! muster result $(cat run)");
        ensure!(said.contains("nightly | ran"), "{said}");
        Ok(())
    };
    until("its dead letter has its lines", tells_why).await.unwrap();
    let schedule = &desk.cluster.client().function("nightly").await.unwrap().spec.schedules[0];
    assert_eq!(schedule.catch_up, muster_api::CatchUp::One);
}

#[test(slow)]
#[ignore = "left to .ci/full: waits for real time"]
async fn a_scheduled_command_is_neither_cut_by_a_restart_nor_doubled_by_a_crash() {
    let desk = Desk::with_defaults().await;
    let log = desk.dir.path().join("log");
    let command =
        format!("exec >>{}; echo began; for _ in $(seq 30); do echo $$; sleep 1; done", log.display());
    let spec = format!(
        "command = ['cat']\nprotocol = 'stdio'\nschedules = [{{ name = 'a', cron = '@yearly', command = '{command}' }}]\nscaling.keep_alive_ms = 1000"
    );
    desk.write("nightly", &[("function.toml", &spec)]);
    desk.shell("muster up nightly");
    for instance in desk.live("nightly").await {
        desk.await_end(&instance).await;
    }
    for is_killed in [false, true] {
        desk.shell(": >log; muster schedule run nightly a >run; timeout 60 sh -c 'until test -s log; do sleep 0.1; done'");
        let host = desk.live("nightly").await[0].node;
        if is_killed { desk.cluster.kill(host) } else { desk.cluster.terminate(host) }.unwrap();
        desk.cluster.ended_within(host, Duration::from_secs(60)).await.unwrap();
        desk.cluster.restart(host).await.unwrap();
        let (turns, _) = desk.shell(
            "muster result $(cat run) --wait >/dev/null; grep -c began log; grep -v began log | uniq | wc -l",
        );
        assert_eq!(turns, if is_killed { "2\n2\n" } else { "1\n1\n" });
    }
}

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: waits for real time"]
async fn a_node_that_stops_finishes_its_long_work() {
    let desk = Desk::with_defaults().await;
    desk.serve("slow", "timeout_ms = '2m'\nscaling = { min = 1, max = 1 }");
    let host = desk.live("slow").await[0].node;
    let entry = host % 3 + 1;
    let minute = Duration::from_secs(60);
    for (stopped, seconds) in [(entry, 25), (host, 45)] {
        let request =
            tokio::spawn(desk.get_at(entry, &format!("slow/wait/{seconds}")).timeout(2 * minute).send());
        let (job, _) = desk.shell(&format!("muster invoke slow --async --path /wait/{}", seconds + 1));
        desk.await_line("slow", &format!("began /wait/{}", seconds + 1)).await;
        desk.cluster.terminate(stopped).unwrap();
        assert_eq!(request.await.unwrap().unwrap().status(), 200);
        assert!(desk.cluster.ended_within(stopped, minute).await.unwrap().success());
        desk.cluster.restart(stopped).await.unwrap();
        let (shown, _) =
            desk.shell(&format!("muster result {} --wait >/dev/null; muster calls slow -o json", job.trim()));
        let calls: Vec<serde_json::Value> = serde_json::from_str(&shown).unwrap();
        assert!(calls.iter().all(|call| call["attempts"] == 1), "{shown}");
    }
}

/// Appends its instance to a file of the test, twenty times a second.
fn ticking(desk: &Desk, version: u32) -> String {
    let file = desk.dir.path().join("ticks");
    let line = format!("while true; do echo $MUSTER_INSTANCE >>{}; sleep 0.05; done", file.display());
    format!(
        "command = ['sh', '-c', '{line}']\nprotocol = 'none'\nstartup_timeout_ms = 1500\nenv.VERSION = '{version}'\n"
    )
}

/// Waits until so many instances have ticked. Each must have done so only after the one before.
async fn await_turns(desk: &Desk, count: usize) {
    let turns = || async {
        let ticks = std::fs::read_to_string(desk.dir.path().join("ticks"))?;
        let mut turns: Vec<&str> = ticks.lines().collect();
        let last = turns.iter().rev().take_while(|it| Some(*it) == turns.last()).count();
        turns.dedup();
        assert!(turns.len() <= count, "they ran side by side: {turns:?}");
        ensure!(turns.len() == count && last >= 40, "{turns:?}");
        Ok(())
    };
    until_within("the next instance runs", Duration::from_secs(60), turns).await.unwrap();
}

#[test]
async fn a_single_worker_never_runs_beside_its_successor() {
    let desk = Desk::with_defaults().await;
    for version in 1..=2 {
        desk.write("clock", &[("function.toml", &ticking(&desk, version))]);
        desk.shell("muster up clock");
        await_turns(&desk, version as usize).await;
    }
    desk.write("clock", &[("function.toml", "command = ['false']\nprotocol = 'none'")]);
    desk.shell("! muster up clock");
    await_turns(&desk, 3).await;

    let host = desk.live("clock").await[0].node;
    desk.cluster.pause(host).unwrap();
    await_turns(&desk, 4).await;
    desk.cluster.resume(host).unwrap();
    desk.cluster.await_applied().await.unwrap();
    await_turns(&desk, 4).await;
}

/// Like the official images, it marks its directory before it loads.
const DATABASE: &str = r#"
import os, pathlib, socket, time
data = pathlib.Path("data")
if not (data / "VERSION").exists():
    (data / "VERSION").write_text("1")
    exec(os.environ["LOAD"])
    (data / "orders").write_text("rows")
print("tables:", *sorted(path.name for path in data.glob("[a-z]*s")), flush=True)
server = socket.create_server((os.environ.get("MUSTER_BIND_ADDRESS", ""), int(os.environ["PORT"])))
time.sleep(9999)
"#;

fn write_database(desk: &Desk, name: &str, load: &str, more: &str) {
    let spec = format!("command = ['python3', 'db.py']\nprotocol = 'tcp'\nenv.LOAD = \"{load}\"\n{more}");
    desk.write(name, &[("function.toml", &spec), ("db.py", DATABASE), ("data/.keep", "")]);
}

#[test(needs(PYTHON))]
async fn a_first_start_that_fails_begins_again_from_nothing() {
    let desk = Desk::with_defaults().await;
    let volume = "volumes = [{ name = 'data', path = 'data', size_mb = 16 }]";
    let two = format!("{volume}\nscaling = {{ min = 2, max = 2 }}");
    write_database(&desk, "db", "time.sleep(3); exit(1)", &two);
    desk.shell("! muster up db; COLUMNS=500 muster events | grep start_undone");
    write_database(&desk, "db", "(data / 'customers').write_text('')", volume);
    desk.shell("muster up db");
    desk.await_line("db", "tables: customers orders").await;

    // From now on, the files stay whatever fails.
    desk.write("db", &[("db.py", "exit(1)")]);
    desk.shell("! muster up db");
    desk.write("db", &[("db.py", &DATABASE.replace("tables:", "kept:"))]);
    desk.shell("sed -i 's/^env.LOAD.*/env.LOAD = \"pass\"/' db/function.toml; muster up db");
    desk.await_line("db", "kept: customers orders").await;
}

#[test(needs(PYTHON))]
async fn a_first_start_that_fails_begins_again_from_what_commands_have_left() {
    let desk = Desk::with_defaults().await;
    let volume = "volumes = [{ name = 'data', path = 'data', size_mb = 16 }]";
    write_database(&desk, "db", "exit(1)", &format!("release = 'touch data/schemas'\n{volume}"));
    desk.shell("! muster up db");
    write_database(&desk, "db", "pass", &format!("release = 'touch data/keys; false'\n{volume}"));
    desk.shell("! muster up db");
    write_database(&desk, "db", "pass", volume);
    desk.shell("muster up db");
    desk.await_line("db", "tables: orders schemas").await;
}

#[test(needs(PYTHON))]
async fn a_first_release_that_fails_begins_again_from_nothing() {
    let desk = Desk::with_defaults().await;
    let spec = "command = ['ls', 'data']\nprotocol = 'stdio'\nvolumes = [{ name = 'data', path = 'data', size_mb = 16 }]\n";
    let release = |end: &str| format!("release = 'test -e data/mark && exit; touch data/mark; {end}'\n");
    desk.write("shop", &[("function.toml", &(spec.to_owned() + &release("false")))]);
    desk.shell("! muster up shop");
    let (tables, _) =
        desk.up("shop", &[("function.toml", &(spec.to_owned() + &release("touch data/orders")))]);
    assert!(tables.contains("orders"), "{tables}");

    // It fails once for each tenant, and is repeated.
    let once = format!(
        "test -e {0}/seen$MUSTER_TENANT || {{ touch {0}/seen$MUSTER_TENANT; exit 1; }}; touch data/orders",
        desk.dir.path().display()
    );
    desk.write(".", &[("seen", "")]);
    desk.write("chat", &[("function.toml", &format!("{spec}tenants.from = 'header'\n{}", release(&once)))]);
    let (tables, _) = desk.shell(
        "muster up chat >&2; for _ in $(seq 30); do muster invoke chat --tenant ada && break; sleep 1; done",
    );
    assert!(tables.contains("orders"), "{tables}");
}

#[test(needs(PYTHON))]
async fn a_first_start_that_was_called_off_begins_again_too() {
    let desk = Desk::with_defaults().await;
    let volume = "volumes = [{ name = 'data', path = 'data', size_mb = 16 }]\nscaling.min = 1";
    write_database(
        &desk,
        "db",
        "(data / 'halfs').touch(); print('loading', flush=True); time.sleep(999)",
        volume,
    );
    desk.shell("tar cf db.tar -C db db.py; muster deploy db --package db.tar");
    desk.await_line("db", "loading").await;
    let instance = desk.live("db").await.remove(0);
    desk.shell("muster delete db --force --yes");
    desk.await_end(&instance).await;
    write_database(&desk, "db", "pass", volume);
    desk.shell("muster undelete db; muster up db");
    desk.await_line("db", "tables: orders").await;
}

#[test(needs(PYTHON))]
async fn a_failed_start_keeps_what_it_has_moved_to_a_new_volume() {
    let desk = Desk::with_defaults().await;
    let deploy = |line: &str, more: &str| {
        let volumes = format!("volumes = [{{ name = 'old', path = 'old', size_mb = 16 }}{more}]");
        let spec = format!("command = ['sh', '-c', '{line}; exec python3 server.py']\n{volumes}");
        desk.write("web", &[("function.toml", &spec), ("server.py", SERVER)]);
    };
    let new = ", { name = 'new', path = 'new', size_mb = 16 }";
    deploy("test -e old/seen || touch old/seen old/photo", "");
    desk.shell("muster up web");
    deploy("mv old/photo new; exit 1", new);
    desk.shell("! muster up web");
    deploy("echo found new/*", new);
    let (_, said) = desk.shell("! muster up web");
    assert!(said.contains("muster volume restore"), "{said}");
    assert_eq!(desk.get_at(1, "web").send().await.unwrap().headers()["muster-version"], "1");
    let volumes = desk.cluster.client().volumes(Some("web")).await.unwrap();
    let id = &volumes.iter().find(|it| it.name == "new").unwrap().id;
    desk.shell(&format!("muster volume restore {id} --snapshot 2; muster up web"));
    desk.await_line("web", "found new/photo").await;
}

#[test(needs(PYTHON))]
async fn a_first_start_has_its_volume_to_itself() {
    let desk = Desk::with_defaults().await;
    let parts = "volumes = [{ name = 'data', path = 'data', size_mb = 16 }]\n\
                 workers.mail.command = ['sh', '-c', 'echo worker sees data/*s; sleep 9999']";
    write_database(&desk, "db", "print('loading', flush=True); time.sleep(4); exit(1)", parts);
    desk.shell("tar cf db.tar -C db db.py; muster deploy db --package db.tar");
    desk.await_line("db", "loading").await;
    desk.shell("muster exec db -- sh -c 'test ! -e data/VERSION && touch data/notes'");
    write_database(&desk, "db", "pass", parts);
    desk.shell("muster up db");
    desk.await_line("db", "tables: notes orders").await;
    desk.await_line("db-mail", "worker sees data/notes data/orders").await;
}

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: waits for real time"]
async fn progress_excuses_a_failing_health_command_and_the_checks_themselves_do_not() {
    let desk = Desk::with_defaults().await;
    let working = "for n in $(seq 320); do echo row $n; sleep 1; done; touch done; sleep 9999";
    let check = "health_command = ['sh', '-c', 'seq 2000000 | wc -l; test -e done']";
    for (name, line) in [("working", working), ("stuck", "sleep 9999")] {
        let server = format!("python3 server.py & {line}");
        let spec = format!("command = ['sh', '-c', '{server}']\nvolumes = []\nscaling.min = 1\n{check}");
        desk.write(name, &[("function.toml", &spec), ("server.py", SERVER)]);
        desk.shell(&format!("tar cf app.tar -C {name} server.py; muster deploy {name} --package app.tar"));
    }
    let are_decided = || async {
        let working = desk.cluster.instances_ever("working").await?;
        assert!(working.len() <= 1, "{working:?}");
        ensure!(working.first().is_some_and(|it| it.phase == "ready"));
        ensure!(desk.cluster.instances_ever("stuck").await?.iter().any(|it| it.phase == "failed"));
        Ok(())
    };
    until_within("one is ready, and one has failed", Duration::from_secs(420), are_decided).await.unwrap();
}

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: waits for real time"]
async fn a_start_goes_on_for_as_long_as_it_works() {
    let desk = Desk::new(Engine::Process).await;
    let repeat = |work: &str| format!("[({work}, time.sleep(1)) for row in range(100)]");
    let printing = repeat("print('row', row, flush=True)");
    write_database(&desk, "printing", &printing, "");
    write_database(&desk, "writing", &repeat("(data / 'part').write_bytes(bytes(9999))"), "");
    write_database(&desk, "computing", &repeat("sum(range(5_000_000))"), "");
    write_database(&desk, "silent", "time.sleep(100)", "");
    write_database(&desk, "limited", &printing, "startup_timeout_ms = '20s'");
    desk.shell(
        "for name in printing writing computing silent limited; do (muster up $name && echo succeeded) >$name.txt 2>&1 & done; wait; \
         test \"$(grep -l succeeded *.txt | xargs)\" = 'computing.txt printing.txt writing.txt'; grep 'still starting | row' printing.txt",
    );
}

/// It has a thread for each client. `lock` waits for ever, and after `hang` nobody is answered.
const STORE: &str = r#"
import os, socketserver, threading
hangs = False
class Client(socketserver.BaseRequestHandler):
    def handle(self):
        global hangs
        while query := self.request.recv(100):
            hangs |= query == b"hang"
            if hangs or query == b"lock":
                threading.Event().wait()
            self.request.sendall(b"row")
socketserver.ThreadingTCPServer((os.environ.get("MUSTER_BIND_ADDRESS", ""), int(os.environ["PORT"])), Client).serve_forever()
"#;

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: waits for real time"]
async fn a_server_that_hangs_is_replaced_and_one_with_a_lock_is_not() {
    let desk = Desk::new(Engine::Process).await;
    let client = desk.cluster.client();
    let ask = async |name: &str, query: &[u8]| {
        let mut connection = client.connect(name).await?;
        connection.write_all(query).await?;
        let answered = tokio::time::timeout(Duration::from_secs(2), connection.read_u8()).await;
        anyhow::Ok((answered.is_ok_and(|byte| byte.is_ok()), connection))
    };
    let mut waiting = Vec::new();
    for name in ["locked", "hung"] {
        desk.write(
            name,
            &[("function.toml", "command = ['python3', 'store.py']\nprotocol = 'tcp'"), ("store.py", STORE)],
        );
        desk.shell(&format!("muster up {name}"));
        assert!(ask(name, b"query").await.unwrap().0);
    }
    let locked = desk.live("locked").await.remove(0);
    for _ in 0..3 {
        waiting.push(ask("locked", b"lock").await.unwrap());
    }
    ask("hung", b"hang").await.unwrap();
    let is_mended = || async {
        ensure!(ask("hung", b"query").await?.0);
        Ok(())
    };
    until_within("it answers again", Duration::from_secs(120), is_mended).await.unwrap();
    desk.await_line("hung", "answered none of its clients").await;
    assert_eq!(desk.live("locked").await[0].id, locked.id);
}

#[test(needs(PYTHON))]
async fn a_node_that_is_killed_resets_its_tcp_connections() {
    let desk = Desk::with_defaults().await;
    desk.write(
        "db",
        &[("function.toml", "command = ['python3', 'store.py']\nprotocol = 'tcp'"), ("store.py", STORE)],
    );
    desk.shell("muster up db");
    let entry = desk.live("db").await[0].node % 3 + 1;
    let mut connection = desk.cluster.client_at(entry).connect("db").await.unwrap();
    connection.write_all(b"query").await.unwrap();
    done(connection.read_exact(&mut [0; 3])).await.unwrap();
    desk.cluster.kill(entry).unwrap();
    assert_eq!(
        done(connection.read(&mut [0])).await.unwrap_err().kind(),
        std::io::ErrorKind::ConnectionReset
    );
}

async fn follow_health_command(engine: Engine) {
    let desk = Desk::new(engine).await;
    let server = SERVER.replace("        if kind == \"wait\":", "        if kind == \"sick\":\n            os.remove(os.environ['MARK'])\n        if kind == \"wait\":");
    let spec = "command = ['sh', '-c', '(sleep 2; touch $MARK; echo marked) & exec python3 server.py']\nenv.MARK = 'healthy'\nvolumes = []\n\
                health_command = ['sh', '-c', 'ls $MARK']\nscaling = { min = 1, max = 1 }";
    desk.write("web", &[("function.toml", spec), ("server.py", &server)]);
    desk.shell("muster up web");
    assert_eq!(
        desk.get_at(1, "web/sick").send().await.unwrap().status(),
        200,
        "it was ready only with its mark"
    );
    let sick = desk.live("web").await.remove(0);
    let is_replaced = || async {
        ensure!(desk.live("web").await.iter().any(|it| it.id != sick.id && it.phase == "ready"));
        Ok(())
    };
    until_within("it is replaced", Duration::from_secs(90), is_replaced).await.unwrap();
    desk.await_line("web", "`health_command` keeps failing: it exited with code 2: ls:").await;
    assert!(
        desk.shell("COLUMNS=500 muster events").0.contains("is replaced: its `health_command` keeps failing")
    );

    let spec = format!("{SERVER_SPEC}health_command = ['missing']\nstartup_timeout_ms = 3000");
    desk.write("typo", &[("function.toml", &spec), ("server.py", SERVER)]);
    let (_, said) = desk.shell("! muster up typo");
    assert!(said.contains("`health_command` fails: it exited with code 127"), "{said}");
}

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: waits for real time"]
async fn a_health_command_decides_about_a_process() {
    follow_health_command(Engine::Process).await;
}

#[test(slow, needs(PYTHON, SANDBOX))]
#[ignore = "left to .ci/full: waits for real time"]
async fn a_health_command_decides_about_a_sandbox() {
    follow_health_command(Engine::Sandbox).await;
}
