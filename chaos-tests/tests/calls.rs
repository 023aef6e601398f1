//! Invocations in the background: none that was accepted is lost, whatever happens to the nodes. Also schedules, callbacks,
//! idempotency keys and events.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::ensure;
use futures_util::future::select_all;
use http::{HeaderName, HeaderValue};
use muster_api::{
    Action, CallState, EventFilter, FunctionSpec, Retry, Schedule, UsageDurability, Webhook, WebhookScheme,
};
use muster_chaos::cluster::send;
use muster_chaos::load::Load;
use muster_chaos::receiver::Receiver;
use muster_chaos::{Cluster, Settings, SharedCluster, functions};
use muster_client::{Client, Request, UsageQuery};
use muster_testing::wait::{DEADLINE, until};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

fn echo() -> FunctionSpec {
    let mut spec = functions::faulty("echo");
    spec.retry = Retry { attempts: 3, min_wait_ms: 50, max_wait_ms: 200 };
    spec
}

fn name(name: &'static str) -> HeaderName {
    HeaderName::from_static(name)
}

/// Waits until an invocation has ended, and checks how.
async fn ends(client: &Client, id: &str, state: CallState) -> muster_api::InvocationStatus {
    let ended = || async {
        let found = client.invocation(id).await?;
        ensure!(found.state == state, "{found:?}");
        Ok(found)
    };
    until("the invocation has ended", ended).await.unwrap()
}

/// What the function saw of the request.
async fn seen(client: &Client, id: &str) -> Value {
    let answer = client.invocation_result(id).await.unwrap();
    serde_json::from_slice(&answer.body.bytes().await.unwrap()).unwrap()
}

#[test]
async fn a_call_is_repeated_until_it_is_dead_and_can_be_sent_again_or_cancelled() {
    let cluster = SharedCluster::join().await.unwrap();
    let function = cluster.name("echo");
    let client = cluster.client();
    client.put_function(function, &echo()).await.unwrap();

    let request =
        Request::post("hello").path("/items?x=1").header(name("x-mine"), HeaderValue::from_static("1"));
    let id = client.invoke_async(function, request).await.unwrap();
    let done = ends(&client, &id, CallState::Succeeded).await;
    assert_eq!((done.attempts, done.status), (1, Some(200)));
    let request = seen(&client, &id).await;
    assert_eq!(
        (&request["path"], &request["query"], &request["body"]),
        (&json!("/items"), &json!("x=1"), &json!("hello"))
    );
    assert_eq!(
        (&request["headers"]["x-mine"], &request["headers"]["x-call-id"]),
        (&json!(["1"]), &json!([id]))
    );
    assert_eq!(request["headers"]["muster-invocation-id"], json!([id]));

    let id = client.invoke_async(function, Request::get().path("?status=500")).await.unwrap();
    assert_eq!(ends(&client, &id, CallState::Dead).await.attempts, 3);
    let dead = client.invocations(Some(function), None, Some(CallState::Dead), None).await.unwrap();
    assert_eq!(dead.iter().map(|call| &call.id).collect::<Vec<_>>(), [&id]);
    client.redrive(&id).await.unwrap();
    let again = || async {
        let call = client.invocation(&id).await?;
        ensure!(call.state == CallState::Dead && call.attempts == 6, "{call:?}");
        Ok(())
    };
    until("all attempts were made again", again).await.unwrap();

    let id = client.invoke_async(function, Request::get().path("?status=404")).await.unwrap();
    assert_eq!(ends(&client, &id, CallState::Dead).await.attempts, 1, "a repetition would not help");

    let id = client.invoke_async(function, Request::get().path("?work_ms=600000")).await.unwrap();
    ends(&client, &id, CallState::Running).await;
    client.cancel(&id).await.unwrap();
    ends(&client, &id, CallState::Cancelled).await;

    // Another account sees nothing of these, and has no right to invoke.
    let alice = cluster.client_for(cluster.name("alice")).await.unwrap();
    assert_eq!(alice.invocations(None, None, None, None).await.unwrap(), []);
    assert_eq!(alice.invocation(&id).await.unwrap_err().status(), Some(404));
    assert_eq!(alice.invoke_async(function, Request::get()).await.unwrap_err().status(), Some(403));
}

