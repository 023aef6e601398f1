//! Failover and retries: which requests are sent again, and to which node.

mod fake;
mod hung;

use std::time::{Duration, Instant};

use fake::{ClosedPort, FakeNode, Reply};
use muster_client::api::{InvocationState, Role};
use muster_client::{Body, Client, Consistency, Error, Key, Options, Request};
use muster_testing::wait::{DEADLINE, done};
use serde_json::json;

fn functions() -> Reply {
    Reply::json(200, &json!([fake::function("alpha", 1)]))
}

fn client(urls: &[&str]) -> Client {
    Client::new(urls, None).expect("node URLs")
}

/// Stops tokio's clock until the result is dropped, so that the first node keeps its head start even on a busy machine.
fn stop_clock() -> std::sync::mpsc::Sender<()> {
    let (guard, dropped) = std::sync::mpsc::channel();
    tokio::time::pause();
    // A paused clock does not jump while a blocking task runs.
    tokio::task::spawn_blocking(move || dropped.recv_timeout(DEADLINE));
    guard
}

#[tokio::test]
async fn an_unreachable_node_is_skipped_by_later_requests_too() {
    let closed = ClosedPort::new();
    let node = FakeNode::new(|seen, _| match seen.method.as_str() {
        "POST" => Reply::json(201, &fake::account("bob")),
        _ => functions(),
    });
    let client = client(&[&closed.url, &node.url]);
    assert_eq!(client.functions().await.unwrap().len(), 1);
    // Nothing was sent to the closed port, so a `POST` can safely go to the next node.
    assert_eq!(client.create_account("bob", Role::User).await.unwrap().name, "bob");
    assert_eq!(node.lines(), ["GET /v1/functions", "POST /v1/accounts"]);
    assert_eq!(node.seen()[1].json(), json!({"name": "bob", "role": "user"}));
}

#[tokio::test]
async fn requests_start_at_the_node_that_answered_last() {
    let _stopped = stop_clock();
    let breaking = FakeNode::breaking();
    let node = FakeNode::new(|_, _| functions());
    let client = client(&[&breaking.url, &node.url]);
    for _ in 0..3 {
        client.functions().await.unwrap();
    }
    assert_eq!((breaking.lines().len(), node.lines().len()), (1, 3));
}

#[tokio::test]
async fn all_nodes_unreachable() {
    let urls = [ClosedPort::new(), ClosedPort::new()];
    let error =
        Client::new(urls.each_ref().map(|closed| &closed.url), None).unwrap().functions().await.unwrap_err();
    assert_eq!(error.invocation_state(), InvocationState::NotStarted);
    let Error::Unreachable { tried } = error else { panic!("{error:?}") };
    assert_eq!(tried.iter().map(|t| &t.url).collect::<Vec<_>>(), urls.each_ref().map(|closed| &closed.url));
    assert!(tried.iter().all(|t| t.why.contains("refused")), "{tried:?}");
}

#[tokio::test]
async fn a_node_that_accepts_the_connection_but_sends_no_logs_times_out() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", silent.local_addr().unwrap());
    let options = Options { attempt_timeout: Duration::from_millis(50), ..Options::default() };
    let client = Client::with_options([&url], None, options).unwrap();
    let error = client.logs("alpha", &Default::default()).await.map(drop).unwrap_err();
    assert_eq!(error.to_string(), format!("{url} did not respond in time"));
}

