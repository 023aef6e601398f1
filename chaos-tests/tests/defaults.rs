//! Behaviours whose other tests override a setting, with the default settings.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures_util::future::{join_all, select_all};
use http::Method;
use muster_api::{Account, FunctionSpec, Instance, InvocationState, Role};
use muster_chaos::cluster::send;
use muster_chaos::receiver::Receiver;
use muster_chaos::{Cluster, Engine, Settings, functions};
use muster_client::Request;
use muster_testing::Need;
use muster_testing::wait::{DEADLINE, done, until, until_within};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::needs::SANDBOX;

/// Longer than the grace period of a drain.
const LONG_REQUEST: Duration = Duration::from_secs(68);
/// For the 20,000 commits before the first snapshot.
const FILLED_WITHIN: Duration = Duration::from_secs(900);

/// Deploys a function with one instance, and returns the instance.
async fn deploy(cluster: &Cluster, name: &str, mut spec: FunctionSpec) -> Instance {
    spec.scaling.min = 1;
    spec.scaling.max = 1;
    cluster.client().put_function(name, &spec).await.unwrap();
    cluster.client().wait_ready(name, DEADLINE).await.unwrap();
    cluster.client().instances(Some(name)).await.unwrap().remove(0)
}

async fn all_serve(cluster: &Cluster, function: &str) {
    let served = || async {
        for node in cluster.running() {
            let response = cluster.invoke(node, cluster.root_key(), function, "").await?;
            ensure!(response.status == 200, "node {node}: {response:?}");
        }
        Ok(())
    };
    until("every node serves the function", served).await.unwrap();
}

/// Waits until an instance has ended, and returns it.
async fn ended(cluster: &Cluster, instance: &Instance) -> Instance {
    let has_ended = || async {
        let all = cluster.instances_ever(&instance.function).await?;
        let found = all.into_iter().find(|one| one.id == instance.id).context("it is not listed")?;
        ensure!(found.ended_at.is_some(), "{found:?}");
        Ok(found)
    };
    until_within("the instance ends", LONG_REQUEST + DEADLINE, has_ended).await.unwrap()
}

/// `faulty` as the child of a shell script, in which it is `$0`.
fn in_shell(mode: &str, script: &str) -> FunctionSpec {
    let mut spec = functions::faulty(mode);
    let shell = ["sh", "-c", script].map(str::to_owned);
    spec.command = Some(shell.into_iter().chain(spec.command.take().unwrap()).collect());
    spec
}

