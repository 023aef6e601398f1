//! Callers without an API key, callers with credentials of their own for the function, and web pages. Through the node
//! of the instance and through another one.

use http::{Method, Request};
use muster_core::functions::{Scheme, Webhook};
use muster_core::ids::{AccountName, ChangeId, SealingKeyId};
use muster_core::secrets::{self, SecretName};
use muster_core::{Command, accounts};
use muster_gateway::Config;

use crate::cluster::*;
use crate::function::{Function, ReceivedRequest};

/// A request with exactly these headers.
fn plain(method: Method, url: &str, headers: &[(&str, &str)]) -> Request<ClientBody> {
    let request = Request::builder().method(method).uri(url);
    headers
        .iter()
        .fold(request, |request, (name, value)| request.header(*name, *value))
        .body(whole(""))
        .unwrap()
}

/// A function, the headers of a request, and either the account and the `Authorization` that the function sees, or the
/// status of the error.
type Row<'a> = (&'a str, &'a [(&'a str, &'a str)], Result<(&'a str, &'a str), u16>);

#[tokio::test]
async fn public_functions_accept_anonymous_callers_and_never_receive_api_keys() {
    let cluster = Cluster::start(2).await;
    let function = Function::start().await;
    cluster.deploy("open", |spec| spec.public = true);
    cluster.deploy("closed", |_| ());
    cluster.run(0, "open", function.addr);
    cluster.run(0, "closed", function.addr);
    cluster.account("bob", &[]);
    cluster.account("gone", &["*"]);
    let gone = AccountName::new("gone").unwrap();
    cluster.apply(vec![Command::Accounts(accounts::Command::Delete { name: gone })]);
    let alice = key("alice");
    let bob = key("bob");
    let gone = key("gone");
    let bearer = |key: &str| format!("Bearer {key}");
    let of_alice = bearer(&alice);
    let of_gone = bearer(&gone);
    let rows: [Row<'_>; 14] = [
        ("open", &[], Ok(("", ""))),
        ("open", &[("authorization", "Bearer app")], Ok(("", "Bearer app"))),
        ("open", &[("authorization", &of_alice)], Ok(("alice", ""))),
        ("open", &[("x-muster-key", &alice), ("authorization", "Bearer app")], Ok(("alice", "Bearer app"))),
        ("open", &[("x-muster-key", &bob)], Ok(("bob", ""))),
        ("open", &[("authorization", &of_gone)], Err(401)),
        ("open", &[("x-muster-key", &gone), ("authorization", "Bearer app")], Err(401)),
        ("open", &[("x-muster-key", &bob), ("authorization", &of_alice)], Err(401)),
        ("closed", &[], Err(401)),
        ("closed", &[("authorization", "Bearer app")], Err(401)),
        ("closed", &[("x-muster-key", &bob)], Err(403)),
        ("closed", &[("x-muster-key", &alice)], Ok(("alice", ""))),
        ("closed", &[("x-muster-key", &alice), ("authorization", "Digest a")], Ok(("alice", "Digest a"))),
        ("missing", &[], Err(401)),
    ];
    for entry in [0, 1] {
        for (name, headers, want) in rows {
            let response = call(plain(Method::GET, &cluster.url(entry, name), headers)).await;
            let (account, authorization) = match want {
                Ok(seen) => seen,
                Err(status) => {
                    assert_eq!(problem(response).await.0.status, status, "{name} {headers:?}");
                    continue;
                }
            };
            let (head, body) = read(response).await;
            assert_eq!(head.status, 200, "{name} {headers:?} {body:?}");
            let seen: ReceivedRequest = serde_json::from_slice(&body).unwrap();
            let get = |name: &str| seen.headers.get(name).map_or("", |values| values[0].as_str());
            assert_eq!(
                (get("muster-account"), get("authorization")),
                (account, authorization),
                "{name} {headers:?}"
            );
            assert!(!seen.headers.contains_key("x-muster-key"), "{headers:?}");
        }
    }
    holds(|| cluster.in_flight() == 0).await;
    let rows = cluster.nodes[0].meter.rows();
    let of = |account: &str| rows.iter().filter(|row| row.account.as_str() == account).count();
    assert_eq!((of("root"), of("alice"), of("bob")), (4, 8, 2), "the owner pays for anonymous callers");
}

