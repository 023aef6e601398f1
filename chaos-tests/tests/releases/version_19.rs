//! What cluster version 19 adds. `chaos-tests/releases/version_19.py` stored it, with a studio for each place.

use anyhow::ensure;
use http::Method;
use muster_testing::wait::until;
use serde_json::{Value, json};

use super::{Host, PLACES};

/// A restore skips so many revisions.
const SKIPPED_REVISIONS: u64 = 10_000;

/// Changes the recorded facts as a restore does from this version on: it skips revisions, and ends all tickets.
pub(super) fn expect_fencing(host: &mut Host) {
    for place in PLACES {
        let settings = &mut host.golden["responses"][format!("/v1/functions/{place}-opened/settings")];
        settings["revision"] = json!(settings["revision"].as_u64().unwrap() + SKIPPED_REVISIONS);
    }
    host.has_valid_tickets = false;
}

/// Checks what the recorded responses do not show. The clock must be past the delay of the tenants' jobs.
pub(super) async fn has_version_19(host: &Host) {
    for place in PLACES {
        let studio = format!("studio-{place}");
        host.call("root", Method::PUT, &format!("/v1/accounts/{studio}/limits"), "{}").await.unwrap();
        runs_job_of_tenant(host, &studio).await;
        keeps_files_of_tenants(host, &studio).await;
        keeps_limit_on_tenants(host, &studio).await;
        keeps_files_of_accessories(host, &studio).await;
        keeps_paths(host, &studio).await;
        spends_credit(host, &studio).await;
        keeps_protection(host, &studio).await;
        keeps_cancellation(host, &studio).await;
        unlinks(host, &studio).await;
    }
}

async fn runs_job_of_tenant(host: &Host, studio: &str) {
    let path = format!("/v1/invocations/{}/result", host.golden[studio]["job"].as_str().unwrap());
    let has_run = || async {
        let response = host.send(studio, Method::GET, &path, "").await?;
        ensure!(response.status() == 200, "its result is {}", response.status());
        Ok(response.text().await?)
    };
    assert_eq!(until("the job has run", has_run).await.unwrap(), "bob: nails glue\n");
}

/// The copy was restored before the job ran, and `eve` was deleted.
async fn keeps_files_of_tenants(host: &Host, studio: &str) {
    for (app, tenant, list) in [
        ("notes", "ada", "ada: milk tea rice\n"),
        ("notes", "bob", "bob: nails glue rice\n"),
        ("notes", "eve", "eve: rice\n"),
        ("copy", "ada", "ada: milk tea rice\n"),
        ("copy", "bob", "bob: nails rice\n"),
    ] {
        let app = format!("{studio}-{app}");
        assert_eq!(host.muster(studio, &["invoke", &app, "--tenant", tenant, "-d", "rice "]), list, "{app}");
        let volumes = host.get(&format!("/v1/volumes?function={app}&tenant={tenant}")).await.unwrap();
        assert_eq!(volumes[0]["replicated"], true, "{volumes}");
    }
}

/// Both apps allow three tenants, and by now only the copy has fewer.
async fn keeps_limit_on_tenants(host: &Host, studio: &str) {
    for (app, status) in [("notes", 409), ("copy", 200)] {
        let path = format!("/v1/functions/{studio}-{app}/tenant?tenant=zoe");
        assert_eq!(host.send(studio, Method::PUT, &path, "").await.unwrap().status(), status, "{path}");
    }
}

/// Staging was cloned from production before that got its second name.
async fn keeps_files_of_accessories(host: &Host, studio: &str) {
    for (app, names) in [("guestbook", "Ada Grace Joan\n"), ("guestbook-staging", "Ada Joan\n")] {
        let path = format!("/function/{studio}-{app}");
        assert_eq!(host.call(studio, Method::POST, &path, "Joan").await.unwrap(), names, "{path}");
    }
}

async fn keeps_paths(host: &Host, studio: &str) {
    let api = format!("/function/{studio}-api");
    for (path, status) in [("open", 200), ("api", 401), ("hook", 401)] {
        let response = host.request(Method::GET, &format!("{api}/{path}")).send().await;
        assert_eq!(response.unwrap().status(), status, "{api}/{path} without a key");
    }
    let other = format!("{api}/other");
    for (key, status) in [(format!("{studio}-customer"), 403), (studio.to_owned(), 200)] {
        assert_eq!(host.send(&key, Method::GET, &other, "").await.unwrap().status(), status, "{key}");
    }
}

/// The customer's credit pays for two more invocations.
async fn spends_credit(host: &Host, studio: &str) {
    let customer = format!("{studio}-customer");
    let credit = format!("/v1/accounts/{customer}/credit");
    let top_up = json!({ "amount": "3.00", "reference": "payment-1" }).to_string();
    let repeated: Value = host.call("root", Method::POST, &credit, &top_up).await.unwrap().parse().unwrap();
    assert_eq!(repeated["repeated"], true, "{repeated}");
    assert_eq!(repeated["balance"], "2", "{repeated}");

    let api = format!("/function/{studio}-api/api");
    for _ in 0..2 {
        host.call(&customer, Method::GET, &api, "").await.unwrap();
    }
    let is_used_up = || async {
        let found = host.get(&credit).await?;
        ensure!(found["balance"] == "0", "{found}");
        Ok(())
    };
    until("the credit is used up", is_used_up).await.unwrap();
    assert_eq!(host.send(&customer, Method::GET, &api, "").await.unwrap().status(), 429);
}

async fn keeps_protection(host: &Host, studio: &str) {
    for (path, body, status) in [
        (format!("/v1/functions/{studio}-api"), r#"{"command":["faulty"]}"#, 403),
        (format!("/v1/functions/{studio}-unprotected"), r#"{"command":["faulty"]}"#, 200),
        ("/v1/secrets/hook".to_owned(), "another", 403),
    ] {
        let request = host.request(Method::PUT, &path).header("muster-as", studio).body(body);
        let response = request.bearer_auth(host.key(&format!("{studio}-developer"))).send().await;
        assert_eq!(response.unwrap().status(), status, "the developer puts {path}");
    }
}

/// One name was deleted after the ticket was issued.
async fn keeps_cancellation(host: &Host, studio: &str) {
    let not_overtaken = if host.has_valid_tickets { 201 } else { 409 };
    for (function, status) in [("cancelled", 409), ("wanted", not_overtaken)] {
        let request = host.request(Method::PUT, &format!("/v1/functions/{studio}-{function}"));
        let request = request.header("muster-ticket", host.golden[studio]["ticket"].to_string());
        let response = request.bearer_auth(host.key(studio)).body(r#"{"command":["faulty"]}"#).send().await;
        assert_eq!(response.unwrap().status(), status, "{studio}-{function}");
    }
}

async fn unlinks(host: &Host, studio: &str) {
    host.call("root", Method::DELETE, &format!("/v1/accounts/{studio}-developer/link"), "").await.unwrap();
    let links = host.call("root", Method::GET, "/v1/links", "").await.unwrap();
    assert!(!links.contains(&format!("{studio}-subject")), "{links}");
    assert!(links.contains(&format!("{studio}@example.com")), "{links}");
}
