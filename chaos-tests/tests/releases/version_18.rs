//! What cluster versions 11 to 18 add. `chaos-tests/releases/versions_11_to_18.py` stored it, with a team for each place.

use std::io::Read;

use anyhow::ensure;
use http::Method;
use muster_testing::wait::until;

use super::{Host, PLACES};

/// Checks what the recorded responses do not show.
pub(super) async fn has_versions_11_to_18(host: &Host, version: u16) {
    for place in PLACES {
        let team = format!("team-{place}");
        host.call("root", Method::PUT, &format!("/v1/accounts/{team}/limits"), "{}").await.unwrap();
        keeps_access(host, &team).await;
        keeps_files(host, &team).await;
        if version == 18 {
            keeps_its_maximum_and_is_warned(host, &team).await;
        }
        runs_worker_and_scheduled_command(host, &team).await;
    }
}

async fn keeps_access(host: &Host, team: &str) {
    for (version, status) in [(1, 401), (2, 200)] {
        let response = host.request(Method::GET, &format!("/function/{team}-site:{version}")).send().await;
        assert_eq!(response.unwrap().status(), status, "version {version} of {team}-site without a key");
    }
    for (role, status) in [("viewer", 403), ("manager", 201)] {
        let request = host.request(Method::POST, &format!("/v1/accounts/{team}/keys"));
        let request = request.bearer_auth(host.key(&format!("{team}-{role}"))).header("muster-as", team);
        assert_eq!(request.send().await.unwrap().status(), status, "the {role} of {team} creates a key");
    }
    let secret = host.call(team, Method::GET, &format!("/function/{team}-moved/secret/moved"), "").await;
    assert_eq!(secret.unwrap(), "sesame");
}

/// The app returns a file of its volume, and the size of a file that its package has in pieces.
async fn keeps_files(host: &Host, team: &str) {
    let list = host.call(team, Method::POST, &format!("/function/{team}-shop"), "rice ").await;
    assert_eq!(list.unwrap(), "milk tea rice 3000000\n");

    let snapshot = host.send(team, Method::GET, host.golden[team]["snapshot"].as_str().unwrap(), "").await;
    let snapshot = snapshot.unwrap().bytes().await.unwrap();
    let mut archive = tar::Archive::new(&snapshot[..]);
    let mut contents = String::new();
    for entry in archive.entries().unwrap() {
        entry.unwrap().read_to_string(&mut contents).unwrap();
    }
    assert_eq!(contents, "milk ", "the earlier snapshot of {team}");
}

/// The app has a volume, and release 1.1 has filled in a `scaling.max` of 10.
async fn keeps_its_maximum_and_is_warned(host: &Host, team: &str) {
    let app = host.get(&format!("/v1/functions/{team}-shop")).await.unwrap();
    assert_eq!(app["spec"]["scaling"]["max"], 10);
    assert!(app["warning"].as_str().is_some_and(|text| text.contains("`scaling.max = 1`")), "{app}");
}

async fn runs_worker_and_scheduled_command(host: &Host, team: &str) {
    let run = format!("/v1/functions/{team}-shop/schedules/yearly/run");
    host.call(team, Method::POST, &run, "").await.unwrap();
    let app = format!("/function/{team}-shop");
    let worker = format!("/v1/functions/{team}-shop-mail");
    let have_run = || async {
        let found = host.get(&worker).await?;
        ensure!(found["instances"]["ready"] == 1, "{found}");
        let list = host.call(team, Method::POST, &app, "").await?;
        ensure!(list.contains("scheduled"), "{list}");
        Ok(())
    };
    until("the worker and the scheduled command have run", have_run).await.unwrap();
}
