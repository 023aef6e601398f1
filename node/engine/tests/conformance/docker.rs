//! Tests of the Docker engine alone: isolation, restarts of the node, and errors about images.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use bollard::models::{ContainerInspectResponse, HostConfig, RestartPolicyNameEnum};
use bollard::query_parameters::{
    ListContainersOptionsBuilder, LogsOptionsBuilder, RemoveContainerOptionsBuilder,
};
use futures_util::{StreamExt, TryStreamExt};
use muster_core::functions::{Program, Spec};
use muster_core::ids::NodeId;
use muster_engine::{DockerEngine, Engine, EngineError, Launch, LogRead, RunState, docker_answers};
use muster_testing::{DOCKER, ROOT};

use crate::bench::{Bench, Leftovers, NO_GRACE, NODE, client, get, logs_in, ready, until, wanted};
use crate::image::{Image, native};
use crate::needs::{NETNS, PAUSE};
use crate::stand_in::StandIn;
use crate::suite::ended;

pub(crate) async fn inspect(launch: &Launch) -> ContainerInspectResponse {
    let name = format!("muster-{}-{}", launch.cluster, launch.instance);
    client().inspect_container(&name, None).await.unwrap()
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_missing_docker_engine_is_reported() {
    assert!(!docker_answers(Some("/nonexistent/docker.sock")).await);
    let cluster = muster_core::ids::ClusterId(1);
    let folder = tempfile::tempdir().unwrap();
    let error =
        DockerEngine::connect(Some("/nonexistent/docker.sock"), cluster, NODE, logs_in(folder.path()))
            .await
            .unwrap_err();
    assert!(matches!(error, EngineError::Unavailable { .. }) && error.may_retry(), "{error:?}");
    assert!(error.reason().contains("/nonexistent/docker.sock"), "{}", error.reason());
}

/// Replaces the engine by one with prepared namespaces, and waits until they are ready.
pub(crate) async fn prepared(bench: &mut Bench, count: usize) -> Arc<DockerEngine> {
    let engine = DockerEngine::connect(None, bench.cluster, NODE, logs_in(bench.folder())).await.unwrap();
    let engine = Arc::new(engine.prepare_namespaces(count));
    let image = bench.source.image().expect("an image").to_owned();
    engine.find_image(&wanted(&image, "root")).await.unwrap();
    until("the namespaces are ready", async || (engine.prepared() == count).then_some(())).await;
    bench.engine = engine.clone();
    engine
}

/// Waits until no namespace is being prepared. Otherwise Docker could finish one after the test has removed everything.
pub(crate) async fn settled(engine: &DockerEngine, count: usize) {
    until("new namespaces are ready", async || (engine.prepared() == count).then_some(())).await;
}

/// The ids of the pause containers.
pub(crate) async fn pause_containers(bench: &Bench) -> BTreeSet<String> {
    let labels = vec![format!("muster.cluster={}", bench.cluster), "muster.role=pause".to_owned()];
    let filters = HashMap::from([("label", labels)]);
    let all = ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
    let found = client().list_containers(Some(all)).await.unwrap();
    found.into_iter().filter_map(|container| container.id).collect()
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn a_container_is_hardened_and_limited() {
    is_hardened(&Bench::docker().await).await;
}

#[test(needs(DOCKER, PAUSE))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn a_container_in_a_prepared_namespace_is_hardened_and_limited() {
    let mut bench = Bench::docker().await;
    let engine = prepared(&mut bench, 1).await;
    is_hardened(&bench).await;
    settled(&engine, 1).await;
}

async fn is_hardened(bench: &Bench) {
    let (launch, addr) = bench.serving("serve").await;
    let found = inspect(&launch).await;
    assert_hardened(&found.host_config.unwrap());
    assert_eq!(found.config.unwrap().user.as_deref(), Some("65534:65534"));

    // Check the settings from inside the container.
    let status = get(addr, "/status").await;
    let line = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
        line.split_whitespace().map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(line("Uid:"), ["65534"; 4]);
    for set in ["CapInh:", "CapPrm:", "CapEff:", "CapBnd:", "CapAmb:"] {
        assert_eq!(line(set), ["0000000000000000"], "{set}");
    }
    assert_eq!((line("NoNewPrivs:"), line("Seccomp:")), (vec!["1".to_owned()], vec!["2".to_owned()]));
    assert_eq!(get(addr, "/keys").await, "PermissionDenied", "the default seccomp filter");
    assert_eq!(get(addr, "/write/tmp/file").await, "Ok(())");
    assert_eq!(get(addr, "/write/file").await, "Err(ReadOnlyFilesystem)");
    assert_eq!(get(addr, "/fill").await, "Err(StorageFull)");
    let limits = get(addr, "/limits").await;
    let core = limits.lines().find(|line| line.starts_with("Max core file size")).unwrap();
    assert_eq!(core.split_whitespace().nth(5), Some("0"), "{core}");
    let open_files = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
    assert_eq!(
        open_files.split_whitespace().skip(3).take(2).collect::<Vec<_>>(),
        ["4096"; 2],
        "{open_files}"
    );
    let threads: usize = get(addr, "/threads").await.parse().unwrap();
    assert!((400..512).contains(&threads), "{threads} threads");
}

#[test(needs(DOCKER, ROOT, NETNS))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn containers_cannot_connect_to_the_host_or_to_link_local_addresses() {
    assert_isolated(0).await;
}