/// Which requests are retried on the next node after the first one closed the connection.
#[tokio::test]
async fn retries_after_a_broken_connection() {
    let _stopped = stop_clock();
    for (request, repeated) in [
        ("list", true),
        ("put", true),
        ("delete", true),
        ("create", false),
        ("invoke", false),
        ("invoke with GET", false),
        ("invoke idempotent", true),
        ("invoke idempotent, stream", false),
    ] {
        let breaking = FakeNode::breaking();
        let node = FakeNode::new(|seen, _| match seen.method.as_str() {
            "GET" => functions(),
            "PUT" => Reply::json(200, &fake::function("alpha", 1)),
            "DELETE" => Reply::raw(204, ""),
            _ => Reply::raw(200, "ok"),
        });
        let client = client(&[&breaking.url, &node.url]);
        let spec = serde_json::from_value(json!({"image": "a"})).unwrap();
        let chunks = futures_util::stream::iter([Ok("ab".into())]);
        let result = match request {
            "list" => client.functions().await.map(drop),
            "put" => client.put_function("alpha", &spec).await.map(drop),
            "delete" => client.delete_function("alpha", true).await,
            "create" => client.create_account("bob", Role::Admin).await.map(drop),
            "invoke" => client.invoke("alpha", Request::post("x")).await.map(drop),
            "invoke with GET" => client.invoke("alpha", Request::get()).await.map(drop),
            "invoke idempotent" => client.invoke("alpha", Request::post("x").idempotent()).await.map(drop),
            _ => client.invoke("alpha", Request::post(Body::stream(chunks)).idempotent()).await.map(drop),
        };
        assert_eq!(breaking.lines().len(), 1, "{request}");
        assert_eq!(node.lines().len(), usize::from(repeated), "{request}");
        match result {
            Ok(()) => assert!(repeated, "{request}"),
            Err(error) => {
                assert!(!repeated && matches!(error, Error::Broken { .. }), "{request}: {error:?}");
                assert_eq!(error.invocation_state(), InvocationState::Unknown, "{request}");
            }
        }
    }
}

#[tokio::test]
async fn an_unread_stream_can_fail_over() {
    let closed = ClosedPort::new();
    let node = FakeNode::new(|_, _| Reply::raw(200, "ok"));
    let chunks = futures_util::stream::iter(["ab", "cd"].map(|part| Ok(part.into())));
    let answer = client(&[&closed.url, &node.url]).invoke("alpha", Request::post(Body::stream(chunks))).await;
    assert_eq!(answer.unwrap().body.bytes().await.unwrap(), "ok");
    assert_eq!(node.seen()[0].body, "abcd");
}

#[tokio::test]
async fn a_retried_deletion_accepts_404() {
    let _stopped = stop_clock();
    let gone = || FakeNode::new(|_, _| Reply::problem(404, "Not found", "no function `alpha`"));
    let breaking = FakeNode::breaking();
    let node = gone();
    client(&[&breaking.url, &node.url]).delete_function("alpha", false).await.unwrap();
    let error = client(&[&gone().url]).delete_function("alpha", false).await.unwrap_err();
    assert_eq!(error.status(), Some(404));
}

/// A client whose deadline is two hours away, so that it can obey a `Retry-After` of one.
fn patient_client(urls: &[&str], wait_and_retry: bool) -> Client {
    let options = Options { deadline: Duration::from_secs(7_200), wait_and_retry, ..Options::default() };
    Client::with_options(urls, None, options).expect("node URLs")
}

#[tokio::test]
async fn retry_after_is_obeyed() {
    let busy = |after| Reply::problem(503, "No quorum", "no leader").with("retry-after", after);
    let node = FakeNode::new(move |_, before| if before == 0 { busy("1") } else { functions() });
    let began = Instant::now();
    client(&[&node.url]).functions().await.unwrap();
    assert!(began.elapsed() >= Duration::from_secs(1), "{:?}", began.elapsed());
    assert_eq!(node.lines().len(), 2);

    // Another node is tried without waiting.
    let first = FakeNode::new(move |_, _| busy("3600"));
    let second = FakeNode::new(|_, _| functions());
    done(patient_client(&[&first.url, &second.url], true).functions()).await.unwrap();
}

#[tokio::test]
async fn busy_nodes_are_not_tried_past_the_deadline() {
    for (retry_after, wait_and_retry) in [("10000", true), ("3600", false), ("", true)] {
        let node = FakeNode::new(move |_, _| {
            Reply::problem(503, "No quorum", "no leader").with("retry-after", retry_after)
        });
        let error = done(patient_client(&[&node.url], wait_and_retry).functions()).await.unwrap_err();
        assert_eq!((error.status(), node.lines().len()), (Some(503), 1), "{retry_after}");
    }
}

