//! Instances that sleep, on real nodes.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::{Context, ensure};
use muster_api::{Action, Decision, Instance, Node, Usage};
use muster_chaos::{Cluster, Engine, Settings, functions};
use muster_testing::wait::{DEADLINE, stays, until};
use muster_testing::{DOCKER, Need, ROOT};
use reqwest::Method;

use super::projects::{Desk, PYTHON, PYTHON_HANDLER};
use crate::needs::SANDBOX;

const ZRAM: Need = Need::new("zram", || {
    let control = fs::metadata("/sys/class/zram-control/hot_add");
    let is_open = control.is_ok_and(|control| control.permissions().mode() & 0o400 != 0);
    (!is_open).then(|| "no zram device can be added".to_owned())
});

/// Fills 40 MB, counts its requests, and closes idle connections after a second.
const SERVER: &str = "import os, http.server
data, count = bytearray(b'muster' * 7_000_000), 0
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version, timeout = 'HTTP/1.1', 1
    def do_POST(self):
        global count
        count += 1
        swap = [line.split()[1] for line in open('/proc/self/status') if line.startswith('VmSwap')][0]
        body = f'{count} {int(swap) // 1024}'.encode()
        self.send_response(200)
        self.send_header('Content-Length', str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    def do_GET(self):
        self.do_POST()
address = os.environ.get('MUSTER_BIND_ADDRESS', ''), int(os.environ['PORT'])
http.server.ThreadingHTTPServer(address, Handler).serve_forever()
";
const SETTINGS: &str = "command = ['python3', 'server.py']\nmemory_mb = 256\nscaling.sleep_after_ms = 300\n";

/// `muster up` sends the server its first request.
fn deploy(desk: &Desk, name: &str, more: &str) {
    desk.write(name, &[("function.toml", &format!("{SETTINGS}{more}")), ("server.py", SERVER)]);
    desk.shell(&format!("muster up {name}"));
}

/// Waits until the function has one instance, which sleeps.
async fn sleeper(cluster: &Cluster, name: &str) -> Instance {
    let sleeps = || async {
        let path = format!("/v1/instances?function={name}");
        let mut all: Vec<Instance> = cluster.get(cluster.running()[0], &path).await?;
        ensure!(all.len() == 1 && all[0].sleeping && all[0].phase == "ready", "{all:?}");
        all.pop().context("there is one")
    };
    until("the instance sleeps", sleeps).await.unwrap()
}

/// Like [`wake_on_host`], and waits for the host's report. Until that is committed, the instance is still listed as sleeping.
async fn wake(cluster: &Cluster, n: u64, sleeper: &Instance) -> String {
    let last_wake = || async {
        let all: Vec<Decision> = cluster.get(n, "/v1/decisions").await?;
        anyhow::Ok(
            all.into_iter().find(|it| it.action == "wake" && it.instance.as_ref() == Some(&sleeper.id)),
        )
    };
    let before = until("the decisions are read", last_wake).await.unwrap();
    let response = wake_on_host(cluster, n, sleeper).await;
    let is_recorded = || async { (last_wake().await? != before).then_some(()).context("no new decision") };
    until("the wake is recorded", is_recorded).await.unwrap();
    response
}

/// Sends a request that must wake the instance, and returns the response.
async fn wake_on_host(cluster: &Cluster, n: u64, sleeper: &Instance) -> String {
    let path = format!("/function/{}", sleeper.function);
    let response = cluster.request(n, Method::POST, &path, Some(cluster.root_key())).send().await.unwrap();
    let header = |name| response.headers().get(name).map(|value| value.to_str().unwrap().to_owned());
    let found = ["muster-wake", "muster-cold-start", "muster-instance"].map(header);
    assert_eq!(found, ["true", "false", &sleeper.id].map(|value| Some(value.to_owned())), "{response:?}");
    assert_eq!(response.status(), 200);
    response.text().await.unwrap()
}

/// The requests that [`SERVER`] has served, and its MiB in swap.
fn numbers(response: &str) -> (u64, u64) {
    let (count, swapped) = response.split_once(' ').unwrap();
    (count.parse().unwrap(), swapped.parse().unwrap())
}

async fn node(cluster: &Cluster) -> Node {
    cluster.get::<Vec<Node>>(1, "/v1/nodes").await.unwrap().remove(0)
}

#[test(needs(PYTHON))]
#[ignore = "left to .ci/full: depends on short timeouts"]
async fn a_process_sleeps_wakes_and_is_metered_apart() {
    let desk = Desk::with(Settings::default()).await;
    deploy(&desk, "a", "");
    let first = sleeper(&desk.cluster, "a").await;
    let reserved = node(&desk.cluster).await.reserved;
    assert!(reserved.memory_mb < 100 && reserved.cpu_millis == 0, "{reserved:?}");
    assert_eq!(numbers(&wake(&desk.cluster, 1, &first).await).0, 2);
    assert_eq!(sleeper(&desk.cluster, "a").await.id, first.id);
    let decisions: Vec<Decision> = desk.cluster.get(1, "/v1/decisions").await.unwrap();
    let actions: Vec<&str> = decisions.iter().map(|decision| decision.action.as_str()).take(3).collect();
    assert_eq!(actions, ["sleep", "wake", "sleep"]);
    assert!(desk.shell("muster instances").0.contains("sleeping"));
    assert!(desk.shell("muster nodes").0.contains("SLEEP"));

    desk.cluster.client().delete_function("a", true).await.unwrap();
    let is_conserved = || async {
        let ever = desk.cluster.instances_ever("a").await?;
        let at = |time: &str| time.parse::<jiff::Timestamp>().unwrap().as_millisecond();
        let lived = at(ever[0].ended_at.as_deref().context("it lives")?) - at(&ever[0].launched_at);
        let rows: Vec<Usage> = desk.cluster.get(1, "/v1/usage?by=total").await?;
        let awake = rows[0].instance_ms;
        let asleep = rows[0].sleep_ms;
        ensure!(asleep > 0 && awake + asleep == lived.unsigned_abs(), "{awake} + {asleep} of {lived} ms");
        Ok(())
    };
    until("all its time is charged once", is_conserved).await.unwrap();
}

/// Goes on until a request that takes 10 ms has passed the adapter. After it, the handler has sent later than it has received.
const SHORT_REQUESTS: &str = r#"
import http.client, os, time
connection = http.client.HTTPConnection(os.environ["MUSTER_URL"].split(",")[-1].split("/")[2])
def ask(seconds):
    connection.request("POST", "/function/a", str(seconds), {"Authorization": "Bearer " + os.environ["MUSTER_KEY"]})
    return connection.getresponse().read()
deadline = time.monotonic() + 60
while [ask(seconds) for seconds in [0] * 100 + [0.01]][-1] != b"direct":
    assert time.monotonic() < deadline
"#;
const SHORT_HANDLER: &str = "import sys, time
def handle(event, context):
    if event: time.sleep(event)
    caller = sys._getframe(1).f_locals['request']
    return 'direct' if caller.id >= 1 << 48 else 'adapter'
";

#[test(needs(PYTHON))]
#[ignore = "left to .ci/full: depends on short timeouts"]
async fn a_handler_with_a_direct_connection_sleeps_and_wakes() {
    let desk = Desk::with(Settings::default().nodes(1)).await;
    let settings = format!("{PYTHON_HANDLER}scaling = {{ max = 1, sleep_after_ms = 300 }}");
    desk.write("a", &[("function.toml", &settings), ("handler.py", SHORT_HANDLER)]);
    desk.write(".", &[("clients.py", SHORT_REQUESTS)]);
    desk.shell("muster up a; python3 clients.py");
    let first = sleeper(&desk.cluster, "a").await;
    assert_eq!(wake(&desk.cluster, 1, &first).await, "direct");
}

#[test(needs(PYTHON))]
#[ignore = "left to .ci/full: waits for the default time to sleep"]
async fn a_new_project_charges_a_burst_and_each_time_awake_to_its_callers() {
    let desk = Desk::with(Settings::default()).await;
    let cluster = &desk.cluster;
    let server = SERVER.replace("count += 1", "import time; time.sleep(1)");
    desk.write("a", &[("Procfile", "web: python3 server.py"), ("server.py", &server)]);
    // `up` does not know this server, so it leaves sleep off.
    let settings = r#"payer = "callers"\nscaling.sleep_after_ms = "adaptive""#;
    desk.shell(&format!("muster up a && sed -i '1i {settings}' a/function.toml && muster up a"));
    let mut keys = Vec::new();
    for account in ["alice", "bob"] {
        keys.push(cluster.key_for(account).await.unwrap());
        cluster.client().put_grant(account, "a", &[Action::Invoke]).await.unwrap();
    }
    let all_sleep = || async {
        let all: Vec<Instance> = cluster.get(1, "/v1/instances?function=a").await?;
        ensure!(all.iter().all(|instance| instance.sleeping), "{all:?}");
        Ok(all)
    };
    let paid = async |account: &str| {
        let rows: Vec<Usage> = cluster.get(1, "/v1/usage?by=total").await.unwrap();
        let row = rows.iter().find(|row| row.account == account).unwrap();
        (row.instance_ms, row.burst_startup_ms)
    };

    let burst = (0..20).map(|_| cluster.invoke(1, &keys[0], "a", ""));
    for response in futures_util::future::join_all(burst).await {
        assert_eq!(response.unwrap().status, 200);
    }
    let sleepers = until("the burst is over", all_sleep).await.unwrap();
    let of_alice = paid("alice").await;
    assert!(of_alice.0 > 0 && of_alice.1 > 0, "{of_alice:?} for {sleepers:?}");

    assert_eq!(cluster.invoke(1, &keys[1], "a", "").await.unwrap().status, 200);
    let has_woken = || async { all_sleep().await.err().context("all sleep") };
    until("the wake is recorded", has_woken).await.unwrap();
    until("it sleeps again", all_sleep).await.unwrap();
    cluster.client().delete_function("a", true).await.unwrap();
    let have_stopped = || async { all_sleep().await?.is_empty().then_some(()).context("some are left") };
    until("all have stopped", have_stopped).await.unwrap();
    assert_eq!(paid("alice").await, of_alice, "she pays neither for Bob, nor twice for her burst");
    assert!(matches!(paid("bob").await, (1.., 0)));
}

async fn survives_its_node_and_is_replaced(engine: Engine) {
    let desk =
        Desk::with(Settings::default().engine(engine).set("controller.returning_after_ms", 30_000)).await;
    deploy(&desk, "a", "");
    let first = sleeper(&desk.cluster, "a").await;
    desk.cluster.kill(1).unwrap();
    desk.cluster.restart(1).await.unwrap();
    assert_eq!(numbers(&wake(&desk.cluster, 1, &first).await).0, 2);
    sleeper(&desk.cluster, "a").await;
    deploy(&desk, "a", "env.CHANGED = '1'");
    let second = sleeper(&desk.cluster, "a").await;
    assert_eq!((second.version, numbers(&wake(&desk.cluster, 1, &second).await).0), (2, 2));
}

#[test(needs(SANDBOX, PYTHON))]
#[ignore = "left to .ci/full: depends on short timeouts"]
async fn a_sleeping_sandbox_survives_its_node_and_is_replaced() {
    survives_its_node_and_is_replaced(Engine::Sandbox).await;
}

#[test(slow, needs(DOCKER, PYTHON))]
#[ignore = "left to .ci/full: depends on the speed of Docker"]
async fn a_sleeping_container_survives_its_node_and_is_replaced() {
    survives_its_node_and_is_replaced(Engine::Docker).await;
}

#[test]
async fn sleepers_share_a_node_that_has_room_for_one_instance() {
    let desk = Desk::with(Settings::default().set("capacity.memory_mb", 150)).await;
    let cluster = &desk.cluster;
    let mut spec = functions::faulty("echo");
    spec.memory_mb = 100;
    spec.scaling.sleep_after_ms = Some(500.into());
    let mut sleepers = Vec::new();
    for name in ["a", "b", "c"] {
        cluster.client().put_function(name, &spec).await.unwrap();
        assert_eq!(cluster.invoke(1, cluster.root_key(), name, "").await.unwrap().status, 200);
        sleepers.push(sleeper(cluster, name).await);
    }
    let waking = futures_util::future::join_all(sleepers.iter().map(|sleeper| wake(cluster, 1, sleeper)));
    let fits = || async {
        let reserved = node(cluster).await.reserved;
        ensure!(reserved.memory_mb <= 150, "{reserved:?}");
        Ok(())
    };
    tokio::select! {
        _ = waking => {}
        watched = stays("the instances fit", DEADLINE, fits) => panic!("not all have woken: {watched:?}"),
    }
}

#[test]
#[ignore = "left to .ci/full: depends on short timeouts"]
async fn a_sleeper_wakes_through_any_node_and_without_a_leader() {
    let cluster = Cluster::start(Settings::default()).await.unwrap();
    let mut spec = functions::faulty("echo");
    spec.scaling.min = 1;
    spec.scaling.sleep_after_ms = Some(200.into());
    spec.serve_without_quorum = true;
    let deployed = || async { Ok(cluster.client().put_function("a", &spec).await?) };
    until("the cluster accepts the function", deployed).await.unwrap();
    for n in cluster.numbers() {
        let sleeper = sleeper(&cluster, "a").await;
        cluster.await_applied().await.unwrap();
        wake(&cluster, n, &sleeper).await;
    }
    let last = sleeper(&cluster, "a").await;
    cluster.others(last.node).into_iter().try_for_each(|n| cluster.kill(n)).unwrap();
    wake_on_host(&cluster, last.node, &last).await;
}

/// Removes a node's zram device, also after a failure.
struct Zram(muster_engine::paging::zram::Device);

impl Drop for Zram {
    fn drop(&mut self) {
        drop(self.0.remove());
    }
}

#[test(needs(ROOT, ZRAM, SANDBOX, PYTHON))]
#[ignore = "left to .ci/full: changes the swap of the machine"]
async fn a_sleeper_is_paged_out_to_the_zram_of_its_node() {
    let settings = Settings::default().engine(Engine::Sandbox).set("sleep.storage", "zram");
    let desk = Desk::with(settings.set("sleep.zram_mb", 512)).await;
    let config: toml::Table = fs::read_to_string(desk.cluster.config_file(1)).unwrap().parse().unwrap();
    let data_dir = desk.cluster.config_file(1).with_file_name("").join(config["data_dir"].as_str().unwrap());
    let zram = Zram(muster_engine::paging::zram::Device::of(&data_dir));
    assert!(zram.0.exists());
    is_paged_out(&desk).await;
}

/// Is turned off when it is dropped.
struct SwapFile(tempfile::NamedTempFile);

impl SwapFile {
    fn new() -> SwapFile {
        let file = SwapFile(tempfile::NamedTempFile::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
        assert!(file.run("fallocate -l 256M \"$0\" && mkswap \"$0\" >/dev/null && swapon \"$0\""));
        file
    }

    fn run(&self, line: &str) -> bool {
        Command::new("sh").args(["-c", line]).arg(self.0.path()).status().is_ok_and(|status| status.success())
    }
}

impl Drop for SwapFile {
    fn drop(&mut self) {
        self.run("swapoff \"$0\"");
    }
}

#[test(needs(ROOT, SANDBOX, PYTHON))]
#[ignore = "left to .ci/full: changes the swap of the machine"]
async fn a_sleeper_is_paged_out_to_a_swap_file_unless_it_has_secrets() {
    let _swap = SwapFile::new();
    let desk = Desk::with(Settings::default().engine(Engine::Sandbox)).await;
    is_paged_out(&desk).await;
    desk.shell("echo hidden | muster secret set key");
    deploy(&desk, "b", "secrets = ['key']");
    let frozen = sleeper(&desk.cluster, "b").await;
    let is_restricted = node(&desk.cluster).await.sleep.unwrap().contains("only frozen with secrets");
    assert_eq!(numbers(&wake(&desk.cluster, 1, &frozen).await).1 == 0, is_restricted);
}

async fn is_paged_out(desk: &Desk) {
    deploy(desk, "a", "");
    for count in 2..5 {
        let asleep = sleeper(&desk.cluster, "a").await;
        let reserved = node(&desk.cluster).await.reserved;
        assert!(reserved.memory_mb < 20, "{reserved:?}");
        let (served, swapped_mb) = numbers(&wake(&desk.cluster, 1, &asleep).await);
        assert!(served == count && swapped_mb >= 35, "{served}, {swapped_mb} MiB");
    }
}
