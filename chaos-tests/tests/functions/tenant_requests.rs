//! Requests create tenants and reach them, each with an instance and files of its own.

use std::collections::BTreeSet;

use anyhow::ensure;
use http::Method;
use muster_chaos::cluster::{NodeHttpResponse, send};
use muster_chaos::{Cluster, Engine, Settings};
use muster_testing::wait::until;
use muster_testing::{DOCKER, Need};
use tempfile::TempDir;

use super::projects::{Desk, PYTHON};
use crate::needs::SANDBOX;

const CURL: Need = Need::program("curl");
const APP: &str = include_str!("tenant_requests.py");
const COMMAND: &str = "command = ['python3', 'app.py']\nconcurrency = 4\ncpu_millis = 200\nmemory_mb = 64\n\
                       timeout_ms = 60000\nvolumes = [{ name = 'data', path = 'data', size_mb = 16 }]\n";

fn deploy(desk: &Desk, settings: &str) {
    desk.write("notes", &[("function.toml", &format!("{COMMAND}{settings}")), ("app.py", APP)]);
    desk.shell("muster up notes");
}

async fn request(
    desk: &Desk,
    node: u64,
    key: Option<&str>,
    tenant: Option<&str>,
    line: &str,
) -> NodeHttpResponse {
    let mut request = desk.cluster.request(node, Method::POST, "/function/notes", key).body(line.to_owned());
    if let Some(tenant) = tenant {
        request = request.header("muster-tenant", tenant);
    }
    send(request).await.unwrap()
}

/// The output of a shell command in a tenant's instance.
async fn run_in(desk: &Desk, node: u64, tenant: &str, line: &str) -> String {
    output(&request(desk, node, Some(desk.cluster.root_key()), Some(tenant), line).await)
}

#[track_caller]
fn output(response: &NodeHttpResponse) -> String {
    assert_eq!(response.status, 200, "{response:?}");
    String::from_utf8_lossy(&response.body).trim().to_owned()
}

async fn tenants(desk: &Desk) -> Vec<String> {
    desk.cluster.client().tenants("notes").await.unwrap().into_iter().map(|it| it.tenant).collect()
}

#[test(needs(PYTHON))]
async fn tenants_have_their_own_instances_and_files() {
    let cluster = Cluster::start(Settings::default().patient()).await.unwrap();
    let desk = Desk { cluster, dir: TempDir::new().unwrap() };
    let settings = |version: u32| {
        format!(
            "release = 'echo \"{version} $MUSTER_TENANT\" >>data/released'\n\
             public = true\nscaling.max = 2\ntenants = {{ from = 'header', max = 3 }}"
        )
    };
    deploy(&desk, &settings(1));
    let who = "echo $MUSTER_INSTANCE";
    let stranger = desk.cluster.key_for("stranger").await.unwrap();
    for (key, status) in [(None, 401), (Some(stranger.as_str()), 403)] {
        assert_eq!(request(&desk, 1, key, Some("of a stranger"), who).await.status, status);
    }
    let mut instances = Vec::new();
    for tenant in ["a", "../b"] {
        let write = "echo $MUSTER_TENANT $HEADER >>data/note";
        run_in(&desk, 1, tenant, write).await;
        let mut seen = BTreeSet::new();
        for node in [1, 2, 3] {
            assert_eq!(run_in(&desk, node, tenant, "cat data/note").await, format!("{tenant} {tenant}"));
            seen.insert(run_in(&desk, node, tenant, who).await);
        }
        assert_eq!(seen.len(), 1, "{seen:?}");
        instances.extend(seen);
    }
    assert_ne!(instances[0], instances[1]);

    // Only two may run, and `a` has been idle for longer.
    run_in(&desk, 2, "../b", "sleep 2").await;
    assert_eq!(run_in(&desk, 2, "c", "ls data").await, "released");
    assert_eq!(run_in(&desk, 3, "../b", who).await, instances[1]);
    assert_ne!(run_in(&desk, 3, "a", who).await, instances[0]);
    assert_eq!(run_in(&desk, 3, "a", "cat data/note").await, "a a");

    let refused = request(&desk, 2, Some(desk.cluster.root_key()), Some("d"), who).await;
    assert_eq!(refused.json().unwrap()["code"], "tenant_limit");
    assert_eq!(tenants(&desk).await, ["../b", "a", "c"]);
    let logs = desk.shell("muster logs notes --tenant a").0;
    assert_eq!(
        (logs.matches("started for <a>").count(), logs.matches("started for").count()),
        (2, 2),
        "{logs}"
    );

    deploy(&desk, &settings(2));
    for tenant in ["a", "../b", "c"] {
        let is_released = || async {
            let found = run_in(&desk, 1, tenant, "cat data/released; echo $MUSTER_VERSION").await;
            ensure!(found == format!("1 {tenant}\n2 {tenant}\n2"), "{found}");
            Ok(())
        };
        until("the tenant runs the new version", is_released).await.unwrap();
    }
    let said = desk.shell("muster exec notes --tenant c -- sh -c 'echo $MUSTER_TENANT; cat data/released'").0;
    assert_eq!(said, "c\n1 c\n2 c\n");
}