#[tokio::test]
async fn a_change_goes_to_the_next_node_only_if_it_was_not_made() {
    let _stopped = stop_clock();
    for (status, code, is_repeated) in [
        (507, Some("disk_full"), true),
        (507, None, true),
        (503, Some("no_quorum"), true),
        (503, Some("outcome_unknown"), false),
        (503, Some("shutting_down"), false),
        (503, None, false),
    ] {
        let first = FakeNode::new(move |_, _| {
            code.into_iter()
                .fold(Reply::problem(status, "", ""), |reply, code| reply.with("muster-error-code", code))
        });
        let second = FakeNode::new(|_, _| Reply::json(201, &fake::account("bob")));
        let created = client(&[&first.url, &second.url]).create_account("bob", Role::User).await;
        assert_eq!(
            (created.is_ok(), second.lines().len()),
            (is_repeated, usize::from(is_repeated)),
            "{status} {code:?}"
        );
    }
}

#[tokio::test]
async fn an_upload_starts_again_after_a_full_disk() {
    let _stopped = stop_clock();
    let nodes = [(); 2].map(|()| FakeNode::new(|_, _| Reply::problem(507, "Disk nearly full", "")));
    let open = || futures_util::stream::iter(["ab", "cd"].map(|part| Ok(part.into())));
    let stored = client(&[&nodes[0].url, &nodes[1].url]).put_package_with("sha256:0", 4, open).await;
    assert_eq!(stored.unwrap_err().status(), Some(507));
    for node in nodes {
        assert_eq!(node.seen().iter().map(|seen| &seen.body).collect::<Vec<_>>(), ["abcd"]);
    }
}

#[tokio::test]
async fn full_disks_are_not_waited_for() {
    let full = FakeNode::new(|_, _| Reply::problem(507, "Disk nearly full", "").with("retry-after", "0"));
    let created = client(&[&full.url]).create_account("bob", Role::User).await;
    assert_eq!((created.unwrap_err().status(), full.lines().len()), (Some(507), 1));
}

/// Which invocations are retried after a 503.
#[tokio::test]
async fn invocations_are_retried_only_if_they_did_not_start() {
    for (state, idempotent, times) in
        [("not_started", false, 2), ("started", false, 1), ("unknown", false, 1), ("unknown", true, 2)]
    {
        let node = FakeNode::new(move |_, before| match before {
            0 => Reply::invocation_problem(503, "No capacity", "full", state).with("retry-after", "0"),
            _ => Reply::raw(200, "ok"),
        });
        let request = Request { idempotent, ..Request::post("x") };
        let result = client(&[&node.url]).invoke("alpha", request).await;
        assert_eq!(node.lines().len(), times, "{state} {idempotent}");
        assert_eq!(result.is_ok(), times == 2, "{state} {idempotent}");
    }
}

#[tokio::test]
async fn a_node_that_does_not_answer_is_given_up_after_a_timeout() {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent_url = format!("http://{}", silent.local_addr().unwrap());
    let node = FakeNode::new(|_, _| functions());
    let options = Options { attempt_timeout: DEADLINE, deadline: 10 * DEADLINE, ..Options::default() };
    let client = Client::with_options([&silent_url, &node.url], None, options.clone()).unwrap();
    let listing = tokio::spawn(async move { client.functions().await });
    let (unanswered, _) = done(silent.accept()).await.unwrap();
    done(unanswered.peek(&mut [0])).await.unwrap();
    tokio::time::pause();
    tokio::time::advance(options.attempt_timeout).await;
    tokio::time::resume();
    assert_eq!(done(listing).await.unwrap().unwrap().len(), 1);

    let options = Options { invoke_timeout: Some(Duration::from_millis(200)), ..options };
    let client = Client::with_options([&silent_url], None, options).unwrap();
    let error = client.invoke("alpha", Request::post("x")).await.unwrap_err();
    assert!(matches!(error, Error::Timeout { .. }), "{error:?}");
}

