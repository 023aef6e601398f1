//! What cluster versions 8 to 10 add. `chaos-tests/releases/versions_8_to_10.py` stored it, with an account for each place.

use std::fs;
use std::time::Duration;

use anyhow::ensure;
use http::Method;
use muster_chaos::cluster::programs;
use muster_testing::wait::until;
use serde_json::{Value, json};

use super::version_18::has_versions_11_to_18;
use super::version_19::{expect_fencing, has_version_19};
use super::{Host, PLACES, assert_includes, echoed, has_everything, runs_secrets_and_aliases};

#[test]
async fn a_store_of_75e0889_opens() {
    opens(Host::of("75e0889", "version-10").await, 10).await;
}

#[test]
#[ignore = "left to .ci/full: keeps its nodes busy for a long time"]
async fn a_backup_of_75e0889_restores() {
    let host = Host::of("75e0889", "version-10").await;
    host.restore(&[]);
    opens(host, 10).await;
}

#[test]
async fn the_stores_of_later_releases_open() {
    for (release, version) in later_releases() {
        opens(Host::of(&release, &format!("version-{version}")).await, version).await;
    }
}

#[test]
async fn the_backups_of_later_releases_restore() {
    for (release, version) in later_releases() {
        let mut host = Host::of(&release, &format!("version-{version}")).await;
        host.restore(&[]);
        if version >= 19 {
            expect_fencing(&mut host);
        }
        opens(host, version).await;
    }
}

#[test]
async fn a_paused_restore_holds_the_workers_and_connectors_of_75e0889() {
    let mut host = Host::of("75e0889", "version-10").await;
    host.restore(&["--paused"]);
    host.start().await;
    let launches = async |function: &str| {
        let all = host.get(&format!("/v1/instances?all=true&function={function}")).await.unwrap();
        all.as_array().unwrap().len()
    };
    let held = async || [launches("in-log-app-mail").await, launches("in-log-feed").await];
    let before = held().await;
    allow_instances(&host, "in-log").await;
    host.call("in-log", Method::GET, "/function/in-log-app", "").await.unwrap();
    assert_eq!(held().await, before);

    host.call("root", Method::POST, "/v1/cluster/resume", "").await.unwrap();
    let are_launched = || async {
        let now = held().await;
        ensure!(now[0] > before[0] && now[1] > before[1], "{now:?} launches");
        Ok(())
    };
    until("the worker and the connector are launched", are_launched).await.unwrap();
}

/// Each recorded release after 75e0889, with its cluster version.
fn later_releases() -> Vec<(String, u16)> {
    let mut found = Vec::new();
    for release in fs::read_dir(programs::repository().join("chaos-tests/tests/golden")).unwrap() {
        let release = release.unwrap();
        for file in fs::read_dir(release.path()).unwrap() {
            let name = file.unwrap().file_name().into_string().unwrap();
            if let Some(version) = name.strip_prefix("version-").and_then(|rest| rest.strip_suffix(".json")) {
                found.push((release.file_name().into_string().unwrap(), version.parse::<u16>().unwrap()));
            }
        }
    }
    found.retain(|(release, version)| *version >= 10 && release != "75e0889");
    assert!(found.iter().any(|(release, _)| release == "0a340d4e"), "{found:?}");
    assert!(found.iter().any(|(_, version)| *version == 19), "{found:?}");
    found
}

async fn opens(mut host: Host, version: u16) {
    host.start().await;
    has_everything(&host).await;
    runs_secrets_and_aliases(&host).await;
    for name in PLACES {
        let feed = json!([{ "name": format!("{name}-feed"), "to": format!("{name}-orders:live") }]);
        assert_includes(&host.muster(name, &["connect", "list", "-o", "json"]).parse().unwrap(), &feed, name);
        allow_instances(&host, name).await;
        keeps_access_to_versions(&host, name).await;
        keeps_targets(&host, name).await;
        keeps_tickets(&host, name).await;
        runs_apps(&host, name).await;
    }
    for name in PLACES {
        runs_and_removes_worker(&host, name).await;
    }
    host.kill();
    host.set_clock(Duration::from_secs(2 * 3600));
    host.start().await;
    for name in PLACES {
        delivers_what_waited(&host, name).await;
    }
    if version >= 18 {
        has_versions_11_to_18(&host, version).await;
    }
    if version >= 19 {
        has_version_19(&host).await;
    }
}

