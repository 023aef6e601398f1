//! The behaviour that all engines have in common.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use muster_core::functions::{EngineKind, Program};
use muster_core::ids::{ClusterId, FunctionName, InstanceId, NodeId};
use muster_core::units::{Millis, Timestamp};
use muster_engine::health::Health;
use muster_engine::logs::{Line, LogRead, Nanos, Origin, Stream};
use muster_engine::readiness::wait_ready;
use muster_engine::{
    CallCredentials, EngineError, Exit, Launch, LocalInstance, OUTPUT_MAX, RunState, SecretValue,
};
use muster_testing::DOCKER;
use muster_testing::wait::{DEADLINE, done};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use crate::bench::{Bench, NO_GRACE, NODE, get, random, try_get, until};
pub(crate) use crate::leases::{
    a_paused_instance_that_gets_no_grace_never_runs_again, an_instance_is_frozen_once_its_lease_has_expired,
};

pub(crate) async fn serves_from_launch_to_stop(bench: &Bench) {
    let (launch, addr) = bench.serving("serve").await;
    assert_eq!(get(addr, "/hello").await, "you asked for /hello");
    let expected = LocalInstance {
        instance: launch.instance,
        generation: launch.generation,
        function: launch.function.clone(),
        state: RunState::Running { addr },
        paused: false,
    };
    assert_eq!(bench.engine.list().await.unwrap(), [expected]);
    until("the first line", async || {
        let output = bench.engine.output(launch.instance).await.unwrap();
        String::from_utf8(output).unwrap().contains("listening on").then_some(())
    })
    .await;

    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    assert_eq!(bench.engine.list().await.unwrap(), []);
    assert!(TcpStream::connect(addr).await.is_err(), "it still listens");
    let output = bench.engine.output(launch.instance).await;
    assert!(matches!(output, Err(EngineError::NoSuchInstance { instance }) if instance == launch.instance));
}

pub(crate) async fn a_health_command_runs_with_the_variables_of_its_instance(bench: &Bench) {
    let is_image = bench.engine.kind() == EngineKind::Docker;
    let program = if is_image { "/program".to_owned() } else { crate::program::path().display().to_string() };
    let command = vec![program, "health".to_owned()];
    let failed = Health::Failed("it exited with code 2: checked sleep".to_owned());
    for (behaviour, health) in [("serve", Health::Passed), ("sleep", failed)] {
        let mut launch = bench.launch(behaviour);
        std::sync::Arc::make_mut(&mut launch.spec).app.health_command = Some(command.clone());
        bench.engine.launch(&launch).await.unwrap();
        let checked = until("the check runs", async || {
            Some(bench.engine.check_health(launch.instance, &command).await)
                .filter(|it| *it != Health::Unknown)
        });
        assert_eq!(checked.await, health);
        bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    }
}

pub(crate) async fn gets_its_environment(bench: &Bench) {
    let (launch, addr) = bench.serving("serve").await;
    let env = get(addr, "/env").await;
    for expected in [
        format!("PORT={}", addr.port()),
        format!("MUSTER_INSTANCE={}", launch.instance),
        "MUSTER_FUNCTION=fixture".to_owned(),
        format!("MUSTER_VERSION={}", launch.version),
        "K_SERVICE=fixture".to_owned(),
        format!("K_REVISION=fixture-{:05}", launch.version),
        format!("MUSTER_CONNECTION_TOKEN={}", launch.connection_token.expect("it has one").reveal()),
        "BEHAVIOUR=serve".to_owned(),
    ] {
        assert!(env.lines().any(|line| line == expected), "{expected} is not in\n{env}");
    }
    assert!(env.lines().any(|line| line.starts_with("HOME=/") && line.len() > "HOME=/".len()), "{env}");
    // The node's own environment is not passed on. Here it has the variables of cargo.
    assert!(!env.contains("CARGO"), "{env}");
}