#[test]
#[ignore = "left to .ci/full: restarts nodes under load"]
async fn no_accepted_call_is_lost_when_nodes_are_killed() {
    let cluster = Cluster::start(Settings::default()).await.unwrap();
    let mut spec = echo();
    spec.scaling.max = 3;
    spec.concurrency = 8;
    // Attempts on killed nodes count too.
    spec.retry.attempts = 20;
    cluster.client().put_function("echo", &spec).await.unwrap();
    cluster.await_applied().await.unwrap();
    // Small requests are in the log, large ones in files on the disks of a majority.
    let large = "x".repeat(100_000);
    let clients: Vec<Client> = cluster.numbers().into_iter().map(|n| cluster.client_at(n)).collect();
    let calls = Load::start(6, Duration::from_millis(10), move |worker, turn| {
        let client = clients[worker % clients.len()].clone();
        let body = if turn % 4 == 0 { large.clone() } else { "small".to_owned() };
        async move {
            let bytes = body.len();
            client
                .invoke_async("echo", Request::post(body).path("?work_ms=100"))
                .await
                .map(|id| (id, bytes))
                .ok()
        }
    });
    let runs_somewhere = || async {
        let running = cluster.client().invocations(None, None, Some(CallState::Running), None).await?;
        ensure!(!running.is_empty(), "nothing runs");
        Ok(())
    };
    // The leader is killed, and with it a node that accepts and runs calls.
    for least in [20, 40, 60] {
        let succeeded = || async {
            let ended = cluster.client().invocations(None, None, Some(CallState::Succeeded), None).await?;
            ensure!(ended.len() >= least, "{} calls have succeeded", ended.len());
            Ok(())
        };
        until("calls have succeeded", succeeded).await.unwrap();
        until("calls are running", runs_somewhere).await.unwrap();
        let leader = cluster.leader().await.unwrap();
        cluster.kill(leader).unwrap();
        cluster.restart(leader).await.unwrap();
    }
    let accepted: Vec<(String, usize)> =
        calls.stop().await.into_iter().filter_map(|call| call.value).collect();
    assert!(accepted.len() > 50, "{} calls", accepted.len());
    cluster.converged().await.unwrap();
    let client = cluster.client();
    for (id, bytes) in &accepted {
        let call = ends(&client, id, CallState::Succeeded).await;
        assert!(call.attempts >= 1);
        assert_eq!(seen(&client, id).await["body_bytes"], json!(bytes));
    }
    let ids: BTreeSet<&String> = accepted.iter().map(|(id, _)| id).collect();
    assert_eq!(ids.len(), accepted.len(), "two calls have the same id");
}

#[test]
#[ignore = "left to .ci/full: depends on real leases and failure detection"]
async fn a_lost_call_reaches_on_failure_and_a_restarted_node_loses_none() {
    let cluster = Cluster::start(Settings::default()).await.unwrap();
    let client = cluster.client();
    let mut spec = echo();
    spec.retry.attempts = 1;
    spec.on_failure = Some("repair".into());
    client.put_function("repair", &echo()).await.unwrap();
    client.put_function("echo", &spec).await.unwrap();
    cluster.await_applied().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let follower = cluster.others(leader)[0];
    let request = Request::post("order 7").path("?work_ms=60000");
    let lost = cluster.client_at(follower).invoke_async("echo", request).await.unwrap();
    // The node that accepts a call runs it if nothing waits.
    ends(&client, &lost, CallState::Running).await;
    cluster.kill(follower).unwrap();
    let client = cluster.client_at(leader);
    let dead = ends(&client, &lost, CallState::Dead).await;
    ends(&client, &dead.deliveries[0], CallState::Succeeded).await;
    assert_eq!(seen(&client, &dead.deliveries[0]).await["body"], json!("order 7"));

    cluster.restart(follower).await.unwrap();
    let restarted = cluster.client_at(follower);
    for _ in 0..20 {
        let id = restarted.invoke_async("echo", Request::get()).await.unwrap();
        ends(&restarted, &id, CallState::Succeeded).await;
    }
}

