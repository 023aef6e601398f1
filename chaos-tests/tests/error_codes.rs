//! The codes of errors, through each interface of a node.

use http::Method;
use muster_api::{ErrorCode, Limits, Role, headers};
use muster_chaos::{Cluster, Settings, functions};
use muster_client::{Error, Request};
use muster_testing::wait::{done, until};
use reqwest::RequestBuilder;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

#[test]
async fn errors_have_codes() {
    let cluster = Cluster::start(Settings::default().patient()).await.unwrap();
    let client = cluster.client();
    for mode in ["echo", "imitate", "nonsense"] {
        let mut spec = functions::faulty(mode);
        spec.scaling.max = 1;
        client.put_function(mode, &spec).await.unwrap();
    }
    client.create_account("alice", Role::Developer).await.unwrap();
    let alice = client.create_key("alice", &Default::default()).await.unwrap().key;
    cluster.await_applied().await.unwrap();
    refusals(&cluster, &alice).await;
    subjects(&cluster, &alice).await;
    early_refusals(&cluster).await;
    failed_functions(&cluster).await;
    openapi(&cluster).await;
    throttling(&cluster).await;
}

async fn refusals(cluster: &Cluster, alice: &str) {
    let root = Some(cluster.root_key());
    let alice = Some(alice);
    let wrong = Some("mk_1_2");
    for (key, line, status, code) in [
        (None, "GET /v1/functions", 401, "no_key"),
        (wrong, "GET /v1/functions", 401, "invalid_key"),
        (root, "GET /v2", 404, "no_path"),
        (root, "PATCH /v1/functions", 405, "method_not_allowed"),
        (root, "GET /v1/functions?colour=1", 400, "invalid_query"),
        (root, "GET /v1/series?range=x", 400, "invalid_query"),
        (root, "GET /v1/usage?from=x", 400, "invalid_query"),
        (root, "GET /v1/functions/A!", 400, "invalid_name"),
        (root, "GET /v1/functions/%ff", 400, "invalid_request"),
        (root, "PUT /v1/functions/new {", 400, "invalid_body"),
        (root, r#"POST /v1/accounts {"name":"alice"}"#, 409, "already_exists"),
        (root, r#"PUT /v1/functions/echo?if_version=9 {"command":["a"]}"#, 409, "stale"),
        (root, "DELETE /v1/secrets/none", 404, "no_secret"),
        (root, "GET /v1/nodes/9/traffic", 404, "no_node"),
        (None, "GET /function/echo", 401, "no_key"),
        (None, "GET /function/none", 401, "no_key"),
        (wrong, "GET /function/echo", 401, "invalid_key"),
        (root, "GET /function/echo:9", 404, "no_version"),
        (root, "HEAD /function/none", 404, "no_function"),
        (alice, "POST /async-function/echo", 403, "no_grant"),
        (None, "POST /events", 401, "no_key"),
        (None, "GET /2015-03-31/functions", 403, "no_key"),
        (wrong, "GET /2015-03-31/functions", 403, "invalid_key"),
        (root, "GET /2015-03-31/functions/none", 404, "no_function"),
        (root, "GET /2015-03-31/layers", 400, "no_path"),
        (alice, "POST /2015-03-31/functions/echo/invocations", 403, "no_grant"),
        (None, "GET /system/functions", 401, "no_key"),
        (root, "GET /system/function/none", 404, "no_function"),
        (root, "GET /ui/functions/none", 404, "no_function"),
        // axum writes these responses.
        (root, "DELETE /healthz", 405, "method_not_allowed"),
        (root, "GET /ui/calls/%ff", 400, "invalid_request"),
    ] {
        check(request(cluster, 1, key, line), status, code).await;
    }
}

async fn subjects(cluster: &Cluster, alice: &str) {
    let root = cluster.root_key();
    let grant = |action| json!({ "account": "alice", "function": "echo", "action": action });
    let events = r#"PUT /v1/functions/new {"command":["a"],"sends_events_to":"echo"}"#;
    let calls = r#"PUT /v1/functions/new {"command":["a"],"calls":["echo"]}"#;
    let port = r#"PUT /v1/functions/new {"command":["a"],"port":0}"#;
    for (key, line, status, code, subject) in [
        (alice, "GET /function/echo", 403, "no_grant", grant("invoke")),
        (alice, "GET /v1/functions/echo/logs", 403, "no_grant", grant("manage")),
        (alice, events, 403, "no_grant", grant("invoke")),
        (alice, calls, 403, "no_grant", grant("invoke")),
        (alice, "GET /v1/nodes", 403, "role_required", json!({ "account": "alice", "role": "operator" })),
        (root, "GET /function/none", 404, "no_function", json!({ "function": "none" })),
        (root, "GET /v1/functions/none", 404, "no_function", json!({ "function": "none" })),
        (root, "GET /v1/accounts/none", 404, "no_account", json!({ "account": "none" })),
        (root, port, 400, "invalid_field", json!({ "field": "port" })),
    ] {
        let problem = check(request(cluster, 2, Some(key), line), status, code).await;
        assert_eq!(problem["subject"], subject, "{line}");
    }
    let failed = cluster.client().create_account("alice", Role::User).await.unwrap_err();
    assert_eq!(failed.code(), Some(ErrorCode::AlreadyExists));
    assert!(matches!(failed, Error::Problem { .. }), "{failed:?}");
}

async fn early_refusals(cluster: &Cluster) {
    let many = format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(200));
    for (sent, code) in [
        ("GET\r\n\r\n", "invalid_request"),
        ("GET / HTTP/1.1\r\n\r\n", "invalid_request"),
        ("POST / HTTP/1.1\r\nhost: x\r\ntransfer-encoding: gzip, chunked\r\n\r\n", "not_implemented"),
        (&many, "headers_too_large"),
    ] {
        let mut stream = TcpStream::connect(cluster.address(1)).await.unwrap();
        let mut response = String::new();
        stream.write_all(sent.as_bytes()).await.unwrap();
        done(stream.read_to_string(&mut response)).await.unwrap();
        assert!(response.contains(&format!("\r\nmuster-error-code: {code}\r\n")), "{response}");
        assert!(response.contains(&format!(r#""code":"{code}""#)), "{response}");
    }
}

/// Each function has one instance, so two of the nodes forward to another. With the key, two of them replay.
async fn failed_functions(cluster: &Cluster) {
    for (n, has_key) in [(1, true), (2, true), (3, true), (1, false), (2, false), (3, false)] {
        let invoke = |name: &str| {
            let request = request(cluster, n, Some(cluster.root_key()), &format!("POST /function/{name}"));
            if has_key { request.header("idempotency-key", name) } else { request }
        };
        check(invoke("nonsense"), 502, "function_aborted").await;
        let own = invoke("imitate").send().await.unwrap();
        assert_eq!((own.status().as_u16(), own.headers().get(headers::ERROR_CODE)), (503, None));
        assert_eq!(own.headers().contains_key("idempotent-replayed"), has_key && n > 1);
    }
    let other = request(cluster, 1, Some(cluster.root_key()), "POST /function/imitate other");
    check(other.header("idempotency-key", "imitate"), 422, "idempotency_key_reused").await;
    assert_eq!(cluster.client().invoke("imitate", Request::get()).await.unwrap().status, 503);
}

async fn openapi(cluster: &Cluster) {
    let response = request(cluster, 1, None, "GET /openapi.json").send().await.unwrap();
    let document: Value = serde_json::from_slice(&response.bytes().await.unwrap()).unwrap();
    let schemas = &document["components"]["schemas"];
    assert_eq!(schemas["ErrorCode"]["examples"], json!(ErrorCode::ALL));
    let code = json!({ "$ref": "#/components/schemas/ErrorCode" });
    assert_eq!(schemas["Problem"]["properties"]["code"], code);
    let refusal = &document["paths"]["/v1/functions"]["get"]["responses"]["401"];
    assert_eq!(refusal["headers"]["Muster-Error-Code"]["schema"], code);
}

async fn throttling(cluster: &Cluster) {
    let invoke =
        || request(cluster, 1, Some(cluster.root_key()), "POST /2015-03-31/functions/echo/invocations");
    for (requests_per_second, in_flight, code, reason) in [
        (Some(0), None, "rate_limited", "CallerRateLimitExceeded"),
        (None, Some(0), "concurrency_limited", "ConcurrentInvocationLimitExceeded"),
    ] {
        let limits = Limits { requests_per_second, in_flight, ..Limits::default() };
        cluster.client().set_limits("root", &limits).await.unwrap();
        let applies = || async {
            let response = invoke().send().await?;
            anyhow::ensure!(
                response.headers().get(headers::ERROR_CODE).is_some_and(|sent| sent == code),
                "{response:?}"
            );
            Ok(())
        };
        until("the limit applies", applies).await.unwrap();
        assert_eq!(check(invoke(), 429, code).await["Reason"], reason);
    }
}

/// `line`: the method, the path, and perhaps the body.
fn request(cluster: &Cluster, n: u64, key: Option<&str>, line: &str) -> RequestBuilder {
    let mut parts = line.splitn(3, ' ');
    let method = parts.next().unwrap().parse::<Method>().unwrap();
    let path = parts.next().unwrap();
    cluster.request(n, method, path, key).body(parts.next().unwrap_or_default().to_owned())
}

/// Returns the body, if it is JSON.
async fn check(request: RequestBuilder, status: u16, code: &str) -> Value {
    let response = request.send().await.unwrap();
    let url = response.url().clone();
    let returned = response.status().as_u16();
    let head = response.headers().clone();
    let body = response.bytes().await.unwrap();
    let codes: Vec<_> = head.get_all(headers::ERROR_CODE).iter().map(|code| code.to_str().unwrap()).collect();
    assert_eq!((returned, codes), (status, vec![code]), "{url}: {body:?}");
    let json: Value = serde_json::from_slice(&body).unwrap_or_default();
    if head.get("content-type").is_some_and(|kind| kind == muster_api::PROBLEM_JSON) && !body.is_empty() {
        assert_eq!(json["code"], code, "{url}");
    }
    json
}
