//! Each request reaches the instance of its own tenant, and no other.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use http::Request;
use muster_core::Command;
use muster_core::accounts::{self, Action};
use muster_core::functions::{Callee, Spec};
use muster_core::ids::InstanceId;
use muster_core::tenants::{TENANTS_SINCE, Tenancy, TenantSource};
use muster_core::version::{Version, raises};
use muster_gateway::{ControlPlane, Waiter};
use serde_json::{Value, json};

use crate::cluster::*;
use crate::function::{Function, raw_server};

/// The request headers that select a tenant.
const SELECTORS: &str = "cookie, authorization, x-muster-key, muster-as, muster-tenant";

/// Deploys `app`, and starts its own instance, which must get no requests.
async fn with_tenants(from: TenantSource, edit: impl FnOnce(&mut Spec)) -> (Cluster, Arc<Function>) {
    let cluster = Cluster::start(2).await;
    cluster.apply(raises(Version::FIRST, TENANTS_SINCE).collect());
    cluster.deploy("app", |spec| {
        spec.app.tenants = Some(Tenancy { from, max: Some(3), delete_after: None });
        edit(spec);
    });
    let own = Function::start().await;
    cluster.run(0, "app", own.addr);
    (cluster, own)
}

async fn start_tenant(cluster: &Cluster, tenant: &str) -> (InstanceId, Arc<Function>) {
    let server = Function::start().await;
    let instance = cluster.place_tenant(0, "app", tenant);
    cluster.ready(instance, server.addr);
    (instance, server)
}

fn naming(mut request: Request<ClientBody>, tenants: &[&str]) -> Request<ClientBody> {
    for tenant in tenants {
        request.headers_mut().append("muster-tenant", tenant.parse().unwrap());
    }
    request
}

/// The tenant that the function was told, or else the code of the error. An empty `account` sends no key.
async fn outcome(url: &str, account: &str, tenants: &[&str]) -> String {
    let request = match account {
        "" => Request::post(url).body(whole("")).unwrap(),
        account => request_by(account, url, ""),
    };
    outcome_of(naming(request, tenants)).await
}

async fn outcome_of(request: Request<ClientBody>) -> String {
    let (head, body) = read(call(request).await).await;
    if head.status != 200 {
        return head.get("muster-error-code").to_owned();
    }
    let seen: Value = serde_json::from_slice(&body).unwrap();
    let told: Vec<String> =
        serde_json::from_value(seen["headers"]["muster-tenant"].clone()).unwrap_or_default();
    told.join(",")
}

fn assert_serves_only(server: &Function, tenant: &str) {
    let seen = server.seen();
    assert!(!seen.is_empty() && seen.iter().all(|it| it.headers["muster-tenant"] == [tenant]), "{seen:?}");
}