pub(crate) async fn gets_its_secrets_as_files(bench: &Bench) {
    let mut launch = bench.launch("serve");
    launch.secrets = [("db.pem".parse().unwrap(), SecretValue::new(*b"the value"))].into();
    launch.calls = Some(CallCredentials { url: "http://host:1".into(), key: "mk_i".into() });
    let addr = bench.engine.launch(&launch).await.unwrap();
    crate::bench::ready(addr).await;
    let env = get(addr, "/env").await;
    let variable = |name: &str| {
        let found = env.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        found.unwrap_or_else(|| panic!("{name} is not in\n{env}")).to_owned()
    };
    assert_eq!([variable("MUSTER_URL"), variable("MUSTER_KEY")], ["http://host:1", "mk_i"]);
    assert!(!env.contains("the value"), "{env}");
    let folder = variable("MUSTER_SECRETS_DIR");
    assert_eq!(get(addr, &format!("/read/{folder}/db.pem")).await, "the value");
    if bench.engine.kind() != EngineKind::Process {
        assert_eq!(folder, "/run/secrets");
        for file in ["db.pem", "new"] {
            assert_eq!(get(addr, &format!("/write{folder}/{file}")).await, "Err(ReadOnlyFilesystem)");
        }
    }
    let other = bench.serving("serve").await;
    assert!(!get(other.1, "/env").await.contains("MUSTER_SECRETS_DIR"), "it has none");
    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    for parent in ["/run", "/dev/shm"].map(std::path::Path::new) {
        for entry in std::fs::read_dir(parent).unwrap().flatten() {
            let name = entry.file_name().into_string().unwrap();
            let is_own = name.starts_with(&format!("muster-{}", bench.cluster));
            assert!(!is_own, "{name} was left in {}", parent.display());
        }
    }
}

pub(crate) async fn a_repeated_launch_finds_the_same_instance(bench: &Bench) {
    let launch = bench.launch("serve");
    let (one, two) = tokio::join!(bench.engine.launch(&launch), bench.engine.launch(&launch));
    let addr = one.unwrap();
    assert_eq!(two.unwrap(), addr);
    crate::bench::ready(addr).await;
    let boot = get(addr, "/boot").await;

    assert_eq!(bench.engine.launch(&launch).await.unwrap(), addr);
    assert_eq!(get(addr, "/boot").await, boot, "it was started again");
    assert_eq!(bench.engine.list().await.unwrap().len(), 1);

    let mut other = launch.clone();
    other.generation.0 += 1;
    let rejected = bench.engine.launch(&other).await;
    assert!(matches!(rejected, Err(EngineError::NameTaken { .. })), "{rejected:?}");
    assert_eq!(get(addr, "/boot").await, boot, "a rejected launch has restarted it");
}

pub(crate) async fn an_exit_is_reported(bench: &Bench) {
    let launch = bench.launch("fail");
    let launched = bench.engine.launch(&launch).await;
    assert!(matches!(launched, Ok(_) | Err(EngineError::Exited { .. })), "{launched:?}");
    let exit = ended(bench, &launch).await;
    assert_eq!((exit.code, exit.signal, exit.oom_killed), (Some(3), None, false));
    let message = "exited with code 3: connecting to the database | no such table: users";
    assert_eq!(exit.to_string(), message);
    let output = bench.engine.output(launch.instance).await.unwrap();
    assert_eq!(String::from_utf8(output).unwrap(), "connecting to the database\nno such table: users\n");

    let again = bench.engine.launch(&launch).await.unwrap_err();
    assert!(matches!(&again, EngineError::Exited { exit: same } if *same == exit), "{again:?}");
    assert!(!again.may_retry());
    bench.engine.stop(launch.instance, Millis(60_000)).await.unwrap();
    assert_eq!(bench.engine.list().await.unwrap(), []);
}

pub(crate) async fn a_crash_is_noticed(bench: &Bench) {
    let (launch, addr) = bench.serving("serve").await;
    let changes = bench.engine.changes();
    // The program exits without an answer.
    let _ = try_get(addr, "/exit").await;
    let noticed = async {
        loop {
            changes.notified().await;
            if let Some(RunState::Exited(exit)) = bench.state(launch.instance).await {
                return exit;
            }
        }
    };
    let exit = done(noticed).await;
    let message = exit.to_string();
    let output = message.strip_prefix("exited with code 7: ").expect("the exit code is reported");
    // One line is from stdout and one from stderr, so their order can differ.
    let mut lines: Vec<&str> = output.split(" | ").collect();
    lines.sort_unstable();
    assert_eq!(lines, [format!("listening on {}", addr.port()).as_str(), "told to exit"]);
}

pub(crate) async fn a_program_that_ignores_sigterm_is_killed_after_the_grace(bench: &Bench) {
    let (launch, addr) = bench.serving("stubborn").await;
    let grace = Millis(700);
    let began = Instant::now();
    bench.engine.stop(launch.instance, grace).await.unwrap();
    assert!(began.elapsed() >= grace.to_duration(), "killed after {:?}", began.elapsed());
    assert!(TcpStream::connect(addr).await.is_err(), "it still listens");
    assert_eq!(bench.engine.list().await.unwrap(), []);
}

