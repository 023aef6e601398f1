//! `muster exec`, release commands and workers.

use std::fs;

use anyhow::ensure;
use muster_chaos::{Access, Cluster, Engine, Settings};
use muster_client::api::{Action, FunctionSpec, Role};
use muster_client::{AttachError, Request};
use muster_testing::wait::{DEADLINE, until};
use muster_testing::{DOCKER, Need};
use tokio::io::{AsyncReadExt, empty, sink};

use super::projects::Desk;
use crate::needs::SANDBOX;

const CAT: &str = "command = ['cat']\nprotocol = 'stdio'\n";

fn spec(release: Option<&str>) -> FunctionSpec {
    let mut spec = muster_chaos::functions::example("alpha");
    spec.release = release.map(str::to_owned);
    spec
}

async fn commands_have_ended(cluster: &Access, name: &str) {
    let check = || async {
        let instances = cluster.client().instances(Some(name)).await?;
        ensure!(instances.iter().all(|instance| instance.cause != "exec"), "{instances:?}");
        Ok(())
    };
    until("the instances of the commands end", check).await.unwrap();
}

async fn commands_behave_as_local_ones(engine: Engine) {
    let desk = Desk::new(engine).await;
    let settings = format!("{CAT}secrets = ['word']\nrelease = './tool'");
    desk.shell("printf sesame | muster secret set word");
    desk.up("a", &[("function.toml", &settings), ("tool", "#!/bin/sh\ncat $MUSTER_SECRETS_DIR/word")]);
    for (line, out, errors) in [
        ("muster exec a:1 -- tool hunter2", "sesame", ""),
        ("muster exec a -- sh -c 'echo out; echo err >&2; sleep 999 & exit 7' || echo $?", "out\n7", "err"),
        ("muster exec a -- nonesuch || echo $?", "127", "cannot start `nonesuch`"),
        ("yes | muster exec a -- sh -c 'kill $$' || echo $?", "143", ""),
        ("head -c 1500000 /dev/urandom >in; muster exec a -- cat <in | cmp - in", "", ""),
        ("muster exec a:9 -- cat || echo $?", "1", "no such version"),
    ] {
        let said = desk.shell(line);
        assert!(said.0.trim() == out && said.1.contains(errors), "{line}: {said:?}");
    }
    commands_have_ended(&desk.cluster, "a").await;
    let audit = desk.shell("muster audit -o json").0;
    assert!(
        audit.contains("function.exec") && audit.contains("`tool`") && !audit.contains("hunter2"),
        "{audit}"
    );
}

#[test]
async fn commands_run_as_processes() {
    commands_behave_as_local_ones(Engine::Process).await;
}

#[test(needs(SANDBOX))]
async fn commands_run_in_sandboxes() {
    commands_behave_as_local_ones(Engine::Sandbox).await;
}

#[test(slow, needs(DOCKER))]
#[ignore = "left to .ci/full: builds an image"]
async fn commands_run_in_containers() {
    commands_behave_as_local_ones(Engine::Docker).await;
}

#[test]
async fn a_command_gets_signals_and_outlives_its_entry_node() {
    let cluster = Cluster::start(Settings::default().patient()).await.unwrap();
    cluster.client().put_function("a", &spec(None)).await.unwrap();
    // A command runs beside an instance of its function.
    cluster.client().wait_ready("a", DEADLINE).await.unwrap();
    let entries = cluster.others(cluster.client().instances(Some("a")).await.unwrap()[0].node);
    let line = "trap 'exit 9' INT; echo; while true; do sleep 1; done";
    let execution =
        cluster.client_of(&entries, cluster.root_key()).exec("a", &["sh", "-c", line]).await.unwrap();
    let (stdout, mut printed) = tokio::io::duplex(64);
    let interrupt = async {
        printed.read_u8().await.unwrap();
        cluster.kill(entries[0]).unwrap();
        execution.signal(2).await.unwrap();
    };
    assert_eq!(tokio::join!(execution.attach(empty(), stdout, sink()), interrupt).0.unwrap(), 9);
}

