//! Malformed requests of all kinds, as raw bytes where needed.

use http::Method;
use muster_api::InvocationState;
use muster_chaos::cluster::send;
use muster_chaos::{Access, SharedCluster, functions};
use muster_testing::wait::done;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const BODY_MAX: usize = 6 * 1024 * 1024;

#[test]
async fn malformed_requests_are_refused_with_the_reason() {
    let cluster = SharedCluster::join().await.unwrap();
    let [echo, alice] = cluster.names(["echo", "alice"]);
    cluster.client().put_function(echo, &functions::faulty("echo")).await.unwrap();
    cluster.client().create_account(alice, Default::default()).await.unwrap();
    cluster.await_applied().await.unwrap();
    specs(&cluster).await;
    admin_requests(&cluster).await;
    bodies(&cluster).await;
    heads(&cluster).await;
    // The cluster still works.
    let answer = cluster.invoke(2, cluster.root_key(), echo, "fine").await.unwrap();
    assert_eq!(answer.status, 200, "{answer:?}");
    let stored = cluster.client().functions().await.unwrap();
    assert_eq!(stored.iter().filter(|one| cluster.owns(&one.name)).count(), 1, "a refused spec was stored");
}

/// Specs that violate one rule each: the response is 400 and names the field.
async fn specs(cluster: &Access) {
    let path = &format!("/v1/functions/{}", cluster.name("spec"));
    let good = json!({ "image": "muster/alpha:latest" });
    let with = |field: &str, value: Value| {
        let mut spec = good.clone();
        match field.split_once('.') {
            Some((table, field)) => spec[table][field] = value,
            None => spec[field] = value,
        }
        spec.to_string()
    };
    let rows = [
        ("image", "{}".to_owned()),
        ("image", r#"{"image":"a b"}"#.to_owned()),
        ("image", with("command", json!(["a"]))),
        ("command", r#"{"command":[]}"#.to_owned()),
        ("command", r#"{"command":"ls"}"#.to_owned()),
        ("imagination", with("imagination", json!(1))),
        ("env", with("env", json!([1]))),
        ("env.PORT", with("env.PORT", json!("1"))),
        ("env.A=B", with("env.A=B", json!("1"))),
        ("env", with("env.A", json!("x".repeat(25 * 1024)))),
        ("port", with("port", json!(0))),
        ("port", with("port", json!(65536))),
        ("readiness_path", with("readiness_path", json!("ready"))),
        ("memory_mb", with("memory_mb", json!(1))),
        ("memory_mb", with("memory_mb", json!(-1))),
        ("cpu_millis", with("cpu_millis", json!(0))),
        ("concurrency", with("concurrency", json!(0))),
        ("timeout_ms", with("timeout_ms", json!(0))),
        ("timeout_ms", with("timeout_ms", json!("soon"))),
        ("timeout_ms", with("timeout_ms", json!(u64::MAX))),
        ("startup_timeout_ms", with("startup_timeout_ms", json!(0))),
        ("scaling.max", with("scaling.max", json!(0))),
        ("scaling.min", with("scaling.min", json!(11))),
        ("scaling.target_utilization", with("scaling.target_utilization", json!(1.5))),
        ("scaling.target_utilization", with("scaling.target_utilization", json!(0))),
        ("scaling.window_ms", with("scaling.window_ms", json!(1))),
        ("scaling.keep_alive_ms", with("scaling.keep_alive_ms", json!(u64::MAX))),
        ("scaling.speed", with("scaling.speed", json!(1))),
        ("queue.max_waiting", with("queue.max_waiting", json!(1_000_000))),
        ("payer", with("payer", json!("nobody"))),
        ("usage_durability", with("usage_durability", json!("never"))),
        ("idempotent", with("idempotent", json!("perhaps"))),
    ];
    for (row, (field, body)) in rows.into_iter().enumerate() {
        let n = u64::try_from(row).unwrap() % 3 + 1;
        let answer = send(cluster.request(n, Method::PUT, path, Some(cluster.root_key())).body(body.clone()));
        let answer = answer.await.unwrap();
        let body = &body[..body.len().min(200)];
        assert_eq!(answer.status, 400, "{field} of {body}: {answer:?}");
        let problem = answer.problem.unwrap();
        let named = field.rsplit_once('.').map_or(field, |(_, last)| last);
        let by_path = problem.detail.contains(field);
        assert!(by_path || problem.detail.contains(named), "{field} of {body} is not named: {problem:?}");
    }
    for body in ["", "{", "[]", "null", "not json", "{\"image\":\"a\"} and more", "\u{0}"] {
        let request = cluster.request(1, Method::PUT, path, Some(cluster.root_key()));
        let answer = send(request.body(body)).await.unwrap();
        assert_eq!(answer.status, 400, "{body:?}: {answer:?}");
    }
}

/// Invalid names, parameters, methods and paths of the admin API.
async fn admin_requests(cluster: &Access) {
    let [echo, alice] = cluster.names(["echo", "alice"]);
    let spec = r#"{"image":"muster/alpha:latest"}"#;
    let existing = json!({ "name": alice }).to_string();
    let long = "a".repeat(65);
    let rows = [
        (Method::PUT, "/v1/functions/up.per".to_owned(), spec, 400, "up.per"),
        (Method::PUT, "/v1/functions/a%3Ab".into(), spec, 400, "a:b"),
        (Method::PUT, "/v1/functions/a%20b".into(), spec, 400, "a b"),
        (Method::PUT, "/v1/functions/a%2Fb".into(), spec, 400, "a/b"),
        (Method::PUT, format!("/v1/functions/{long}"), spec, 400, &long),
        (Method::PUT, "/v1/functions/%FF".into(), spec, 400, ""),
        (Method::GET, "/v1/functions/nope".into(), "", 404, "nope"),
        (Method::DELETE, "/v1/functions/nope".into(), "", 404, "nope"),
        (Method::DELETE, format!("/v1/functions/{echo}?force=perhaps"), "", 400, "force"),
        (Method::POST, "/v1/accounts".into(), r#"{"name":"A b"}"#, 400, "A b"),
        (Method::POST, "/v1/accounts".into(), "{}", 400, "name"),
        (Method::POST, "/v1/accounts".into(), r#"{"name":"bob","age":7}"#, 400, "age"),
        (Method::POST, "/v1/accounts".into(), r#"{"name":"bob","role":"king"}"#, 400, "king"),
        (Method::POST, "/v1/accounts".into(), &existing, 409, alice),
        (Method::POST, format!("/v1/accounts/{alice}/keys"), r#"{"expires_in_ms":0}"#, 400, "expires_in_ms"),
        (Method::POST, "/v1/accounts/nobody/keys".into(), "", 404, "nobody"),
        (Method::DELETE, format!("/v1/accounts/{alice}/keys/xyz"), "", 400, "xyz"),
        (Method::PUT, format!("/v1/accounts/{alice}/grants/{echo}"), r#"{"actions":[]}"#, 400, "actions"),
        (Method::PUT, format!("/v1/accounts/{alice}/grants/{echo}"), r#"{"actions":["fly"]}"#, 400, "fly"),
        (Method::PUT, format!("/v1/accounts/{alice}/grants/A%20B"), r#"{"actions":["invoke"]}"#, 400, ""),
        (
            Method::PUT,
            format!("/v1/accounts/nobody/grants/{echo}"),
            r#"{"actions":["invoke"]}"#,
            404,
            "nobody",
        ),
        (Method::GET, "/v1/functions?consistency=maybe".into(), "", 400, "maybe"),
        (Method::GET, "/v1/functions?colour=red".into(), "", 400, "colour"),
        (Method::GET, "/v1/instances?function=a.b".into(), "", 400, "a.b"),
        (Method::GET, "/v1/usage?by=week".into(), "", 400, "week"),
        (Method::GET, "/v1/usage?from=yesterday".into(), "", 400, "from"),
        (Method::GET, "/v1/nothing".into(), "", 404, "/v1/nothing"),
        (Method::GET, "/nothing".into(), "", 404, ""),
        (Method::POST, format!("/v1/functions/{echo}"), spec, 405, "POST"),
        (Method::PATCH, "/v1/accounts".into(), "", 405, "PATCH"),
        (Method::DELETE, "/readyz".into(), "", 405, "DELETE"),
    ];
    for (row, (method, path, body, status, named)) in rows.into_iter().enumerate() {
        let n = u64::try_from(row).unwrap() % 3 + 1;
        let request = cluster.request(n, method.clone(), &path, Some(cluster.root_key()));
        let answer = send(request.body(body.to_owned())).await.unwrap();
        assert_eq!(answer.status, status, "{method} {path} {body}: {answer:?}");
        let problem =
            answer.problem.unwrap_or_else(|| panic!("{method} {path} is answered without a problem"));
        assert!(problem.detail.contains(named), "{method} {path}: {named:?} is not in {problem:?}");
        assert_eq!(problem.status, status);
    }
    for (key, status) in [(None, 401), (Some("mk_x"), 401)] {
        let answer = send(cluster.request(1, Method::GET, "/v1/functions", key)).await.unwrap();
        assert_eq!(answer.status, status, "{answer:?}");
    }
    let key = cluster.key_for(alice).await.unwrap();
    for (method, path, body) in [
        (Method::GET, "/v1/nodes", ""),
        (Method::POST, "/v1/accounts", r#"{"name":"carol"}"#),
        (Method::DELETE, &format!("/v1/functions/{echo}"), ""),
        (Method::PUT, "/v1/functions/hers", r#"{"image":"a"}"#),
        (Method::GET, "/v1/accounts/root", ""),
        (Method::GET, "/v1/usage?account=root", ""),
    ] {
        let answer = send(cluster.request(1, method.clone(), path, Some(&key)).body(body)).await.unwrap();
        assert_eq!(answer.status, 403, "{method} {path}: {answer:?}");
    }
}

/// Bodies of invocations and admin requests just below and above the limits, with and without a length.
async fn bodies(cluster: &Access) {
    let [echo, large] = cluster.names(["echo", "large"]);
    for (entry, over) in [(1, 0), (2, 0), (1, 1), (2, 1), (3, 1)] {
        for chunked in [false, true] {
            let size = BODY_MAX + over;
            let body = move || {
                let pieces =
                    (0..size).step_by(64 * 1024).map(move |at| vec![b'x'; (size - at).min(64 * 1024)]);
                if chunked {
                    reqwest::Body::wrap_stream(futures_util::stream::iter(
                        pieces.map(Ok::<_, std::convert::Infallible>),
                    ))
                } else {
                    reqwest::Body::from(vec![b'x'; size])
                }
            };
            let what = format!("{size} bytes through node {entry}, chunked: {chunked}");
            let answer = match cluster.invoke(entry, cluster.root_key(), echo, body()).await {
                Ok(answer) => answer,
                // On a busy machine, the connection may be closed before the client has sent everything.
                Err(_) if over > 0 => {
                    let again = cluster.invoke(entry, cluster.root_key(), echo, body()).await;
                    again.unwrap_or_else(|error| panic!("{what}, twice: {error:?}"))
                }
                Err(error) => panic!("{what}: {error:?}"),
            };
            match over {
                0 => assert_eq!(answer.json().unwrap()["body_bytes"], size, "{what}"),
                _ => assert_eq!(answer.status, 413, "{what}: {answer:?}"),
            }
        }
    }
    // The declared length is enough to refuse it before the function runs.
    let claimed = format!(
        "POST /function/{echo} HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {}\r\ncontent-length: 99999999\r\n\r\n",
        cluster.root_key()
    );
    let (status, body) = raw(cluster, 1, claimed.as_bytes()).await;
    assert_eq!(status, 413, "{body}");
    assert!(body.contains(r#""invocation_state":"not_started""#), "{body}");

    let spec = format!(r#"{{"image":"{}"}}"#, "x".repeat(300 * 1024));
    let request =
        cluster.request(1, Method::PUT, &format!("/v1/functions/{large}"), Some(cluster.root_key()));
    let answer = send(request.body(spec)).await.unwrap();
    assert_eq!(answer.status, 413, "{answer:?}");
}

/// Requests that an HTTP library would not send.
async fn heads(cluster: &Access) {
    let echo = cluster.name("echo");
    let key = cluster.root_key();
    let auth = format!("host: x\r\nauthorization: Bearer {key}\r\n");
    let large = "x".repeat(100 * 1024);
    let many = (0..200).fold(String::new(), |all, n| all + &format!("x-{n}: y\r\n"));
    let rows = [
        (
            "a header too large",
            format!("GET /function/{echo} HTTP/1.1\r\n{auth}x-large: {large}\r\n\r\n"),
            431,
        ),
        ("too many headers", format!("GET /function/{echo} HTTP/1.1\r\n{auth}{many}\r\n"), 431),
        ("a line that is none", "GET\r\n\r\n".to_owned(), 400),
        ("a header that is none", format!("GET /function/{echo} HTTP/1.1\r\n{auth}no colon\r\n\r\n"), 400),
        (
            "a length that is none",
            format!("POST /function/{echo} HTTP/1.1\r\n{auth}content-length: -1\r\n\r\n"),
            400,
        ),
        (
            "two lengths",
            format!(
                "POST /function/{echo} HTTP/1.1\r\n{auth}content-length: 1\r\ncontent-length: 2\r\n\r\nxx"
            ),
            400,
        ),
        (
            "two keys",
            format!("GET /function/{echo} HTTP/1.1\r\n{auth}authorization: Bearer mk_1_2\r\n\r\n"),
            401,
        ),
        (
            "basic credentials",
            format!("GET /function/{echo} HTTP/1.1\r\nhost: x\r\nauthorization: Basic eA==\r\n\r\n"),
            401,
        ),
    ];
    for (row, (what, request, status)) in rows.into_iter().enumerate() {
        let n = u64::try_from(row).unwrap() % 3 + 1;
        let (answered, body) = raw(cluster, n, request.as_bytes()).await;
        assert_eq!(answered, status, "{what}: {body}");
    }
    let path = format!("/function/{}", cluster.name("Echo"));
    let broken = send(cluster.request(1, Method::GET, &path, Some(key))).await.unwrap();
    assert_eq!((broken.status, broken.state()), (404, Some(InvocationState::NotStarted)), "{broken:?}");
}

/// Sends bytes and reads one response: its status, and everything after the status line.
async fn raw(cluster: &Access, n: u64, request: &[u8]) -> (u16, String) {
    let exchange = async {
        let mut stream = TcpStream::connect(cluster.address(n)).await.unwrap();
        // The node may respond and close the connection before it has read everything.
        let _cut_short = stream.write_all(request).await;
        let mut answer = Vec::new();
        let mut piece = [0; 4096];
        loop {
            match stream.read(&mut piece).await {
                Ok(0) | Err(_) => break,
                Ok(read) => answer.extend_from_slice(&piece[..read]),
            }
            let text = String::from_utf8_lossy(&answer);
            if text.split_once("\r\n\r\n").is_some_and(|(_, body)| body.ends_with('}')) {
                break;
            }
        }
        String::from_utf8_lossy(&answer).into_owned()
    };
    let answer = done(exchange).await;
    let (status, rest) = answer.split_once("\r\n").unwrap_or((&answer, ""));
    let status = status.split(' ').nth(1).and_then(|status| status.parse().ok());
    (
        status.unwrap_or_else(|| {
            panic!(
                "no answer to {:?}: {answer:?}",
                String::from_utf8_lossy(&request[..80.min(request.len())])
            )
        }),
        rest.to_owned(),
    )
}