pub(crate) async fn a_program_that_handles_sigterm_ends_within_the_grace(bench: &Bench) {
    let (launch, _) = bench.serving("serve").await;
    // If SIGTERM were not sent, or the exit not noticed, the stop would take longer than the deadline.
    let grace = Millis(10 * 60 * 1000);
    done(bench.engine.stop(launch.instance, grace)).await.unwrap();
    assert_eq!(bench.engine.list().await.unwrap(), []);
}

/// As with `redis-server & exec gunicorn`. Docker signals only the first process, so this is not for all engines.
pub(crate) async fn a_background_program_may_save_its_data_when_the_first_one_has_ended(bench: &Bench) {
    let background = "trap 'sleep 0.3; echo saved; exit' TERM; echo waiting; while :; do sleep 0.05; done";
    // The first shell dies of the signal, and the second one exits by itself.
    for on_signal in ["-", "'exit 0'"] {
        let script = format!("trap {on_signal} TERM; ({background}) & wait");
        let command = ["bash", "-c", &script].map(str::to_owned).to_vec();
        let launch = bench.launch_of(Program::Command(command).into(), "");
        let has_printed = async |text: &str| {
            let stream =
                bench.engine.logs(&launch.function, launch.instance, LogRead::default()).await.ok()?;
            let lines: Vec<Line> = stream.map(Result::unwrap).collect().await;
            texts(&lines, Stream::Stdout).contains(&text.to_owned()).then_some(())
        };
        bench.engine.launch(&launch).await.unwrap();
        until("the background program runs", async || has_printed("waiting").await).await;
        done(bench.engine.stop(launch.instance, Millis(10 * 60 * 1000))).await.unwrap();
        until("it has saved its data", async || has_printed("saved").await).await;
    }
}

pub(crate) async fn memory_and_cpu_time_are_measured(bench: &Bench) {
    let (launch, addr) = bench.serving("serve").await;
    let processes = bench.engine.processes(launch.instance).await.unwrap();
    let before = processes.usage().unwrap();
    assert!((16 << 10..64 << 20).contains(&before.memory_bytes), "{before:?}");
    until("requests take CPU time", async || {
        for _ in 0..50 {
            get(addr, "/status").await;
        }
        (processes.usage().unwrap().cpu > before.cpu).then_some(())
    })
    .await;
    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    until("nothing is left to measure", async || processes.usage().is_none().then_some(())).await;
}