#[test(needs(PYTHON, CURL))]
async fn an_account_reaches_only_its_own_tenant() {
    let desk = Desk::new(Engine::Process).await;
    deploy(&desk, "calls = ['notes']\ntenants.from = 'account'");
    let ada = desk.cluster.key_for("ada").await.unwrap();
    let broken = desk.cluster.key_for("broken").await.unwrap();
    let stranger = desk.cluster.key_for("stranger").await.unwrap();
    desk.shell("muster grant ada notes; muster grant broken notes");
    let who = "echo $MUSTER_TENANT $HEADER";
    for (key, status) in [(None, 401), (Some(stranger.as_str()), 403)] {
        for tenant in [None, Some("ada")] {
            assert_eq!(request(&desk, 1, key, tenant, who).await.status, status, "{tenant:?}");
        }
    }
    assert_eq!(tenants(&desk).await, [""; 0]);

    let failed = request(&desk, 1, Some(&broken), None, who).await.json().unwrap();
    assert!(failed["code"] == "crash_loop" && !failed.to_string().contains("private output"), "{failed}");
    assert_eq!(output(&request(&desk, 1, Some(&ada), Some("broken"), who).await), "ada ada");
    assert_eq!(run_in(&desk, 1, "ada", who).await, "ada ada");

    // The key of an instance has the owner's rights, but not to other tenants.
    let call = "curl -s -H \"X-Muster-Key: $MUSTER_KEY\" $MUSTER_URL/function/notes -d 'echo $HEADER'";
    assert_eq!(run_in(&desk, 1, "ada", call).await, "ada");
    let refused = run_in(&desk, 1, "ada", &format!("{call} -H 'Muster-Tenant: root'")).await;
    assert!(refused.contains("may not invoke another tenant"), "{refused}");
    assert_eq!(tenants(&desk).await, ["ada", "broken"]);

    // Another app passes on its tenant only if that is the account of its own caller.
    let refusal = "may not invoke the tenant of an account";
    for (from, expected) in [("account", "ada"), ("header", refusal)] {
        let settings = format!("{COMMAND}calls = ['notes']\ntenants.from = '{from}'");
        desk.write(from, &[("function.toml", &settings), ("app.py", APP)]);
        desk.shell(&format!("muster up {from}"));
        let request = desk.cluster.request(
            1,
            Method::POST,
            &format!("/function/{from}"),
            Some(desk.cluster.root_key()),
        );
        let said = output(&send(request.header("muster-tenant", "ada").body(call)).await.unwrap());
        assert!(said.contains(expected) && said.contains(refusal) == (from == "header"), "{from}: {said}");
    }
}

#[test(needs(SANDBOX, PYTHON))]
async fn a_sandbox_hides_the_files_and_the_port_of_a_tenant() {
    let desk = Desk::new(Engine::Sandbox).await;
    deploy(&desk, "tenants.from = 'header'");
    let address = run_in(&desk, 1, "a", "touch data/of-a /tmp/of-a of-a; echo $ADDRESS").await;
    let look = format!(
        "ls data/of-a /tmp/of-a of-a; python3 -c 'import socket, sys; socket.create_connection(tuple(sys.argv[1:]), 2); print(\"open\")' {address}"
    );
    assert_eq!(run_in(&desk, 1, "a", &look).await.lines().count(), 4);
    assert_eq!(run_in(&desk, 1, "b", &look).await, "");
}

#[test(slow, needs(DOCKER, PYTHON))]
#[ignore = "left to .ci/full: depends on the speed of Docker"]
async fn each_tenant_has_a_container_and_keeps_its_volume() {
    let desk = Desk::new(Engine::Docker).await;
    let settings = |version: u32| {
        format!(
            "release = 'echo {version} $MUSTER_TENANT >>data/log'\ndisposable_files = true\ntenants.from = 'header'"
        )
    };
    deploy(&desk, &settings(1));
    run_in(&desk, 1, "a", "echo written >>data/log; echo temporary >/tmp/of-a").await;
    let look = "cat data/log /tmp/of-a";
    assert_eq!(run_in(&desk, 1, "a", look).await, "1 a\nwritten\ntemporary");
    assert_eq!(run_in(&desk, 1, "b", look).await, "1 b");

    deploy(&desk, &settings(2));
    for (tenant, expected) in [("a", "1 a\nwritten\n2 a"), ("b", "1 b\n2 b")] {
        let is_replaced = || async {
            let found = run_in(&desk, 1, tenant, look).await;
            ensure!(found == expected, "{found}");
            Ok(())
        };
        until("the tenant has a new container with its volume", is_replaced).await.unwrap();
    }
}