#[test(needs(DOCKER, ROOT, NETNS, PAUSE))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn containers_in_prepared_namespaces_cannot_connect_to_them_either() {
    assert_isolated(1).await;
}

/// `ready` is the number of prepared namespaces.
async fn assert_isolated(ready: usize) {
    let mut bench = Bench::docker().await;
    let link_local = StandIn::link_local();
    // Like a node, this listens on all addresses of the host.
    let listener = tokio::net::TcpListener::bind("0.0.0.0:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let for_calls = tokio::net::TcpListener::bind("0.0.0.0:0").await.unwrap();
    let engine = if ready > 0 { Some(prepared(&mut bench, ready).await) } else { None };
    let (launch, addr) = bench.serving("serve").await;
    let gateway = gateway(&bench).await;
    for target in [format!("{gateway}:{port}"), link_local.address.to_string()] {
        let reached = get(addr, &format!("/connect/{target}")).await;
        assert_eq!(reached, "ConnectionRefused", "{target}");
    }
    // There is a listener, so it was the rule that rejected the connection.
    assert!(tokio::net::TcpStream::connect((gateway.as_str(), port)).await.is_ok());

    let host = bench.engine.host_address().await.unwrap();
    assert_eq!(host.to_string(), gateway);
    bench.engine.open_port((host, for_calls.local_addr().unwrap().port()).into()).await;
    for (port, reached) in
        [(for_calls.local_addr().unwrap().port(), "connected"), (port, "ConnectionRefused")]
    {
        assert_eq!(get(addr, &format!("/connect/{gateway}:{port}")).await, reached, "only one is open");
    }
    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    if let Some(engine) = engine {
        settled(&engine, ready).await;
    }
}

/// The host's address on the cluster's network.
async fn gateway(bench: &Bench) -> String {
    let name = format!("muster-{}", bench.cluster);
    let found = client()
        .inspect_network(&name, None::<bollard::query_parameters::InspectNetworkOptions>)
        .await
        .unwrap();
    found.ipam.unwrap().config.unwrap()[0].gateway.clone().unwrap()
}

#[test(needs(DOCKER, PAUSE))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn each_instance_joins_a_prepared_namespace_of_its_own() {
    let mut bench = Bench::docker().await;
    let engine = prepared(&mut bench, 2).await;
    let ready = pause_containers(&bench).await;
    let (one, one_addr) = bench.serving("serve").await;
    let (two, two_addr) = bench.serving("serve").await;
    let mut joined = BTreeSet::new();
    for launch in [&one, &two] {
        let host = inspect(launch).await.host_config.unwrap();
        let holder = host.network_mode.unwrap().strip_prefix("container:").unwrap().to_owned();
        assert!(ready.contains(&holder) && joined.insert(holder), "{ready:?} {joined:?}");
        assert!(matches!(bench.state(launch.instance).await, Some(RunState::Running { .. })));
    }
    assert_eq!(get(one_addr, &format!("/connect/{two_addr}")).await, "TimedOut");
    assert_eq!(get(two_addr, "/hello").await, "you asked for /hello");
    // New ones are prepared, up to the configured number.
    until("two namespaces are ready again", async || (engine.prepared() == 2).then_some(())).await;
    assert_eq!(pause_containers(&bench).await.len(), 4);

    // A repeated launch finds the container and takes no namespace.
    assert_eq!(bench.engine.launch(&one).await.unwrap(), one_addr);
    assert_eq!(engine.prepared(), 2);
    // A node that stops removes the unused ones.
    engine.retire().await;
    assert_eq!(pause_containers(&bench).await, joined);
    // A restart of the node does not affect the instances.
    drop(engine);
    let again = DockerEngine::connect(None, bench.cluster, NODE, logs_in(bench.folder())).await.unwrap();
    bench.engine = Arc::new(again.prepare_namespaces(1));
    assert_eq!(bench.state(one.instance).await, Some(RunState::Running { addr: one_addr }));

    // The pause containers are removed with their instances.
    for launch in [&one, &two] {
        bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    }
    assert!(pause_containers(&bench).await.is_disjoint(&joined));
}