#[test(slow)]
#[ignore = "left to .ci/full: waits for a lease"]
async fn a_command_ends_with_the_right_to_manage_and_is_billed() {
    let desk = Desk::new(Engine::Process).await;
    let cluster = &desk.cluster;
    let root = desk.cluster.client();
    root.put_function("a", &spec(None)).await.unwrap();
    root.create_account("dave", Role::User).await.unwrap();
    root.put_grant("dave", "a", &[Action::Manage]).await.unwrap();
    let dave = cluster.client_for("dave").await.unwrap();
    let execution = dave.exec("a", &["sleep", "999"]).await.unwrap();
    let path = format!("/v1/functions/a/exec/{}", execution.started.instance);
    let of_another = cluster.request(1, http::Method::POST, &path, Some(cluster.root_key())).send().await;
    assert_eq!(of_another.unwrap().status(), 404);
    root.put_grant("dave", "a", &[Action::Invoke]).await.unwrap();
    let ended = execution.attach(empty(), sink(), sink()).await;
    assert!(matches!(&ended, Err(AttachError::Request(error)) if error.status() == Some(403)), "{ended:?}");
    assert_eq!(dave.exec("a", &["true"]).await.unwrap_err().status(), Some(403));
    commands_have_ended(cluster, "a").await;
    desk.shell(r#"muster usage -o json | grep '"instance_ms": *[1-9]'"#);
}

#[test]
async fn a_failed_release_keeps_the_old_version_until_it_is_deployed_again() {
    let cluster = Cluster::start(Settings::default().nodes(1).patient()).await.unwrap();
    let client = cluster.client();
    let file = cluster.dir().join("schema-mark");
    client.put_function("a", &spec(None)).await.unwrap();
    let mut hanging = spec(Some("sleep 999"));
    hanging.release_timeout_ms = Some(1000);
    let failing = spec(Some(&format!("cat {}", file.display())));
    for (spec, cause) in [(&hanging, "release_timeout_ms"), (&failing, "schema-mark")] {
        client.put_function("a", spec).await.unwrap();
        let error = client.wait_ready("a", DEADLINE).await.unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
        assert_eq!(client.invoke("a", Request::post("{}")).await.unwrap().headers["muster-version"], "1");
    }
    assert_eq!(client.invoke("a:3", Request::post("{}")).await.unwrap_err().status(), Some(502));
    client.create_account("eve", Role::Auditor).await.unwrap();
    let seen = format!("{:?}", cluster.client_for("eve").await.unwrap().function("a").await.unwrap());
    assert!(seen.contains("exited with code 1") && !seen.contains("schema-mark"), "{seen}");

    let repair = client.exec("a", &["touch", file.to_str().unwrap()]).await.unwrap();
    assert_eq!(repair.attach(empty(), sink(), sink()).await.unwrap(), 0);
    client.put_function("a", &failing).await.unwrap();
    client.wait_ready("a", DEADLINE).await.unwrap();
    assert_eq!(client.invoke("a", Request::post("{}")).await.unwrap().headers["muster-version"], "3");
}

#[test(slow, needs(Need::program("flock")))]
#[ignore = "left to .ci/full: waits for leases"]
async fn releases_do_not_overlap_when_the_host_freezes_or_the_leader_dies() {
    let cluster = Cluster::start(Settings::default()).await.unwrap();
    let client = cluster.client();
    let dir = cluster.dir();
    // It fails if any process of an earlier one still has the lock.
    let line = format!(
        "cd {}; flock -n lock sh -c 'echo >>began; until test -e go; do sleep 0.2; done'",
        dir.display()
    );
    client.put_function("a", &spec(Some(&line))).await.unwrap();
    let host_of_attempt = async |count: usize| {
        let check = || async {
            ensure!(fs::read(dir.join("began"))?.len() == count);
            Ok(client.instances(Some("a")).await?[0].node)
        };
        until("the release command runs", check).await.unwrap()
    };
    let frozen = host_of_attempt(1).await;
    cluster.pause(frozen).unwrap();
    let host = host_of_attempt(2).await;
    cluster.resume(frozen).unwrap();
    cluster.converged().await.unwrap();
    if cluster.leader().await.unwrap() != host {
        client.transfer_leadership(Some(host)).await.unwrap();
    }
    cluster.kill(host).unwrap();
    host_of_attempt(3).await;
    fs::write(dir.join("go"), "").unwrap();
    client.wait_ready("a", DEADLINE).await.unwrap();
}

#[test(slow)]
#[ignore = "left to .ci/full: each start of a worker takes seconds"]
async fn a_worker_is_restarted_and_replaced_gracefully() {
    let desk = Desk::new(Engine::Process).await;
    let dir = desk.dir.path();
    let script = format!(
        "cd {}; trap 'printf T >>life; exit' TERM; printf S >>life; until rm end; do sleep 0.2; done",
        dir.display()
    );
    let has_lived = async |life: &str| {
        let check = || async {
            ensure!(fs::read_to_string(dir.join("life"))? == life);
            Ok(())
        };
        until(life, check).await.unwrap();
    };
    desk.write("a", &[("function.toml", "command = ['sh', 'work']\nprotocol = 'none'"), ("work", &script)]);
    assert!(desk.shell("muster up a; touch end; ! muster invoke a").1.contains("takes no requests"));
    has_lived("SS").await;
    desk.shell("muster up a");
    // A single worker stops for its successor, and starts again if that fails.
    for (broken, life) in [("echo no broker", "SSTS"), ("sleep 6; echo no broker", "SSTSTS")] {
        desk.write("a", &[("work", broken)]);
        let said = desk.shell("! muster up a").1;
        assert!(said.contains("no broker") && said.contains("the worker stays at version 1"), "{said}");
        has_lived(life).await;
    }
    desk.write("a", &[("work", &script)]);
    desk.shell("muster up a");
    has_lived("SSTSTSTS").await;
}

#[test(slow, needs(SANDBOX))]
#[ignore = "left to .ci/full: builds an image"]
async fn a_release_in_an_image_outlives_a_restart_of_its_node() {
    let desk = Desk::new(Engine::Sandbox).await;
    let cluster = &desk.cluster;
    let client = desk.cluster.client();
    desk.write("source", &[("function.toml", CAT), ("file", "of the image")]);
    desk.write("a", &[("function.toml", "image = 'a:1'\nrelease = 'echo began; sleep 6'")]);
    desk.shell("muster build source --tag a:1; muster deploy a --image-archive source/.muster/image.tar");
    let has_begun = || async {
        ensure!(desk.shell("muster logs a").0.contains("began"));
        Ok(())
    };
    until("the release command runs", has_begun).await.unwrap();
    cluster.kill(1).unwrap();
    cluster.restart(1).await.unwrap();
    client.wait_ready("a", DEADLINE).await.unwrap();
    // A restart that outlasts the lease needs a second instance, but none runs the command twice.
    let instances = cluster.instances_ever("a").await.unwrap();
    let releases = instances.iter().filter(|instance| instance.cause == "release").count();
    assert_eq!(desk.shell("muster logs a").0.matches("began").count(), releases);
    assert_eq!(desk.shell("muster exec a -- cat file").0, "of the image");
}