#[tokio::test]
async fn problem_documents_and_unexpected_responses() {
    type ErrorPredicate = fn(&Error) -> bool;
    let answers: [(Reply, ErrorPredicate); 4] = [
        (Reply::problem(409, "Conflict", "it has live instances"), |e| {
            e.problem().is_some_and(|p| p.detail == "it has live instances") && e.status() == Some(409)
        }),
        (
            Reply::raw(502, "<html>bad gateway"),
            |e| matches!(e, Error::Malformed { what, .. } if what.contains("<html>bad gateway")),
        ),
        (Reply::raw(200, "nonsense"), |e| matches!(e, Error::Malformed { source: Some(_), .. })),
        (Reply::raw(302, "").with("location", "http://127.0.0.1:1/"), |e| e.status() == Some(302)),
    ];
    for (reply, expected) in answers {
        let reply = std::sync::Mutex::new(Some(reply));
        let node = FakeNode::new(move |_, _| reply.lock().unwrap().take().unwrap());
        let error = client(&[&node.url]).functions().await.unwrap_err();
        assert!(expected(&error), "{error:?}");
    }
}

#[tokio::test]
async fn the_error_page_of_a_proxy_names_its_setting() {
    for (status, server, named, unnamed) in [
        (413, Some("nginx/1.22.1"), "raise `client_max_body_size` in nginx", "Caddy"),
        (413, Some("openresty"), "`client_max_body_size`", "Caddy"),
        (413, Some("Caddy"), "`request_body max_size`", "nginx"),
        (502, Some("Caddy"), "`reverse_proxy`", "nginx"),
        (504, Some("nginx"), "`proxy_read_timeout`", "HAProxy"),
        // HAProxy does not name itself.
        (503, None, "`server` in HAProxy", "<html>"),
        (504, None, "`timeout server` in HAProxy", "<html>"),
    ] {
        let proxy = FakeNode::new(move |_, _| match server {
            Some(server) => Reply::raw(status, "").with("server", server),
            None => Reply::raw(status, "<html>").with("content-type", "text/html"),
        });
        let client = client(&[&proxy.url]);
        let invoked = client.invoke("alpha", Request::post("x")).await.unwrap_err();
        assert_eq!(proxy.lines().len(), 1, "an invocation may have run, so it is not repeated");
        for error in [invoked, client.functions().await.unwrap_err()] {
            let text = error.to_string();
            assert!(
                error.status() == Some(status) && text.contains(named) && !text.contains(unnamed),
                "{text}"
            );
        }
    }
}

#[tokio::test]
async fn a_proxy_without_a_node_is_skipped_but_a_functions_own_502_is_returned() {
    let page = || Reply::raw(502, "").with("server", "nginx");
    let proxy = FakeNode::new(move |_, _| page());
    let node = FakeNode::new(move |seen, _| match seen.target.as_str() {
        "/v1/functions" => functions(),
        _ => page().with("muster-invocation-id", "inv-7"),
    });
    let client = client(&[&proxy.url, &node.url]);
    assert_eq!(client.functions().await.unwrap().len(), 1);
    assert_eq!(client.invoke("alpha", Request::get()).await.unwrap().status, 502);
}

#[tokio::test]
async fn logs_skip_heartbeats_and_report_a_line_that_a_proxy_has_cut_off() {
    let line = json!({"time": fake::THEN, "node": 1, "instance": "i-1", "stream": "stderr", "text": "a b"});
    for (end, is_whole) in [("  ", true), (" {", false)] {
        let text = format!("{}{line}\n{end}", " ".repeat(1 << 20));
        let proxy = FakeNode::new(move |_, _| Reply::raw(200, text.clone()).with("server", "nginx"));
        let mut logs = client(&[&proxy.url]).logs("alpha", &Default::default()).await.unwrap();
        assert_eq!(logs.next().await.unwrap().unwrap().text, "a b");
        assert_eq!(matches!(logs.next().await, Ok(None)), is_whole);
    }
}