pub(crate) async fn a_paused_instance_answers_after_it_is_resumed(bench: &Bench) {
    let (launch, addr) = bench.serving("serve").await;
    let id = launch.instance;
    for _ in 0..2 {
        bench.engine.pause(id).await.unwrap();
        bench.engine.pause(id).await.unwrap();
        let listed = bench.engine.list().await.unwrap().remove(0);
        assert_eq!((listed.state, listed.paused), (RunState::Running { addr }, true));
        // The kernel accepts the connection, but the program does not answer.
        let mut stream = TcpStream::connect(addr).await.unwrap();
        stream.write_all(b"GET /late HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        let early = timeout(Duration::from_millis(200), stream.read_to_string(&mut answer)).await;
        assert!(early.is_err(), "the paused program has answered {answer}");
        bench.engine.resume(id).await.unwrap();
        bench.engine.resume(id).await.unwrap();
        done(stream.read_to_string(&mut answer)).await.unwrap();
        assert!(answer.ends_with("you asked for /late"), "{answer}");
        assert!(!bench.engine.list().await.unwrap().remove(0).paused);
    }
    // A paused program also handles SIGTERM.
    bench.engine.pause(id).await.unwrap();
    let grace = Millis(10 * 60 * 1000);
    done(bench.engine.stop(id, grace)).await.unwrap();
    bench.engine.pause(id).await.unwrap();
    bench.engine.resume(id).await.unwrap();
    assert_eq!(bench.engine.list().await.unwrap(), []);
}

pub(crate) async fn stopping_an_unknown_instance_succeeds(bench: &Bench) {
    bench.engine.stop(InstanceId(random()), Millis(60_000)).await.unwrap();
    let (launch, _) = bench.serving("serve").await;
    let (one, two) = tokio::join!(
        bench.engine.stop(launch.instance, NO_GRACE),
        bench.engine.stop(launch.instance, NO_GRACE)
    );
    one.unwrap();
    two.unwrap();
    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    assert_eq!(bench.engine.list().await.unwrap(), []);
}

pub(crate) async fn a_program_that_does_not_listen_is_not_ready(bench: &Bench) {
    let launch = bench.launch("sleep");
    let addr = bench.engine.launch(&launch).await.unwrap();
    let deadline = Instant::now() + Duration::from_millis(300);
    wait_ready(addr, None, deadline).await.unwrap_err();
    assert_eq!(bench.state(launch.instance).await, Some(RunState::Running { addr }));
}

pub(crate) async fn the_ports_of_an_instance_are_found(bench: &Bench) {
    let (launch, addr) = bench.serving("serve").await;
    let listening = bench.engine.listening(launch.instance).await.unwrap();
    assert_eq!(listening.problem(addr), None, "{listening:?}");
    let problem = listening.problem(SocketAddr::new(addr.ip(), 1)).unwrap();
    let expected = format!("nothing accepts connections at port 1; it listens at port {}", addr.port());
    assert!(problem.starts_with(&expected), "{problem}");
    let silent = bench.launch("sleep");
    bench.engine.launch(&silent).await.unwrap();
    assert!(bench.engine.listening(silent.instance).await.unwrap().addresses.is_empty());
}

pub(crate) async fn readiness_waits_for_its_path(bench: &Bench) {
    let launch = bench.launch("serve");
    let addr = bench.engine.launch(&launch).await.unwrap();
    // The fixture's first two answers are 503.
    wait_ready(addr, Some("/ready"), Instant::now() + DEADLINE).await.unwrap();
    assert!(try_get(addr, "/ready").await.unwrap().starts_with("HTTP/1.1 200"));
}

pub(crate) async fn instances_of_other_nodes_and_clusters_are_not_listed(bench: &Bench) {
    let (launch, addr) = bench.serving("serve").await;
    for (cluster, node) in [(bench.cluster, NodeId(NODE.0 + 1)), (ClusterId(random()), NODE)] {
        let (neighbour, _leftovers) = bench.neighbour(cluster, node).await;
        assert_eq!(neighbour.list().await.unwrap(), []);
        let theirs = Launch { cluster, node, ..bench.launch("sleep") };
        neighbour.launch(&theirs).await.unwrap();
        let listed = neighbour.list().await.unwrap();
        assert_eq!(listed.iter().map(|running| running.instance).collect::<Vec<_>>(), [theirs.instance]);
        let listed = bench.engine.list().await.unwrap();
        assert_eq!(listed.iter().map(|running| running.instance).collect::<Vec<_>>(), [launch.instance]);
        neighbour.stop(theirs.instance, NO_GRACE).await.unwrap();
    }
    assert_eq!(get(addr, "/hello").await, "you asked for /hello");
}

pub(crate) async fn output_is_limited(bench: &Bench) {
    let launch = bench.launch("talk");
    bench.engine.launch(&launch).await.unwrap();
    let output = until("the last line", async || {
        let output = bench.engine.output(launch.instance).await.unwrap();
        output.ends_with(b"the last line\n").then_some(output)
    });
    let output = output.await;
    assert!(output.len() <= OUTPUT_MAX && output.len() > 1000, "{} bytes", output.len());
}

/// The lines of an instance, once both streams have the line `last`. Docker reads the two streams separately, so the
/// order of their lines can differ.
async fn lines(bench: &Bench, launch: &Launch, read: LogRead, last: &str) -> Vec<Line> {
    let ends =
        |lines: &[Line], stream, name| texts(lines, stream).last() == Some(&format!("{last} on {name}"));
    until("the last line of both streams", async || {
        let stream = bench.engine.logs(&launch.function, launch.instance, read).await.unwrap();
        let lines: Vec<Line> = stream.map(Result::unwrap).collect().await;
        let complete = ends(&lines, Stream::Stdout, "stdout") && ends(&lines, Stream::Stderr, "stderr");
        complete.then_some(lines)
    })
    .await
}

/// Removes an instance that has run out of memory, and waits until its log says so.
pub(crate) async fn logs_lack_of_memory(bench: &Bench, launch: &Launch) {
    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    until("the kill is in the log", async || {
        let stream = bench.engine.logs(&launch.function, launch.instance, LogRead::default()).await.ok()?;
        let lines: Vec<Line> = stream.map(Result::unwrap).collect().await;
        (texts(&lines, Stream::Muster) == ["the instance ended: ran out of memory and was killed"])
            .then_some(())
    })
    .await;
}

fn texts(lines: &[Line], stream: Stream) -> Vec<String> {
    let of_stream = lines.iter().filter(|line| line.stream == stream);
    of_stream.map(|line| String::from_utf8(line.text.clone()).unwrap()).collect()
}

pub(crate) async fn lines_are_kept_after_the_instance_is_stopped(bench: &Bench) {
    let before = Nanos::now();
    let (launch, addr) = bench.serving("serve").await;
    for text in ["one", "two"] {
        get(addr, &format!("/say/{text}")).await;
    }
    let running = lines(bench, &launch, LogRead::default(), "two").await;
    let listening = format!("listening on {}", addr.port());
    assert_eq!(texts(&running, Stream::Stdout), [&listening, "one on stdout", "two on stdout"]);
    assert_eq!(texts(&running, Stream::Stderr), ["one on stderr", "two on stderr"]);
    assert!(running.iter().all(|line| before < line.at && line.at < Nanos::now()), "{running:?}");
    for stream in [Stream::Stdout, Stream::Stderr] {
        let of_stream = running.iter().filter(|line| line.stream == stream);
        assert!(of_stream.is_sorted_by(|one, two| one.at < two.at), "{running:?}");
    }
    let origin = Origin {
        instance: launch.instance,
        generation: launch.generation,
        function: launch.function.clone(),
        born: launch.born,
        tenant: None,
    };
    assert_eq!(bench.engine.logged(&launch.function).await.unwrap(), std::slice::from_ref(&origin));

    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    assert_eq!(lines(bench, &launch, LogRead::default(), "two").await, running);
    let after = running.iter().map(|line| line.at).min().unwrap();
    let later: Vec<Line> = running.iter().filter(|line| line.at > after).cloned().collect();
    assert_eq!(lines(bench, &launch, LogRead { after, follow: false }, "two").await, later);
    assert_eq!(bench.engine.logged(&launch.function).await.unwrap(), [origin]);
    let other = FunctionName::new("other").unwrap();
    assert_eq!(bench.engine.logged(&other).await.unwrap(), []);
    let unknown = bench.engine.logs(&launch.function, InstanceId(random()), LogRead::default()).await;
    assert!(matches!(unknown, Err(EngineError::NoSuchInstance { .. })));
}

pub(crate) async fn a_reader_that_follows_gets_new_lines_and_the_end(bench: &Bench) {
    let (launch, addr) = bench.serving("serve").await;
    let follow = LogRead { follow: true, ..LogRead::default() };
    let mut follower = bench.engine.logs(&launch.function, launch.instance, follow).await.unwrap();
    let mut next = async || {
        let next = done(follower.next()).await;
        next.map(|line| String::from_utf8(line.unwrap().text).unwrap())
    };
    assert_eq!(next().await, Some(format!("listening on {}", addr.port())));
    for text in ["one", "two"] {
        get(addr, &format!("/say/{text}")).await;
        let mut both = [next().await.unwrap(), next().await.unwrap()];
        both.sort();
        assert_eq!(both, [format!("{text} on stderr"), format!("{text} on stdout")]);
    }
    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    assert_eq!(next().await, None);
}

pub(crate) async fn output_of_deleted_functions_is_removed(bench: &Bench) {
    let (launch, addr) = bench.serving("serve").await;
    get(addr, "/say/secret").await;
    // If the container is killed before Docker has read the line, it is lost.
    lines(bench, &launch, LogRead::default(), "secret").await;
    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    let kept = BTreeMap::from([(launch.function.clone(), launch.born)]);
    bench.engine.retain_logs(kept).await;
    lines(bench, &launch, LogRead::default(), "secret").await;
    // Another function with the same name was created later.
    let another = BTreeMap::from([(launch.function.clone(), Timestamp(launch.born.0 + 1))]);
    bench.engine.retain_logs(another).await;
    until("the output is removed", async || {
        bench.engine.logged(&launch.function).await.unwrap().is_empty().then_some(())
    })
    .await;
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: works with images in Docker"]
async fn docker_rejects_a_command_of_the_host() {
    assert_rejected(&Bench::docker().await, Program::Command(vec!["true".into()])).await;
}

#[test]
async fn the_process_engine_rejects_an_image() {
    assert_rejected(&Bench::process(), Program::Image("muster/alpha:latest".into())).await;
}

async fn assert_rejected(bench: &Bench, other: Program) {
    let rejected = bench.engine.launch(&bench.launch_of(other.into(), "serve")).await;
    assert!(matches!(rejected, Err(EngineError::WrongEngine { .. })), "{rejected:?}");
    assert_eq!(bench.engine.list().await.unwrap(), []);
}

/// Waits until the instance has ended. Returns how.
pub(crate) async fn ended(bench: &Bench, launch: &Launch) -> Exit {
    until("the end of the instance", async || match bench.state(launch.instance).await {
        Some(RunState::Exited(exit)) => Some(exit),
        _ => None,
    })
    .await
}