#[tokio::test]
async fn the_header_chooses_the_instance_through_any_node() {
    let (cluster, own) = with_tenants(TenantSource::Header, |spec| spec.public = true).await;
    let (_, a) = start_tenant(&cluster, "a").await;
    let (_, b) = start_tenant(&cluster, "../b c").await;
    cluster.deploy("plain", |_| ());
    let plain = Function::start().await;
    cluster.run(0, "plain", plain.addr);
    cluster.account("stranger", &[]);
    for entry in [0, 1] {
        for (path, account, tenants, expected) in [
            ("app", "alice", &["a"][..], "a"),
            ("app", "alice", &["../b c"], "../b c"),
            ("app", "alice", &["a"], "a"),
            ("app", "alice", &[], "invalid_tenant"),
            ("app", "alice", &[""], "invalid_tenant"),
            ("app", "alice", &["a;"], "invalid_tenant"),
            ("app", "alice", &["a", "a"], "invalid_tenant"),
            ("app:1", "root", &["a"], "invalid_tenant"),
            ("app", "stranger", &["a"], "forbidden"),
            ("app", "", &["a"], "no_key"),
            ("plain", "alice", &[], ""),
            ("plain", "alice", &["a"], "invalid_tenant"),
        ] {
            let found = outcome(&cluster.url(entry, path), account, tenants).await;
            assert_eq!(found, expected, "{path} by {account} for {tenants:?} at {entry}");
        }
    }
    assert_serves_only(&a, "a");
    assert_serves_only(&b, "../b c");
    assert!(own.seen().is_empty());
    holds(|| cluster.in_flight() == 0).await;
    let rows = cluster.nodes[0].meter.rows();
    assert_eq!(rows.iter().filter(|row| row.tenant == "a".parse().ok()).count(), 4);
    let metrics = metrics(&cluster.nodes[1].gateway);
    assert!(
        metrics.contains(r#"muster_function_invocations_total{function="app",code="200"} 3"#),
        "{metrics}"
    );
}

#[tokio::test]
async fn only_a_manager_reaches_the_tenant_of_another_account() {
    let (cluster, own) = with_tenants(TenantSource::Account, |_| ()).await;
    cluster.account("bob", &["app"]);
    let (_, alice) = start_tenant(&cluster, "alice").await;
    let (_, bob) = start_tenant(&cluster, "bob").await;
    for entry in [0, 1] {
        for (account, tenants, expected) in [
            ("alice", &[][..], "alice"),
            ("bob", &[], "bob"),
            ("alice", &[], "alice"),
            ("alice", &["bob"], "alice"),
            ("root", &["bob"], "bob"),
            ("root", &["alice"], "alice"),
        ] {
            assert_eq!(outcome(&cluster.url(entry, "app"), account, tenants).await, expected, "{account}");
        }
    }
    assert_serves_only(&alice, "alice");
    assert_serves_only(&bob, "bob");
    assert!(own.seen().is_empty());

    cluster.apply(vec![Command::Accounts(accounts::Command::Delete { name: "bob".parse().unwrap() })]);
    cluster.account("bob", &["app"]);
    assert_eq!(outcome(&cluster.url(0, "app"), "bob", &[]).await, "conflict");
}

#[tokio::test]
async fn a_cache_finds_all_of_vary_on_one_line() {
    let (cluster, _own) = with_tenants(TenantSource::Account, |spec| {
        spec.traffic.compress = true;
        spec.cors.origins = vec!["https://page.example".to_owned()];
    })
    .await;
    let head = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-type: text/css\r\ncontent-length: 2000";
    let reply = format!("{head}\r\nvary: accept-language\r\nx-accel-expires: 60\r\n\r\n{}", "a".repeat(2000));
    let (address, _, _server) = raw_server(&reply).await;
    cluster.ready(cluster.place_tenant(0, "app", "alice"), address);
    for (name, compress) in [("compressed", true), ("plain", false)] {
        cluster.deploy(name, |spec| spec.traffic.compress = compress);
        cluster.run(0, name, address);
    }
    let all = format!("accept-language, {SELECTORS}, accept-encoding, origin");
    for entry in [0, 1] {
        for (name, expected) in [
            ("app", all.as_str()),
            ("compressed", "accept-language, accept-encoding"),
            ("plain", "accept-language"),
        ] {
            let response = call(request(&cluster.url(entry, name), "")).await;
            let lines: Vec<_> =
                response.headers().get_all("vary").iter().map(|line| line.to_str().unwrap()).collect();
            assert_eq!(lines, [expected], "{name} at {entry}");
            assert!(!response.headers().contains_key("x-accel-expires"), "{name}");
            assert_eq!(read(response).await.1.len(), 2000);
        }
    }
}

#[tokio::test]
async fn a_waiting_request_loses_a_tenant_with_the_right_to_name_it() {
    let (cluster, _own) = with_tenants(TenantSource::Account, |_| ()).await;
    let account = || "alice".parse().unwrap();
    let pattern = || "app".parse().unwrap();
    let grant =
        accounts::Command::Grant { account: account(), pattern: pattern(), actions: [Action::Manage].into() };
    cluster.apply(vec![Command::Accounts(grant)]);
    let waiting = spawn(naming(request(&cluster.url(1, "app"), ""), &["bob"]));
    holds(|| cluster.waiting(1) == 1).await;
    cluster
        .apply(vec![Command::Accounts(accounts::Command::Revoke { account: account(), pattern: pattern() })]);
    let (_, bob) = start_tenant(&cluster, "bob").await;
    assert_eq!(done(waiting).await.unwrap().status(), 403);
    assert!(bob.seen().is_empty());
}

#[tokio::test]
async fn a_full_queue_and_the_limit_refuse_only_their_own_tenants() {
    let (cluster, _own) = with_tenants(TenantSource::Header, |spec| spec.max_waiting = 1).await;
    let url = cluster.url(1, "app");
    let (_, _a) = start_tenant(&cluster, "a").await;
    let (_, _b) = start_tenant(&cluster, "b").await;
    let [first, late] = ["first", "late"].map(|tenant| spawn(naming(request(&url, ""), &[tenant])));
    holds(|| cluster.waiting(1) == 2).await;
    assert_eq!(outcome(&url, "alice", &["first"]).await, "queue_full");
    assert_eq!(outcome(&url, "alice", &["a"]).await, "a");

    let (_, _first) = start_tenant(&cluster, "first").await;
    assert_eq!(done(first).await.unwrap().status(), 200);
    let (head, _) = problem(done(late).await.unwrap()).await;
    assert_eq!((head.status, head.get("muster-error-code")), (429, "tenant_limit"));
    assert_eq!(outcome(&url, "alice", &["later"]).await, "tenant_limit");
    assert_eq!(outcome(&url, "alice", &["b"]).await, "b");
}

#[tokio::test]
async fn a_tenant_that_fails_to_start_harms_no_other() {
    let (cluster, _own) = with_tenants(TenantSource::Header, |_| ()).await;
    let url = cluster.url(1, "app");
    let (_, _a) = start_tenant(&cluster, "a").await;
    let broken = Callee::of_tenant(function("app"), "broken".parse().unwrap());
    while !cluster.plane.state().called(&broken, now()).unwrap().health.has_given_up(now()) {
        cluster.fail(cluster.place_tenant(0, "app", "broken"), "its private output");
    }
    for (account, sees_output) in [("alice", false), ("root", true)] {
        let (head, problem) = problem(call(naming(request_by(account, &url, ""), &["broken"])).await).await;
        assert_eq!(head.get("muster-error-code"), "crash_loop");
        assert_eq!(problem.detail.contains("private output"), sees_output, "{problem:?}");
        assert_eq!(outcome(&url, account, &["a"]).await, "a");
    }
    let new = spawn(naming(request(&url, ""), &["new"]));
    holds(|| cluster.waiting(1) == 1).await;
    let (_, _new) = start_tenant(&cluster, "new").await;
    assert_eq!(done(new).await.unwrap().status(), 200);
}

#[tokio::test]
async fn an_async_invocation_keeps_its_tenant() {
    let (cluster, own) = with_tenants(TenantSource::Account, |_| ()).await;
    let (_, alice) = start_tenant(&cluster, "alice").await;
    let (_, bob) = start_tenant(&cluster, "bob").await;
    let node = &cluster.nodes[1];
    let (head, _) = naming(request(&cluster.url(1, "app"), ""), &["bob"]).into_parts();
    let admitted = node.gateway.admit_later(head, node.public, "1").await.unwrap().request;
    assert_eq!(admitted.callee.tenant, "alice".parse().ok());
    for (tenant, status) in [(Some("alice"), 200), (Some("bob"), 403), (None, 400)] {
        let mut request = admitted.clone();
        request.callee.tenant = tenant.map(|tenant| tenant.parse().unwrap());
        let waiter = Waiter::Client(std::future::ready(true).boxed().shared());
        let result = done(node.gateway.attempt("1", request, Bytes::new(), waiter)).await;
        assert_eq!(result.response.status(), status, "{tenant:?}");
        let vary = result.response.headers().get("vary").map(|line| line.to_str().unwrap());
        assert_eq!(vary, (status == 200).then_some(SELECTORS), "{tenant:?}");
    }
    assert_serves_only(&alice, "alice");
    assert!(bob.seen().is_empty() && own.seen().is_empty());
}

#[tokio::test]
async fn a_host_refuses_a_slot_that_it_promised_for_another_tenant() {
    let (cluster, own) = with_tenants(TenantSource::Header, |_| ()).await;
    let (_, a) = start_tenant(&cluster, "a").await;
    let (_, b) = start_tenant(&cluster, "b").await;
    let host = &cluster.nodes[0];
    for (promised, sent, status) in [(json!("a"), "b", 409), (Value::Null, "b", 409), (json!("a"), "a", 200)]
    {
        let callee = json!({ "function": "app", "version": null, "tenant": promised });
        let poll =
            json!({ "callee": callee, "account": "alice", "want": 1, "wait_ms": 1000, "waited_us": 0 });
        let poll = Request::post("/peer/gateway/slots").body(whole(poll.to_string())).unwrap();
        let slots: Value = serde_json::from_slice(&read(call_peer(host, poll).await).await.1).unwrap();
        let envelope = json!({
            "invocation": "1", "account": "alice", "is_anonymous": false, "function": "app", "tenant": sent,
            "durability": muster_core::functions::UsageDurability::Interval, "may_retry": false, "left_ms": 10_000,
        });
        let request =
            Request::post(format!("/peer/gateway/invoke/{}/", slots["tokens"][0].as_str().unwrap()))
                .header("muster-peer-invocation", envelope.to_string())
                .header("muster-tenant", "b");
        assert_eq!(read(call_peer(host, request.body(whole("")).unwrap()).await).await.0.status, status);
    }
    assert_serves_only(&a, "a");
    assert!(b.seen().is_empty() && own.seen().is_empty());
}