#[tokio::test]
async fn a_functions_own_problem_document_is_not_an_error() {
    let node = FakeNode::new(|seen, _| match seen.target.as_str() {
        "/function/alpha/own?x=1" => Reply::problem(404, "Its own", "problem")
            .with("muster-invocation-id", "inv-7")
            .with("muster-node", "2")
            .with("muster-instance", "i-1")
            .with("muster-cold-start", "true"),
        _ => Reply::invocation_problem(429, "Queue full", "1000 are waiting", "not_started")
            .with("retry-after", "3")
            .with("muster-instance", ""),
    });
    let client = client(&[&node.url]);
    let answer = client.invoke("alpha", Request::get().path("/own?x=1")).await.unwrap();
    assert_eq!((answer.status.as_u16(), answer.cold_start), (404, true));
    assert_eq!(answer.invocation_id.as_deref(), Some("inv-7"));
    assert_eq!((answer.node.as_deref(), answer.instance.as_deref()), (Some("2"), Some("i-1")));
    let body = answer.body.bytes().await.unwrap();
    assert!(body.starts_with(b"{") && body.ends_with(b"}"), "{body:?}");

    let error = client.invoke("alpha", Request::post("x")).await.unwrap_err();
    assert_eq!((error.status(), error.invocation_state()), (Some(429), InvocationState::NotStarted));
    let Error::Problem { retry_after, .. } = error else { panic!("{error:?}") };
    assert_eq!(retry_after, Some(Duration::from_secs(3)));
}

#[tokio::test]
async fn keys_are_sent_but_never_printed() {
    let node = FakeNode::new(|_, _| functions());
    let key = Key::new("mk_1_hunter2").unwrap();
    let client = Client::new([&node.url], Some(key)).unwrap().with_consistency(Consistency::Local);
    client.functions().await.unwrap();
    let seen = &node.seen()[0];
    assert_eq!(seen.header("authorization"), Some("Bearer mk_1_hunter2"));
    assert_eq!(seen.target, "/v1/functions?consistency=local");
    assert!(!format!("{client:?}").contains("hunter2"), "{client:?}");
    drop(node);
    let error = client.functions().await.unwrap_err();
    assert!(!format!("{error:?} {error}").contains("hunter2"), "{error:?}");
}

#[tokio::test]
async fn readyz_tries_each_node_once() {
    let _stopped = stop_clock();
    // `/readyz` answers in plain text.
    let busy = || FakeNode::new(|_, _| Reply::raw(503, "no quorum").with("retry-after", "3600"));
    let first = busy();
    let second = busy();
    let error = done(patient_client(&[&first.url, &second.url], true).readyz()).await.unwrap_err();
    assert_eq!((error.status(), first.lines().len(), second.lines().len()), (Some(503), 1, 1));
    let ready = FakeNode::new(|_, _| Reply::raw(200, "ok"));
    client(&[&first.url, &ready.url]).readyz().await.unwrap();
}