#[test]
#[ignore = "left to .ci/full: restarts nodes under load"]
async fn a_schedule_runs_once_for_each_due_time_through_changes_of_the_leader() {
    let cluster = Cluster::start(Settings::default()).await.unwrap();
    let mut spec = echo();
    spec.concurrency = 10;
    spec.retry.attempts = 20;
    let schedule = json!({"name": "tick", "cron": "* * * * * *", "body": {"a": 1}, "overlap": "allow"});
    spec.schedules = vec![serde_json::from_value::<Schedule>(schedule).unwrap()];
    cluster.client().put_function("echo", &spec).await.unwrap();
    let count = |least: usize| {
        let client = cluster.client();
        move || {
            let client = client.clone();
            async move {
                let runs = client.invocations(Some("echo"), None, Some(CallState::Succeeded), None).await?;
                ensure!(runs.len() >= least, "{} runs", runs.len());
                Ok(())
            }
        }
    };
    for least in [3, 8] {
        until("the schedule has run", count(least)).await.unwrap();
        let leader = cluster.leader().await.unwrap();
        cluster.kill(leader).unwrap();
        cluster.restart(leader).await.unwrap();
    }
    until("the schedule has run again", count(14)).await.unwrap();
    let client = cluster.client();
    client.pause_schedule("echo", "tick", true).await.unwrap();
    let status = client.schedules("echo").await.unwrap().remove(0);
    assert!(status.paused && status.next.is_empty() && status.runs.len() == 10, "{status:?}");
    let mut due = BTreeMap::new();
    for run in client.invocations(Some("echo"), None, None, None).await.unwrap() {
        ends(&client, &run.id, CallState::Succeeded).await;
        let request = seen(&client, &run.id).await;
        assert_eq!(request["body"], json!(r#"{"a":1}"#));
        let time = request["headers"]["ce-time"][0].as_str().unwrap().parse::<jiff::Timestamp>().unwrap();
        *due.entry(time.as_second()).or_insert(0) += 1;
    }
    let first = *due.first_key_value().unwrap().0;
    let last = *due.last_key_value().unwrap().0;
    let expected: BTreeMap<i64, i32> = (first..=last).map(|second| (second, 1)).collect();
    assert_eq!(due, expected);

    let run = client.run_schedule("echo", "tick").await.unwrap();
    ends(&client, &run.id, CallState::Succeeded).await;
    client.pause_schedule("echo", "tick", false).await.unwrap();
    assert_eq!(client.schedules("echo").await.unwrap()[0].next.len(), 5);
}

#[test]
async fn answers_are_delivered_to_urls_and_functions() {
    let settings = Settings::default().patient().set("callbacks.allow_private", true);
    let cluster = Cluster::start(settings).await.unwrap();
    let client = cluster.client();
    let mut spec = echo();
    spec.on_success = Some("next".into());
    client.put_function("next", &echo()).await.unwrap();
    client.put_function("first", &spec).await.unwrap();
    let receiver = Receiver::start().await.unwrap();
    let request =
        Request::post("hello").header(name("x-callback-url"), HeaderValue::try_from(&receiver.url).unwrap());
    let id = client.invoke_async("first", request).await.unwrap();
    let done = ends(&client, &id, CallState::Succeeded).await;
    assert_eq!(done.deliveries.len(), 2);
    for delivery in &done.deliveries {
        ends(&client, delivery, CallState::Succeeded).await;
    }
    let received = receiver.received();
    assert_eq!(received.len(), 2, "the receiver refused the first attempt");
    for request in &received {
        assert!(
            request.head.starts_with("post /callback http/1.1") && request.body.contains(r#""body":"hello""#),
            "{request:?}"
        );
        assert_eq!((request.header("x-call-id"), request.header("x-function-status")), (&*id, "200"));
        assert!(request.header("webhook-signature").starts_with("v1,"));
    }
    assert_eq!(received[0].header("webhook-id"), received[1].header("webhook-id"));
    assert!(client.webhook_secret("root").await.unwrap().secret.starts_with("whsec_"));
    let chained = client.invocations(Some("next"), None, None, None).await.unwrap();
    let body = seen(&client, &chained[0].id).await["body"].as_str().unwrap().to_owned();
    assert!(chained.len() == 1 && body.contains(r#""body":"hello""#), "{body}");

    spec.on_failure = Some("next".into());
    client.put_function("first", &spec).await.unwrap();
    let request = Request::post("order 7").path("?status=400");
    let id = client.invoke_async("first", request).await.unwrap();
    let dead = ends(&client, &id, CallState::Dead).await;
    ends(&client, &dead.deliveries[0], CallState::Succeeded).await;
    let repair = seen(&client, &dead.deliveries[0]).await;
    assert_eq!(
        (&repair["body"], &repair["headers"]["x-function-status"]),
        (&json!("order 7"), &json!(["400"]))
    );
    assert_eq!(client.invocation_request(&id).await.unwrap().body.bytes().await.unwrap(), "order 7");
}

#[test]
#[ignore = "left to .ci/full: depends on short timeouts"]
async fn a_repeated_idempotency_key_gets_the_first_answer_on_every_node_and_is_charged_once() {
    let cluster = Cluster::start(Settings::default()).await.unwrap();
    // Otherwise the usage of the last moment is lost with a killed node.
    let spec = FunctionSpec { usage_durability: UsageDurability::Replicated, ..echo() };
    cluster.client().put_function("echo", &spec).await.unwrap();
    cluster.await_applied().await.unwrap();
    let request = |status: u16| {
        let key = HeaderValue::from(status);
        Request::post("pay").path(format!("?status={status}")).header(name("idempotency-key"), key)
    };
    for status in [200, 500] {
        let mut answers = BTreeSet::new();
        let callers = cluster.numbers().into_iter().map(|n| {
            let client = cluster.client_at(n);
            async move { client.invoke("echo", request(status)).await.unwrap() }
        });
        let mut together = futures_util::future::join_all(callers).await;
        let leader = cluster.leader().await.unwrap();
        cluster.kill(leader).unwrap();
        let client = cluster.client_of(&cluster.others(leader), cluster.root_key());
        together.push(client.invoke("echo", request(status)).await.unwrap());
        for answer in together {
            assert_eq!(answer.status, status);
            answers.insert((answer.invocation_id.clone(), answer.body.bytes().await.unwrap()));
        }
        assert_eq!(answers.len(), 1, "{answers:?}");
        cluster.restart(leader).await.unwrap();
    }
    let client = cluster.client();
    let charged = || async {
        let usage = client.usage(&UsageQuery::default()).await?;
        let invocations: u64 = usage.iter().map(|usage| usage.invocations).sum();
        ensure!(invocations == 2, "{usage:?}");
        Ok(())
    };
    until("the usage is recorded", charged).await.unwrap();

    let key = |body| Request::post(body).header(name("idempotency-key"), HeaderValue::from_static("a"));
    let first = client.invoke_async("echo", key("a")).await.unwrap();
    assert_eq!(client.invoke_async("echo", key("a")).await.unwrap(), first);
    for other in [key("b"), key("a").path("/b")] {
        assert_eq!(client.invoke_async("echo", other).await.unwrap_err().status(), Some(422));
    }
}

#[test]
async fn events_go_to_the_functions_that_select_them() {
    let cluster = SharedCluster::join().await.unwrap();
    let [orders, others] = cluster.names(["orders", "others"]);
    let client = cluster.client();
    for (function, kind) in [(orders, cluster.name("order.*")), (others, cluster.name("invoice"))] {
        let mut spec = echo();
        spec.events = vec![EventFilter { kind: Some(kind.into()), ..EventFilter::default() }];
        client.put_function(function, &spec).await.unwrap();
    }
    let created = cluster.name("order.created");
    cluster.await_applied().await.unwrap();
    let event =
        json!({"specversion": "1.0", "id": "7", "source": "/shop", "type": created, "data": {"a": 1}});
    let mut invocations = BTreeSet::new();
    for n in [1, 2] {
        let request = cluster.request(n, http::Method::POST, "/events", Some(cluster.root_key()));
        let request = request.header("content-type", "application/cloudevents+json").body(event.to_string());
        let answer = send(request).await.unwrap();
        assert_eq!(answer.status, 202, "{answer:?}");
        invocations.insert(answer.json().unwrap().to_string());
    }
    assert_eq!(invocations.len(), 1, "the event was sent twice: {invocations:?}");
    assert_eq!(client.invocations(Some(others), None, None, None).await.unwrap(), []);
    let found = client.invocations(Some(orders), None, None, None).await.unwrap();
    assert_eq!(found.iter().map(|call| call.function.as_str()).collect::<Vec<_>>(), [orders]);
    ends(&client, &found[0].id, CallState::Succeeded).await;
    let request = seen(&client, &found[0].id).await;
    assert_eq!((&request["body"], &request["headers"]["ce-type"]), (&json!(r#"{"a":1}"#), &json!([created])));
}

#[test]
async fn webhook_signatures_are_verified_and_calls_with_one_ordering_key_run_in_order() {
    // From GitHub's documentation.
    const SECRET: &str = "It's a Secret to Everybody";
    const BODY: &str = "Hello, World!";
    const SIGNATURE: &str = "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";
    let cluster = SharedCluster::join().await.unwrap();
    let [function, secret] = cluster.names(["echo", "hook"]);
    let client = cluster.client();
    client.set_secret(secret, SECRET).await.unwrap();
    let mut spec = echo();
    spec.concurrency = 10;
    spec.webhook = Some(Webhook::new(WebhookScheme::GitHub, secret));
    spec.cors.origins = vec!["https://shop.example".into()];
    client.put_function(function, &spec).await.unwrap();
    cluster.await_applied().await.unwrap();
    let sync_path = &*format!("/function/{function}");
    let async_path = &*format!("/async-function/{function}");
    let signed = |path, body| {
        let request = cluster.request(2, http::Method::POST, path, None);
        send(request.header("x-hub-signature-256", SIGNATURE).body(body))
    };
    for (path, body, status) in [
        (sync_path, BODY, 200),
        (sync_path, "Hello, world!", 401),
        (async_path, "Hello, world!", 401),
        (async_path, BODY, 202),
    ] {
        let answer = signed(path, body).await.unwrap();
        assert_eq!(answer.status, status, "{path} {body}: {answer:?}");
    }
    let accepted = client.invocations(Some(function), None, None, None).await.unwrap();
    assert_eq!(accepted.len(), 1, "{accepted:?}");
    ends(&client, &accepted[0].id, CallState::Succeeded).await;
    let hook = seen(&client, &accepted[0].id).await;
    assert_eq!((&hook["body"], hook["headers"].get("muster-account")), (&json!(BODY), None));

    let mut unsigned = TcpStream::connect(cluster.address(2)).await.unwrap();
    let head = format!("POST {async_path} HTTP/1.1\r\nhost: a\r\ncontent-length: 1000\r\n\r\n");
    unsigned.write_all(head.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    timeout(DEADLINE, unsigned.read_exact(&mut status))
        .await
        .expect("it is refused before its body")
        .unwrap();
    assert_eq!(&status, b"HTTP/1.1 401");
    client.set_secret(secret, "another").await.unwrap();
    let refused = || async {
        let answer = signed(async_path, BODY).await?;
        ensure!(answer.status == 401, "{answer:?}");
        Ok(())
    };
    until("the replaced secret is not accepted", refused).await.unwrap();

    let from_page = cluster.request(1, http::Method::POST, sync_path, Some(cluster.root_key()));
    let from_page = from_page.header("origin", "https://shop.example").header("idempotency-key", "1");
    let answer = from_page.send().await.unwrap();
    assert_eq!(answer.headers()["access-control-allow-origin"], "https://shop.example");

    let call = async |status: u16, key: &'static str| {
        let key = HeaderValue::from_static(key);
        let request = Request::get().path(format!("?status={status}")).header(name("ordering-key"), key);
        client.invoke_async(function, request).await.unwrap()
    };
    let first = call(500, "a").await;
    let second = call(200, "a").await;
    let other = call(200, "b").await;
    ends(&client, &other, CallState::Succeeded).await;
    ends(&client, &second, CallState::Succeeded).await;
    let first = client.invocation(&first).await.unwrap();
    assert_eq!((first.state, first.attempts), (CallState::Dead, 3), "the second call did not wait");
}

#[test]
async fn connections_of_background_calls_count_for_their_account() {
    let cluster =
        Cluster::start(Settings::default().patient().set("http.connections_per_account", 2)).await.unwrap();
    cluster.client().put_function("echo", &echo()).await.unwrap();
    let key = cluster.key_for("alice").await.unwrap();
    cluster.client().put_grant("alice", "*", &[Action::Invoke]).await.unwrap();
    cluster.await_applied().await.unwrap();
    let head = format!(
        "POST /async-function/echo HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {key}\r\ncontent-length: 9\r\n\r\n"
    );
    // The bodies of these never arrive. A new connection takes the place of an old one that waits for its client.
    let mut slow = Vec::new();
    for _ in 0..3 {
        let mut stream = TcpStream::connect(cluster.address(1)).await.unwrap();
        stream.write_all(head.as_bytes()).await.unwrap();
        slow.push(stream);
    }
    let ends = slow.iter_mut().map(|stream| Box::pin(async move { stream.read_u8().await.map(drop) }));
    let ended = timeout(DEADLINE, select_all(ends)).await;
    assert!(ended.is_ok(), "the account has three connections");
}