async fn allow_instances(host: &Host, name: &str) {
    host.call("root", Method::PUT, &format!("/v1/accounts/{name}/limits"), "{}").await.unwrap();
}

async fn keeps_access_to_versions(host: &Host, name: &str) {
    for (function, status) in [
        ("opened", 200),
        ("opened:2", 200),
        ("opened:1", 401),
        ("opened:first", 401),
        ("opened:staff", 401),
        ("closed", 401),
        ("closed:1", 401),
    ] {
        let response = host.request(Method::GET, &format!("/function/{name}-{function}")).send().await;
        assert_eq!(response.unwrap().status(), status, "{name}-{function} without a key");
    }
}

async fn keeps_targets(host: &Host, name: &str) {
    for (caller, expected) in [("follows", "200 {"), ("stays", "owner_changed")] {
        let path = format!("/function/{name}-{caller}/call/function/{name}-moved");
        let response = host.call(name, Method::GET, &path, "").await.unwrap();
        assert!(response.contains(expected), "{path}: {response}");
    }
}

/// The later of two tickets has claimed the function.
async fn keeps_tickets(host: &Host, name: &str) {
    let not_overtaken = if host.has_valid_tickets { 200 } else { 409 };
    for (ticket, status) in [(0, 409), (1, not_overtaken)] {
        let request = host.request(Method::PUT, &format!("/v1/functions/{name}-closed"));
        let request = request.header("muster-ticket", host.golden[name]["tickets"][ticket].to_string());
        let response = request.bearer_auth(host.key(name)).body(r#"{"command":["faulty"]}"#).send().await;
        assert_eq!(response.unwrap().status(), status, "ticket {ticket} of {name}");
    }
}

/// Version 2 of `app` starts only with its `secret_env`. That of `unreleased` has a failed release command.
async fn runs_apps(host: &Host, name: &str) {
    for (function, version) in [("app", "2"), ("unreleased", "1")] {
        let response =
            host.send(name, Method::GET, &format!("/function/{name}-{function}"), "").await.unwrap();
        assert_eq!(response.status(), 200);
        assert_eq!(response.headers()["muster-version"], version, "{name}-{function}");
    }
}

/// `muster up` deletes a worker only if it knows that it belongs to the app.
async fn runs_and_removes_worker(host: &Host, name: &str) {
    let app = format!("{name}-app");
    let worker = format!("/v1/functions/{name}-app-mail");
    let is_ready = || async {
        let found = host.get(&worker).await?;
        ensure!(found["instances"]["ready"] == 1, "{found}");
        Ok(())
    };
    until("the worker is ready", is_ready).await.unwrap();

    let mut file: toml::Table = host.golden[name]["function.toml"].as_str().unwrap().parse().unwrap();
    file.remove("workers").unwrap();
    fs::create_dir(host.dir().join(&app)).unwrap();
    fs::write(host.dir().join(&app).join("function.toml"), file.to_string()).unwrap();
    host.muster(name, &["up", &app, "--name", &app]);
    let is_deleted = || async {
        let status = host.send(name, Method::GET, &worker, "").await?.status();
        ensure!(status == 404, "it returns {status}");
        Ok(())
    };
    until("the worker is deleted", is_deleted).await.unwrap();
}

async fn delivers_what_waited(host: &Host, name: &str) {
    let facts = &host.golden[name];
    for (number, item) in ["tea", "milk"].into_iter().enumerate() {
        let body = echoed(host, &facts["messages"][number]).await;
        assert_eq!(body.as_str().unwrap().parse::<Value>().unwrap(), json!({ "item": item }));
    }
    assert_eq!(echoed(host, &facts["follows"]).await, "follows");
    let is_dead = || async {
        let found = host.get(&format!("/v1/invocations/{}", facts["stays"].as_str().unwrap())).await?;
        ensure!(found["state"] == "dead", "{found}");
        Ok(())
    };
    until("the invocation for the former owner is a dead letter", is_dead).await.unwrap();
}