/// Sends the head of a request to node 1, but not its body. Returns the status line of the response.
async fn status_without_body(cluster: &Cluster, request: &str, length: u64) -> String {
    let mut stream = TcpStream::connect(cluster.address(1)).await.unwrap();
    let key = cluster.root_key();
    let head = format!(
        "{request} HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {key}\r\ncontent-length: {length}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    done(BufReader::new(stream).lines().next_line()).await.unwrap().unwrap()
}

#[test(slow)]
#[ignore = "left to .ci/full: makes 20,000 commits"]
async fn the_log_is_purged_and_an_absent_node_catches_up_by_snapshot() {
    let cluster = Cluster::start(Settings::shipped()).await.unwrap();
    let absent = cluster.others(cluster.leader().await.unwrap())[0];
    let present = cluster.others(absent);
    cluster.kill(absent).unwrap();
    let left_at = cluster.applied(present[0]).await.unwrap();

    // One writer for each node, because a node packs concurrent writes into one entry.
    let write_until_purged = async |node: u64| {
        let client = cluster.client_at(node);
        let mut acknowledged = Vec::new();
        for number in 0_u32.. {
            if number.is_multiple_of(100)
                && cluster.metric(node, "muster_raft_purged_index").await.unwrap() > left_at
            {
                break;
            }
            let name = format!("a{node}-{number}");
            if client.create_account(&name, Role::User).await.is_ok() {
                acknowledged.push(name);
            }
        }
        acknowledged
    };
    let writers = join_all(present.iter().map(|node| write_until_purged(*node)));
    let acknowledged = timeout(FILLED_WITHIN, writers).await.expect("the log is purged").concat();
    let snapshot = cluster.metric(present[0], "muster_raft_snapshot_index").await.unwrap();
    let purged = cluster.metric(present[0], "muster_raft_purged_index").await.unwrap();
    assert!(
        snapshot >= 19_999 && purged + 5_000 <= snapshot,
        "snapshot at {snapshot}, purged up to {purged}"
    );

    // The absent node receives the snapshot, and the other one loads its own.
    cluster.restart(absent).await.unwrap();
    cluster.kill(present[0]).unwrap();
    cluster.restart(present[0]).await.unwrap();
    for node in [absent, present[0]] {
        let accounts: Vec<Account> = cluster.get(node, "/v1/accounts").await.unwrap();
        let names: BTreeSet<String> = accounts.into_iter().map(|account| account.name).collect();
        assert_eq!(acknowledged.iter().find(|name| !names.contains(*name)), None, "node {node} lacks it");
    }
}

#[test(slow)]
#[ignore = "left to .ci/full: depends on real leases and failure detection"]
async fn a_dead_host_is_declared_down_and_its_instance_is_replaced() {
    let cluster = Cluster::start(Settings::shipped()).await.unwrap();
    // The present leader has heard from a follower. A new leader has never heard from the old one.
    for (name, host_leads) in [("on-follower", false), ("on-leader", true)] {
        let instance = deploy(&cluster, name, functions::faulty("echo")).await;
        let host = instance.node;
        let leader = if host_leads { host } else { cluster.others(host)[0] };
        let leads = || async {
            if cluster.leader().await? != leader {
                cluster.client().transfer_leadership(Some(leader)).await?;
            }
            Ok(())
        };
        until("the chosen node leads", leads).await.unwrap();
        cluster.kill(host).unwrap();
        assert_eq!(ended(&cluster, &instance).await.phase, "lost");
        let nodes = cluster.client().nodes().await.unwrap();
        assert!(nodes.iter().any(|node| node.id == host && node.condition == "down"), "{nodes:?}");
        all_serve(&cluster, name).await;
        cluster.restart(host).await.unwrap();
        all_serve(&cluster, name).await;
    }
}

#[test]
#[ignore = "left to .ci/full: depends on real leases and failure detection"]
async fn a_node_without_a_quorum_refuses_requests_until_the_quorum_is_back() {
    let cluster = Cluster::start(Settings::shipped()).await.unwrap();
    cluster.client().put_function("cold", &functions::faulty("echo")).await.unwrap();
    let alone = deploy(&cluster, "warm", functions::faulty("echo")).await.node;
    all_serve(&cluster, "warm").await;
    for node in cluster.others(alone) {
        cluster.kill(node).unwrap();
    }
    let key = cluster.root_key();
    let request = |method, path: &str| cluster.request(alone, method, path, Some(key));
    let lease_ends = || async {
        let response = cluster.invoke(alone, key, "warm", "").await?;
        ensure!(
            (response.status, response.state()) == (503, Some(InvocationState::NotStarted)),
            "{response:?}"
        );
        Ok(())
    };
    let (write, read, cold, warm) = tokio::join!(
        send(request(Method::POST, "/v1/accounts").body(r#"{"name":"late"}"#)),
        // A read that follows the kills cannot have been confirmed before them.
        send(request(Method::GET, "/v1/functions")),
        cluster.invoke(alone, key, "cold", ""),
        until("the permission lease ends", lease_ends),
    );
    warm.unwrap();
    for response in [write, read, cold, send(request(Method::GET, "/readyz")).await] {
        let response = response.unwrap();
        assert_eq!(response.status, 503, "{response:?}");
    }
    cluster.restart(cluster.others(alone)[0]).await.unwrap();
    all_serve(&cluster, "warm").await;
    all_serve(&cluster, "cold").await;
}

/// The cases share a cluster, because they only wait.
#[test(slow)]
#[ignore = "left to .ci/full: waits for long timeouts"]
async fn stuck_instances_and_clients_are_ended() {
    let cluster = Cluster::start(Settings::shipped().nodes(1)).await.unwrap();
    let probes_find_a_dead_server = async {
        let instance =
            deploy(&cluster, "deaf", in_shell("exit-mid-request", r#""$0"; exec sleep 600"#)).await;
        assert_eq!(cluster.invoke(1, cluster.root_key(), "deaf", "").await.unwrap().status, 502);
        let reason = ended(&cluster, &instance).await.reason.unwrap();
        assert!(reason.contains("3 checks in a row failed"), "{reason}");
    };
    let sigkill_follows_sigterm = async {
        deploy(&cluster, "stubborn", in_shell("echo", r#"trap '' TERM; "$0"; exec sleep 600"#)).await;
        let began = Instant::now();
        cluster.client().delete_function("stubborn", true).await.unwrap();
        let gone = || async {
            let running = cluster.running_instances().await?;
            ensure!(running.iter().all(|one| one.function != "stubborn"), "{running:?}");
            Ok(())
        };
        until("the process is killed", gone).await.unwrap();
        assert!(began.elapsed() >= Duration::from_secs(5), "killed after {:?}", began.elapsed());
    };
    let a_silent_client_gets_408 = async {
        deploy(&cluster, "echo", functions::faulty("echo")).await;
        let status = status_without_body(&cluster, "POST /function/echo", 10).await;
        assert!(status.starts_with("HTTP/1.1 408"), "{status}");
    };
    let a_drain_waits_until_the_deadline = async {
        let spec = FunctionSpec { timeout_ms: LONG_REQUEST.as_secs() * 1_000, ..functions::faulty("hang") };
        let instance = deploy(&cluster, "busy", spec.clone()).await;
        let replace = async {
            let busy = || async {
                let instances = cluster.client().instances(Some("busy")).await?;
                ensure!(instances.iter().any(|one| one.in_flight == Some(1)), "{instances:?}");
                Ok(())
            };
            until("the request runs", busy).await.unwrap();
            let began = Instant::now();
            cluster.client().restart_function("busy", &spec).await.unwrap();
            ended(&cluster, &instance).await;
            assert!(began.elapsed() >= Duration::from_secs(60), "stopped after {:?}", began.elapsed());
        };
        let (response, ()) = tokio::join!(cluster.invoke(1, cluster.root_key(), "busy", ""), replace);
        assert_eq!(response.unwrap().status, 504, "it is not cut off after the grace period");
    };
    tokio::join!(
        a_drain_waits_until_the_deadline,
        probes_find_a_dead_server,
        sigkill_follows_sigterm,
        a_silent_client_gets_408
    );
}

#[test]
async fn packages_callbacks_and_anonymous_callers_are_limited() {
    let cluster = Cluster::start(Settings::shipped().patient().nodes(1)).await.unwrap();
    let upload = format!("PUT /v1/packages/sha256:{}", "0".repeat(64));
    let status = status_without_body(&cluster, &upload, (8192 << 20) + 1).await;
    assert!(status.starts_with("HTTP/1.1 413"), "{status}");

    deploy(&cluster, "echo", functions::faulty("echo")).await;
    let client = cluster.client();
    let receiver = Receiver::start().await.unwrap();
    let request = Request::post("").header("x-callback-url".parse().unwrap(), receiver.url.parse().unwrap());
    let id = client.invoke_async("echo", request).await.unwrap();
    let refused = || async {
        let deliveries = client.invocation(&id).await?.deliveries;
        client
            .invocation(deliveries.first().context("it has not ended")?)
            .await?
            .problem
            .context("no attempt has failed")
    };
    let problem = until("the callback is refused", refused).await.unwrap();
    assert!(problem.contains("callbacks.allow_private") && receiver.received().is_empty(), "{problem}");

    let mut spec =
        FunctionSpec { public: true, concurrency: 20, timeout_ms: 60_000, ..functions::faulty("hang") };
    spec.scaling.max = 1;
    deploy(&cluster, "open", spec).await;
    // The function never responds, so the only response is the refusal of the request after 20 slots and half a queue.
    let anonymous = (0..521).map(|_| Box::pin(send(cluster.request(1, Method::GET, "/function/open", None))));
    let problem = select_all(anonymous).await.0.unwrap().problem.unwrap();
    assert!(problem.status == 429 && problem.detail.contains("anonymous_in_flight"), "{problem}");
    assert!(problem.detail.starts_with("520 requests"), "{problem}");
}

const OPEN_FILES: Need = Need::new("open-files", || {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    (hard < 16_384).then(|| format!("a process may open only {hard} files"))
});

#[test(needs(OPEN_FILES))]
#[ignore = "left to .ci/full: depends on short timeouts"]
async fn idle_connections_of_one_address_make_room_for_new_ones() {
    const PER_ADDRESS: usize = 5_000;
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).unwrap();
    let cluster = Cluster::start(Settings::shipped().nodes(1)).await.unwrap();
    let mut idle = Vec::new();
    for _ in 0..PER_ADDRESS + 10 {
        idle.push(TcpStream::connect(cluster.address(1)).await.unwrap());
    }
    assert!(status_without_body(&cluster, "GET /livez", 0).await.starts_with("HTTP/1.1 200"));
    assert!(done(idle[0].read_u8()).await.is_err(), "the oldest one is closed");
    let newest = idle.last().unwrap().try_read(&mut [0]);
    assert_eq!(newest.map_err(|error| error.kind()), Err(ErrorKind::WouldBlock), "the newest one is open");
}

#[test(needs(SANDBOX))]
async fn a_node_pulls_an_image_before_the_first_invocation() {
    let settings = Settings::shipped().patient().nodes(1).engine(Engine::Sandbox).with_own_registry();
    let cluster = Cluster::start(settings).await.unwrap();
    let registry = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let image = format!("{}/team/app:1", registry.local_addr().unwrap());
    cluster.client().put_function("boxed", &functions::faulty_image(&image, "echo")).await.unwrap();
    // The engines' own tests pull whole images. This registry has none.
    let asked_for_the_manifest = async {
        loop {
            let mut lines = BufReader::new(registry.accept().await.unwrap().0).lines();
            let request = lines.next_line().await.unwrap().unwrap_or_default();
            if request.contains(" /v2/team/app/manifests/1 ") {
                break;
            }
            while lines.next_line().await.unwrap().is_some_and(|header| !header.is_empty()) {}
            let response = b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
            lines.get_mut().write_all(response).await.unwrap();
        }
    };
    done(asked_for_the_manifest).await;
    assert_eq!(cluster.instances_ever("boxed").await.unwrap(), []);
}

#[test(needs(SANDBOX))]
async fn launches_do_not_repeat_a_failed_pull_until_the_next_deployment() {
    let settings = Settings::shipped().patient().nodes(1).engine(Engine::Sandbox).with_own_registry();
    let cluster = Cluster::start(settings).await.unwrap();
    let registry = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut spec = functions::faulty_image(&format!("{}/absent:1", registry.local_addr().unwrap()), "echo");
    spec.scaling.min = 1;
    let lookups = AtomicU64::new(0);
    let serving = async {
        loop {
            let mut lines = BufReader::new(registry.accept().await.unwrap().0).lines();
            while let Some(line) = lines.next_line().await.unwrap().filter(|line| !line.is_empty()) {
                assert!(!line.starts_with("GET /v2/absent/"), "{line}");
                lookups.fetch_add(line.starts_with("HEAD /v2/absent/manifests/1 ").into(), Relaxed);
            }
            let response = b"HTTP/1.1 404 Not Found\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
            lines.get_mut().write_all(response).await.unwrap();
        }
    };
    let deploying = async {
        let began = Instant::now();
        cluster.client().put_function("boxed", &spec).await.unwrap();
        let launched = || async {
            ensure!(cluster.instances_ever("boxed").await?.len() > 3);
            Ok(())
        };
        until("three launches have failed", launched).await.unwrap();
        let before = lookups.load(Relaxed);
        assert!((1..=1 + began.elapsed().as_secs() / 30).contains(&before), "{before} lookups");
        let warning = cluster.client().put_function("boxed", &spec).await.unwrap().1.warning.unwrap();
        assert!(warning.contains("404 Not Found") && lookups.load(Relaxed) > before, "{warning}");
    };
    tokio::select! {
        () = serving => {}
        () = deploying => {}
    }
}