#[tokio::test]
async fn wait_ready_explains_what_is_missing() {
    let node = FakeNode::new(|seen, before| {
        let mut function = fake::function("alpha", 2);
        function["spec"]["scaling"] = json!({"min": 1});
        let ready_version = if before < 3 { 1 } else { 2 };
        match seen.target.trim_end_matches("/start") {
            "/v1/functions/impossible" if seen.method == "POST" => {
                Reply::problem(409, "Conflict", "it needs the docker engine, which no node has")
            }
            "/v1/functions/broken" => {
                function["health"] = "crash_loop".into();
                function["last_failure"] = "exit status 1".into();
                Reply::json(200, &function)
            }
            "/v1/functions/alpha" | "/v1/functions/impossible" => Reply::json(200, &function),
            "/v1/instances?function=alpha" => Reply::json(
                200,
                &json!([{
                "id": "i-1", "function": "alpha", "version": ready_version, "node": 1, "generation": 1,
                "phase": "ready", "memory_mb": 1, "cause": "minimum", "launched_at": fake::THEN}]),
            ),
            _ => Reply::json(200, &json!([])),
        }
    });
    let client = client(&[&node.url]);
    // Instances of an older version do not count.
    client.wait_ready("alpha", DEADLINE).await.unwrap();
    assert!(node.lines().len() >= 4, "{:?}", node.lines());
    let error = client.wait_ready("broken", DEADLINE).await.unwrap_err();
    assert!(error.to_string().contains("exit status 1"), "{error}");
    let error = client.wait_ready("impossible", DEADLINE).await.unwrap_err();
    assert!(error.status() == Some(409) && error.to_string().contains("docker engine"), "{error}");
    for (name, minimum, message) in [
        ("blocked", 1, "0 of 1 instances of version 2 after 0 s: 1 node lacks memory"),
        ("pulling", 1, "1 still starting, or waiting for the image or package"),
        ("rolled", 0, "0 of 1 instances of version 2 after 0 s: 1 are still finishing requests"),
    ] {
        let node = FakeNode::new(move |seen, _| {
            let mut function = fake::function(name, 2);
            function["spec"]["scaling"] = json!({"min": minimum});
            if name == "blocked" {
                function["blocked"] = "1 node lacks memory".into();
            }
            let instance = |version: u64, phase: &str| {
                json!({"id": "i-1", "function": name, "version": version, "node": 1, "generation": 1,
                    "phase": phase, "memory_mb": 1, "cause": "minimum", "launched_at": fake::THEN})
            };
            let instances = match name {
                "pulling" => vec![instance(2, "starting")],
                "rolled" => vec![instance(1, "ready"), instance(1, "draining")],
                _ => Vec::new(),
            };
            let asked_for_instances = seen.target.starts_with("/v1/instances");
            Reply::json(200, &if asked_for_instances { json!(instances) } else { function })
        });
        let client = self::client(&[&node.url]);
        let error = client.wait_ready(name, Duration::ZERO).await.unwrap_err().to_string();
        assert!(error.contains(message), "{name}: {error}");
    }
}

#[tokio::test]
async fn wait_ready_says_whether_the_version_may_still_take_over() {
    for (health, retry_at, may_take_over) in [
        ("ok", None, true),
        ("crash_loop", Some("2026-01-01T00:00:00Z"), true),
        ("crash_loop", None, false),
        ("release_failed", None, false),
    ] {
        let node = FakeNode::new(move |seen, _| {
            let mut function = fake::function("alpha", 2);
            function["health"] = health.into();
            function["retry_at"] = retry_at.into();
            function["fallback_version"] = 1.into();
            Reply::json(200, &if seen.target.starts_with("/v1/instances") { json!([]) } else { function })
        });
        let error = client(&[&node.url]).wait_ready("alpha", Duration::ZERO).await.unwrap_err().to_string();
        assert!(error.contains("invocations go to version 1"), "{health}: {error}");
        assert_eq!(error.contains("takes over if it starts later"), may_take_over, "{health}: {error}");
    }
}

#[tokio::test]
async fn waiting_is_optional_and_an_unreachable_node_is_named() {
    for (wait_and_retry, requests) in [(true, 2), (false, 1)] {
        let node = FakeNode::new(|_, earlier| match earlier {
            0 => Reply::problem(503, "busy", "no quorum").with("retry-after", "0"),
            _ => functions(),
        });
        let client =
            Client::with_options([&node.url], None, Options { wait_and_retry, ..Options::default() })
                .unwrap();
        assert_eq!((client.functions().await.is_ok(), node.seen().len()), (wait_and_retry, requests));
    }
    assert!(Options::default().wait_and_retry);

    let closed = ClosedPort::new();
    let Err(Error::Unreachable { tried }) = client(&[&closed.url]).functions().await else {
        panic!("it connected")
    };
    let muster_client::UnreachableNode { url, why, .. } = &tried[0];
    assert!(*url == closed.url && why.contains("refused"), "{tried:?}");
}