#[test(needs(DOCKER, PAUSE))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn an_instance_gets_a_new_namespace_if_the_prepared_one_is_gone() {
    let mut bench = Bench::docker().await;
    let engine = prepared(&mut bench, 1).await;
    for holder in pause_containers(&bench).await {
        let force = RemoveContainerOptionsBuilder::new().force(true).build();
        client().remove_container(&holder, Some(force)).await.unwrap();
    }
    let (launch, addr) = bench.serving("serve").await;
    assert_eq!(get(addr, "/hello").await, "you asked for /hello");
    let mode = inspect(&launch).await.host_config.unwrap().network_mode.unwrap();
    assert!(!mode.starts_with("container:"), "{mode}");
    settled(&engine, 1).await;
}

fn assert_hardened(host: &HostConfig) {
    let memory = Some(32 * 1024 * 1024);
    assert_eq!((host.memory, host.memory_swap), (memory, memory));
    assert_eq!((host.nano_cpus, host.pids_limit), (Some(500_000_000), Some(512)));
    assert_eq!(host.cap_drop.as_deref(), Some(&["ALL".to_owned()][..]));
    assert_eq!(host.security_opt.as_deref(), Some(&["no-new-privileges".to_owned()][..]));
    for (limit, want) in host.ulimits.as_ref().unwrap().iter().zip([("nofile", 4096), ("core", 0)]) {
        assert_eq!(
            (limit.name.as_deref(), limit.soft, limit.hard),
            (Some(want.0), Some(want.1), Some(want.1))
        );
    }
    assert_eq!((host.readonly_rootfs, host.auto_remove), (Some(true), Some(false)));
    assert_eq!((host.privileged, host.publish_all_ports), (Some(false), Some(false)));
    assert!(host.binds.as_ref().is_none_or(Vec::is_empty), "{:?}", host.binds);
    let tmpfs = host.tmpfs.as_ref().unwrap();
    assert!(tmpfs.len() == 1 && tmpfs["/tmp"].contains("size=16m"), "{tmpfs:?}");
    let logs = host.log_config.as_ref().unwrap();
    let options = logs.config.as_ref().unwrap();
    assert_eq!(logs.typ.as_deref(), Some("json-file"));
    assert_eq!((options["max-size"].as_str(), options["max-file"].as_str()), ("4m", "2"));
    assert_eq!(host.restart_policy.as_ref().unwrap().name, Some(RestartPolicyNameEnum::NO));
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn containers_run_as_the_user_of_their_image() {
    let mut bench = Bench::docker().await;
    let (_leftovers, image) = image(&bench, native(), "1234", &["/program"]).await;
    bench.source = Program::Image(image).into();
    let (_, addr) = bench.serving("serve").await;
    let status = get(addr, "/status").await;
    assert!(status.lines().any(|line| line.starts_with("Uid:\t1234\t")), "{status}");
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn containers_cannot_connect_to_each_other() {
    let bench = Bench::docker().await;
    let (_, one) = bench.serving("serve").await;
    let (_, two) = bench.serving("serve").await;
    assert_eq!(get(one, &format!("/connect/{one}")).await, "connected");
    assert_eq!(get(one, &format!("/connect/{two}")).await, "TimedOut");
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn a_restarted_node_finds_its_instances() {
    let mut bench = Bench::docker().await;
    let (serving, addr) = bench.serving("serve").await;
    let failed = bench.launch("fail");
    let _ = bench.engine.launch(&failed).await;
    ended(&bench, &failed).await;
    let boot = get(addr, "/boot").await;
    let mut before = bench.engine.list().await.unwrap();
    before.sort_by_key(|running| running.instance);

    bench.engine =
        Arc::new(DockerEngine::connect(None, bench.cluster, NODE, logs_in(bench.folder())).await.unwrap());
    let mut after = bench.engine.list().await.unwrap();
    after.sort_by_key(|running| running.instance);
    assert_eq!(after, before);
    assert_eq!(bench.engine.launch(&serving).await.unwrap(), addr);
    assert_eq!(get(addr, "/boot").await, boot, "it was started again");
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn output_is_kept_while_the_node_does_not_run() {
    let mut bench = Bench::docker().await;
    let (launch, addr) = bench.serving("serve").await;
    // Replace the engine by one of another cluster, as if the node had stopped.
    let cluster = muster_core::ids::ClusterId(crate::bench::random());
    bench.engine =
        Arc::new(DockerEngine::connect(None, cluster, NODE, logs_in(bench.folder())).await.unwrap());
    get(addr, "/say/alone").await;
    // If the container is killed before Docker has read the line, it is lost.
    let name = format!("muster-{}-{}", launch.cluster, launch.instance);
    until("Docker has the line", async || {
        let options = LogsOptionsBuilder::new().stdout(true).build();
        let output: Vec<_> = client().logs(&name, Some(options)).try_collect().await.unwrap();
        output.iter().any(|chunk| chunk.to_string().contains("alone on stdout")).then_some(())
    })
    .await;
    bench.engine =
        Arc::new(DockerEngine::connect(None, bench.cluster, NODE, logs_in(bench.folder())).await.unwrap());
    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    let lines = bench.engine.logs(&launch.function, launch.instance, LogRead::default()).await.unwrap();
    let texts: Vec<Vec<u8>> = lines.map(|line| line.unwrap().text).collect().await;
    assert!(texts.contains(&b"alone on stdout".to_vec()), "{texts:?}");
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn a_created_container_is_started_by_the_next_launch() {
    let bench = Bench::docker().await;
    let (launch, _) = bench.serving("serve").await;
    // As if the node had crashed between the two calls. This creates a copy of the container and does not start it.
    let found = inspect(&launch).await;
    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    let config = found.config.unwrap();
    let body = bollard::models::ContainerCreateBody {
        image: config.image,
        env: config.env,
        labels: config.labels,
        host_config: found.host_config,
        ..Default::default()
    };
    let name = format!("muster-{}-{}", launch.cluster, launch.instance);
    let options = bollard::query_parameters::CreateContainerOptionsBuilder::new().name(&name).build();
    client().create_container(Some(options), body).await.unwrap();
    assert_eq!(bench.state(launch.instance).await, Some(RunState::Starting));

    let addr = bench.engine.launch(&launch).await.unwrap();
    ready(addr).await;
    assert_eq!(bench.state(launch.instance).await, Some(RunState::Running { addr }));
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn running_out_of_memory_is_reported() {
    let bench = Bench::docker().await;
    let launch = bench.launch("grow");
    let _ = bench.engine.launch(&launch).await;
    let exit = ended(&bench, &launch).await;
    assert!(exit.oom_killed, "{exit:?}");
    assert_eq!(exit.to_string(), "ran out of memory and was killed");
    crate::suite::logs_lack_of_memory(&bench, &launch).await;
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn errors_name_the_image() {
    let bench = Bench::docker().await;
    let absent = "muster-engine-test:absent";
    let error = bench.engine.find_image(&wanted(absent, "root")).await.unwrap_err();
    assert!(matches!(error, EngineError::NoSuchImage { .. }), "{error:?}");
    let error = bench
        .engine
        .launch(&bench.launch_of(Program::Image(absent.into()).into(), "serve"))
        .await
        .unwrap_err();
    assert!(matches!(&error, EngineError::NoSuchImage { image } if image == absent), "{error:?}");

    let foreign = if native() == "s390x" { "amd64" } else { "s390x" };
    let no_program = ["/no/such/program"];
    for (architecture, entrypoint, words) in [
        (foreign, &["/program"][..], "s390x"),
        (native(), &no_program[..], "no such file or directory"),
        (native(), &[][..], "no command specified"),
    ] {
        let (_leftovers, image) = image(&bench, architecture, "", entrypoint).await;
        bench.engine.find_image(&wanted(&image, "root")).await.unwrap();
        let launch = bench.launch_of(Program::Image(image).into(), "serve");
        let message = match bench.engine.launch(&launch).await {
            Err(error) => error.reason(),
            Ok(_) => ended(&bench, &launch).await.to_string(),
        };
        assert!(message.to_lowercase().contains(words), "{message}");
        bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
        assert_eq!(bench.engine.list().await.unwrap(), []);
    }
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn nodes_that_share_docker_share_one_network() {
    let bench = Bench::docker().await;
    let launches = (1..=3).map(|node| {
        let launch = Launch { node: NodeId(node), ..bench.launch("serve") };
        let logs = logs_in(bench.folder());
        async move {
            let engine = DockerEngine::connect(None, launch.cluster, launch.node, logs).await.unwrap();
            ready(engine.launch(&launch).await.unwrap()).await;
            inspect(&launch).await.network_settings.unwrap().networks.unwrap()
        }
    });
    let found = futures_util::future::join_all(launches).await;
    let mut ids: Vec<_> =
        found.iter().flat_map(|n| n.values()).filter_map(|n| n.network_id.clone()).collect();
    assert_eq!(ids.len(), 3);
    ids.dedup();
    assert_eq!(ids.len(), 1, "{ids:?}");
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn a_removed_network_is_created_again() {
    let bench = Bench::docker().await;
    let (launch, _) = bench.serving("serve").await;
    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    client().remove_network(&format!("muster-{}", bench.cluster)).await.unwrap();
    bench.serving("serve").await;
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn instances_run_with_the_smallest_limits_of_a_spec() {
    let bench = Bench::docker().await;
    let mut launch = bench.launch("serve");
    launch.spec = Arc::new(Spec { memory_mb: 4, cpu_millis: 1, ..Spec::clone(&launch.spec) });
    ready(bench.engine.launch(&launch).await.unwrap()).await;
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: starts Docker containers"]
async fn the_watch_ends_with_the_engine() {
    let mut bench = Bench::docker().await;
    let changes = Arc::downgrade(&bench.engine.changes());
    bench.engine =
        Arc::new(DockerEngine::connect(None, bench.cluster, NODE, logs_in(bench.folder())).await.unwrap());
    until("the watching task ends", async || changes.upgrade().is_none().then_some(())).await;
}

/// Another image of the fixture, removed on drop.
pub(crate) async fn image(
    bench: &Bench,
    architecture: &str,
    user: &str,
    entrypoint: &[&str],
) -> (Leftovers, String) {
    let tag = format!("muster-engine-test:{:x}", crate::bench::random());
    Image { tag: &tag, architecture, user, entrypoint }.load(&client()).await.unwrap();
    (Leftovers { cluster: bench.cluster, images: vec![tag.clone()] }, tag)
}