#[tokio::test]
async fn services_without_a_key_need_a_valid_signature() {
    /// Of this body, from GitHub's documentation.
    const BODY: &str = "Hello, World!";
    const SIGNED: (&str, &str) =
        ("x-hub-signature-256", "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17");
    let cluster = Cluster::start(2).await;
    let function = Function::start().await;
    let secret: SecretName = "hook".parse().unwrap();
    cluster.apply(vec![Command::Secrets(secrets::Command::Set {
        owner: "root".parse().unwrap(),
        name: secret.clone(),
        change: ChangeId(1),
        key: SealingKeyId(1),
        continues: false,
        part: secrets::Sealed([1].into()),
    })]);
    for (name, public) in [("hook", false), ("open", true), ("asleep", false)] {
        let webhook = Webhook { scheme: Scheme::GitHub, secret: secret.clone(), paths: None };
        cluster.deploy(name, |spec| (spec.webhook, spec.public) = (Some(Box::new(webhook)), public));
    }
    cluster.run(0, "hook", function.addr);
    cluster.run(0, "open", function.addr);
    let key = key("alice");
    type Headers<'a> = &'a [(&'a str, &'a str)];
    let rows: [(&str, Headers<'_>, &str, u16); 9] = [
        ("hook", &[SIGNED], BODY, 200),
        ("hook", &[SIGNED], "Hello, world!", 401),
        ("hook", &[], BODY, 401),
        ("hook", &[("x-muster-key", &key)], BODY, 200),
        ("hook", &[("x-muster-key", &key), SIGNED], BODY, 200),
        ("hook", &[("x-muster-key", &key), SIGNED], "", 401),
        ("open", &[SIGNED], BODY, 200),
        ("open", &[], BODY, 401),
        // It has no instance, and none is started.
        ("asleep", &[SIGNED], "", 401),
    ];
    for entry in [0, 1] {
        for (name, headers, body, status) in rows {
            let request = plain(Method::POST, &cluster.url(entry, name), headers).map(|_| whole(body));
            let (head, seen) = read(call(request).await).await;
            assert_eq!(head.status, status, "{name} {headers:?} {body:?} {seen:?}");
        }
    }
}

#[tokio::test]
async fn anonymous_callers_have_limits_of_their_own() {
    let config = Config { anonymous_in_flight: 1, ..Config::default() };
    let cluster = Cluster::with(2, config).await;
    let function = Function::start().await;
    cluster.deploy("open", |spec| {
        spec.public = true;
        spec.concurrency = 2;
    });
    cluster.run(0, "open", function.addr);
    for entry in [0, 1] {
        let url = cluster.url(entry, "open/hold");
        let held = spawn(plain(Method::GET, &url, &[]));
        holds(|| cluster.in_flight() == 1).await;
        let (head, problem) = problem(call(plain(Method::GET, &url, &[])).await).await;
        assert_eq!((head.status, head.get("retry-after")), (429, "1"));
        assert!(problem.detail.contains("gateway.anonymous_in_flight"), "{}", problem.detail);
        assert_eq!(
            post(&cluster.url(entry, "open"), "").await.0.status,
            200,
            "callers with a key are served"
        );
        function.gate.add_permits(1);
        read(done(held).await.unwrap()).await;
        holds(|| cluster.in_flight() == 0).await;
        assert_eq!(
            read(call(plain(Method::GET, &cluster.url(entry, "open"), &[])).await).await.0.status,
            200
        );
    }
}

#[tokio::test]
async fn anonymous_callers_do_not_see_why_a_function_fails() {
    let cluster = Cluster::start(1).await;
    cluster.deploy("open", |spec| spec.public = true);
    for _ in 0..3 {
        let id = cluster.place(cluster.nodes[0].id, "open");
        cluster.fail(id, "password=secret");
    }
    let (head, problem) = problem(call(plain(Method::GET, &cluster.url(0, "open"), &[])).await).await;
    assert_eq!(head.status, 502);
    assert!(!problem.detail.contains("secret"), "{}", problem.detail);
}

#[tokio::test]
async fn web_pages_may_call_functions_that_allow_it() {
    const PAGE: &str = "https://app.example";
    let cluster = Cluster::start(2).await;
    let function = Function::start().await;
    // It has no instance, which a preflight request does not need.
    cluster.deploy("asleep", |spec| {
        spec.cors.origins = vec![PAGE.to_owned()];
        spec.cors.methods = vec!["PUT".to_owned()];
        spec.cors.headers = vec!["authorization".to_owned(), "content-type".to_owned()];
        spec.cors.credentials = true;
    });
    cluster.deploy("any", |spec| {
        spec.public = true;
        for list in [&mut spec.cors.origins, &mut spec.cors.methods, &mut spec.cors.headers] {
            list.push("*".to_owned());
        }
        spec.cors.exposed_headers = vec!["X-Own".to_owned()];
    });
    cluster.deploy("own", |spec| spec.public = true);
    cluster.run(0, "any", function.addr);
    cluster.run(0, "own", function.addr);
    for entry in [0, 1] {
        for (name, origin, allowed, methods, headers) in [
            ("asleep", PAGE, PAGE, "PUT", "authorization, content-type"),
            ("asleep/path?query", PAGE, PAGE, "PUT", "authorization, content-type"),
            ("asleep", "https://other.example", "", "", ""),
            ("any", "https://other.example", "*", "DELETE", "authorization"),
        ] {
            let preflight = [
                ("origin", origin),
                ("access-control-request-method", "DELETE"),
                ("access-control-request-headers", "authorization"),
            ];
            let response = call(plain(Method::OPTIONS, &cluster.url(entry, name), &preflight)).await;
            let (head, _) = read(response).await;
            assert_eq!((head.status, head.get("vary")), (204, "origin"), "{name}");
            assert_eq!(head.get("access-control-allow-origin"), allowed, "{name}");
            assert_eq!(head.get("access-control-allow-methods"), methods, "{name}");
            assert_eq!(head.get("access-control-allow-headers"), headers, "{name}");
        }
        assert!(function.seen().is_empty(), "Muster answers preflight requests itself");

        // Pages can read errors.
        let page = [("origin", PAGE)];
        let (head, _) = problem(call(plain(Method::GET, &cluster.url(entry, "asleep"), &page)).await).await;
        assert_eq!((head.status, head.get("access-control-allow-origin")), (401, PAGE));
        assert_eq!(head.get("access-control-allow-credentials"), "true");
        assert!(head.get("access-control-expose-headers").contains("Muster-Invocation-Id"));

        // The settings replace the function's CORS headers. Without settings, its headers are passed on.
        for (name, allowed, exposed) in [("any", "*", true), ("own", "https://function.example", false)] {
            let url = cluster.url(entry, &format!("{name}/headers"));
            let (head, _) = read(call(plain(Method::GET, &url, &page)).await).await;
            assert_eq!((head.status, head.get("access-control-allow-origin")), (200, allowed));
            assert_eq!(head.get("access-control-expose-headers").ends_with("X-Own"), exposed);
        }
        let preflight = [("origin", PAGE), ("access-control-request-method", "PUT")];
        let response = call(plain(Method::OPTIONS, &cluster.url(entry, "own"), &preflight)).await;
        assert_eq!(response.status(), 200, "the function answers");
        assert_eq!(function.seen().last().unwrap().method, "OPTIONS");
        function.forget();
    }
}

#[tokio::test]
async fn the_cluster_is_one_hop_for_max_forwards_and_leaves_via_alone() {
    let cluster = Cluster::start(2).await;
    let function = Function::start().await;
    cluster.deploy("open", |spec| spec.public = true);
    cluster.deploy("closed", |_| ());
    cluster.run(0, "open", function.addr);
    for entry in [0, 1] {
        for (method, name, sent, want) in [
            (Method::OPTIONS, "max-forwards", "1", "0"),
            (Method::TRACE, "max-forwards", "10", "9"),
            (Method::OPTIONS, "max-forwards", "99999999999999999999999", "4294967294"),
            (Method::OPTIONS, "max-forwards", "+0", "+0"),
            (Method::GET, "max-forwards", "0", "0"),
            (Method::GET, "via", "1.1 edge", "1.1 edge"),
        ] {
            let (_, body) =
                read(call(plain(method, &cluster.url(entry, "open"), &[(name, sent)])).await).await;
            let seen: ReceivedRequest = serde_json::from_slice(&body).unwrap();
            assert_eq!(seen.headers[name], [want], "{seen:?}");
            assert_eq!(seen.headers.contains_key("via"), name == "via", "{seen:?}");
        }
    }
    function.forget();
    for name in ["open", "closed", "missing"] {
        let last = |method| plain(method, &cluster.url(0, name), &[("max-forwards", "0")]);
        assert_eq!(call(last(Method::OPTIONS)).await.status(), 204, "{name}");
        assert_eq!(problem(call(last(Method::TRACE)).await).await.0.status, 400, "{name}");
    }
    assert!(function.seen().is_empty());
}