#[tokio::test]
async fn events_are_sent_as_a_batch_and_retried_after_a_lost_response() {
    let _stopped = stop_clock();
    let breaking = FakeNode::breaking();
    let node = FakeNode::new(|_, _| Reply::json(202, &json!({"invocations": ["a1"]})));
    let events = [
        json!({"specversion": "1.0", "id": "1", "source": "/shop", "type": "order.paid", "data": {"total": 5}}),
    ];
    let deliveries = client(&[&breaking.url, &node.url]).send_events(&events).await.unwrap();
    assert_eq!(deliveries.invocations, ["a1"]);
    assert_eq!([breaking.lines(), node.lines()], [["POST /events"]; 2]);
    let request = &node.seen()[0];
    assert_eq!(request.header("content-type"), Some("application/cloudevents-batch+json"));
    assert_eq!(request.json(), json!(events));
}

#[tokio::test]
async fn rotating_the_webhook_secret_is_not_retried_after_a_lost_response() {
    let _stopped = stop_clock();
    let breaking = FakeNode::breaking();
    let node = FakeNode::new(|_, _| Reply::json(200, &json!({"secret": "whsec_a"})));
    client(&[&breaking.url, &node.url]).rotate_webhook_secret("bob").await.unwrap_err();
    assert_eq!(client(&[&node.url]).rotate_webhook_secret("bob").await.unwrap().secret, "whsec_a");
    assert_eq!(node.lines(), ["POST /v1/accounts/bob/webhook-secret"]);
}

#[tokio::test]
async fn a_full_edit_sends_the_settings_that_a_plain_spec_lacks() {
    let settings = json!({"revision": 4, "version": 2, "settings": {}, "provisioning": {}});
    let node = FakeNode::new(move |_, _| Reply::json(200, &settings));
    let edit = json!({"if_revision": 3, "spec": {"command": ["serve"], "release": "migrate"}});
    let edit = serde_json::from_value(edit).unwrap();
    assert_eq!(client(&[&node.url]).edit_function("alpha", &edit).await.unwrap().revision, 4);
    assert_eq!(node.lines(), ["PATCH /v1/functions/alpha/settings"]);
    assert_eq!(node.seen()[0].json()["spec"]["release"], "migrate");
}

#[tokio::test]
async fn probes_and_the_openapi_document_have_their_own_paths() {
    let node = FakeNode::new(|request, _| match request.target.as_str() {
        "/readyz/engine" => Reply::problem(503, "Service Unavailable", "the engine is starting"),
        _ => Reply::json(200, &json!({"openapi": "3.1.0"})),
    });
    let client = client(&[&node.url]);
    client.livez().await.unwrap();
    assert_eq!(client.engine_readyz().await.unwrap_err().status(), Some(503));
    assert_eq!(client.openapi().await.unwrap()["openapi"], "3.1.0");
    assert_eq!(node.lines(), ["GET /livez", "GET /readyz/engine", "GET /openapi.json"]);
}

#[tokio::test]
async fn an_unknown_code_becomes_the_general_one_of_its_status() {
    use muster_client::api::ErrorCode;
    for (status, sent, detail, code) in [
        (403, Some("no_grant"), "any wording", ErrorCode::NoGrant),
        (403, Some("of_a_later_release"), "`a` has no grant to invoke `b`", ErrorCode::Forbidden),
        (409, None, "it has live instances", ErrorCode::Conflict),
    ] {
        let node = FakeNode::new(move |_, _| {
            sent.into_iter()
                .fold(Reply::problem(status, "", detail), |reply, code| reply.with("muster-error-code", code))
        });
        let client = client(&[&node.url]);
        let failed = client.functions().await.unwrap_err();
        assert_eq!(failed.code(), Some(code), "{sent:?} {detail}");
    }
}
