//! Statements, budgets and limits on calls, through all nodes of a real cluster.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use muster_api::{
    Action, AtEnd, Budget, BudgetPeriod, FunctionSpec, InvocationState, Limits, Plan, Rate, SetUsageWebhook,
    UsageDurability,
};
use muster_chaos::load::Load;
use muster_chaos::receiver::Receiver;
use muster_chaos::{Access, Cluster, Settings, SharedCluster, functions};
use muster_client::Client;
use muster_testing::wait::{DEADLINE, stays, until};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A cluster after [`prepare`], and the key of Alice.
async fn cluster(functions: &[(&str, UsageDurability)]) -> (Cluster, String) {
    let cluster = Cluster::start(Settings::default().set("callbacks.allow_private", true)).await.unwrap();
    let key = prepare(&cluster, functions).await;
    (cluster, key)
}

/// Deploys functions on all nodes. Returns the key of Alice, who pays 0.01 for each call.
async fn prepare(cluster: &Access, functions: &[(&str, UsageDurability)]) -> String {
    let [alice, calls] = cluster.names(["alice", "calls"]);
    let admin = cluster.client();
    for (name, usage_durability) in functions {
        let mut spec = FunctionSpec {
            usage_durability: *usage_durability,
            concurrency: 16,
            ..functions::faulty("echo")
        };
        spec.scaling.min = 3;
        spec.scaling.max = 3;
        admin.put_function(name, &spec).await.unwrap();
        admin.wait_ready(name, DEADLINE).await.unwrap();
    }
    let key = cluster.key_for(alice).await.unwrap();
    admin.put_grant(alice, "*", &[Action::Invoke]).await.unwrap();
    let plan =
        r#"{"model": "per_invocation", "currency": "EUR", "prices": {"million_invocations": "10000"}}"#;
    let plan: Plan = serde_json::from_str(plan).unwrap();
    admin.put_plan(calls, &plan).await.unwrap();
    admin.assign_plan(alice, calls, None).await.unwrap();
    cluster.await_applied().await.unwrap();
    key
}

/// Calls the function through all nodes with several clients each, until `done`. Returns the number of calls that were
/// served and that were refused with 429.
async fn load(
    cluster: &Cluster,
    key: &str,
    function: &str,
    done: impl Fn(u64, Duration) -> bool,
) -> (u64, u64) {
    let began = Instant::now();
    let client = |at: u64| {
        let entry = cluster.entry(at % 3 + 1, key);
        let done = &done;
        async move {
            let mut served = 0;
            let mut refused = 0;
            while !done(refused, began.elapsed()) {
                match entry.invoke(function, "").await.unwrap().status {
                    200 => served += 1,
                    429 => refused += 1,
                    other => panic!("status {other}"),
                }
            }
            (served, refused)
        }
    };
    let counts = futures_util::future::join_all((0..12).map(client)).await;
    counts.into_iter().fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
}

#[test]
#[ignore = "left to .ci/full: checks rates or quotas in real time"]
async fn a_budget_stops_calls_through_all_nodes_and_is_on_the_statement() {
    let (cluster, key) = cluster(&[("echo", UsageDurability::Interval)]).await;
    let admin = cluster.client();
    let amount = "5.00".to_owned();
    let period = BudgetPeriod::Month;
    let budget = Some(Budget { amount, period, at_end: AtEnd::Stop });
    admin.set_limits("alice", &Limits { budget, ..Limits::default() }).await.unwrap();
    // Each client continues until it was refused often, so that none stops too early.
    let (served, refused) = load(&cluster, &key, "echo", |refused, _| refused >= 50).await;
    assert_eq!(served, 500);
    assert!(refused >= 600, "{refused}");
    let complete = || async {
        let statement = admin.statement("alice", &Default::default()).await?;
        let charged = served * 10;
        let total: Vec<&str> = statement.total.split('.').collect();
        let thousandths = format!("{}{:0<3}", total[0], total.get(1).unwrap_or(&"")).parse::<u64>()?;
        ensure!(thousandths == charged, "{served} calls cost {statement:?}");
        ensure!(statement.lines[0].quantity == served.to_string(), "{statement:?}");
        Ok(())
    };
    until("the statement has all calls", complete).await.unwrap();
    // Other accounts are not limited.
    assert_eq!(cluster.invoke(1, cluster.root_key(), "echo", "").await.unwrap().status, 200);
}

#[test]
async fn broken_uploads_do_not_use_up_a_budget() {
    let cluster = SharedCluster::join().await.unwrap();
    let [function, alice] = cluster.names(["echo", "alice"]);
    let key = prepare(&cluster, &[(function, UsageDurability::Interval)]).await;
    let budget = Budget { amount: "0.05".to_owned(), period: BudgetPeriod::Month, at_end: AtEnd::Stop };
    let limits = Limits { budget: Some(budget), ..Limits::default() };
    cluster.client().set_limits(alice, &limits).await.unwrap();
    let request = format!(
        "POST /function/{function} HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {key}\r\ncontent-length: 9\r\n\
         expect: 100-continue\r\n\r\n"
    );
    for upload in 1..=10 {
        let mut stream = TcpStream::connect(cluster.address(1)).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        // The node asks for the body after the call is granted.
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 100", "upload {upload}");
        stream.shutdown().await.unwrap();
        let _reset = stream.read_to_end(&mut Vec::new()).await;
    }
    assert_eq!(cluster.invoke(1, &key, function, "").await.unwrap().status, 200);
}

/// Calls `echo` in rounds of five seconds, until a round gets nine tenths of the rate. A stalled machine gets less, so it takes
/// more rounds. All rounds together never get more than the rate and half a second's worth.
async fn assert_rate(cluster: &Cluster, key: &str, per_second: u64) {
    let began = Instant::now();
    let mut rounds = Vec::new();
    while rounds.last().is_none_or(|served| served * 10 < per_second * 5 * 9) {
        assert!(
            began.elapsed() < DEADLINE,
            "only {rounds:?} calls in 5 s, but {per_second} per second are allowed"
        );
        rounds.push(load(cluster, key, "echo", |_, passed| passed >= Duration::from_secs(5)).await.0);
        let allowed = u128::from(per_second) * (began.elapsed().as_millis() + 500) / 1000;
        assert!(
            u128::from(rounds.iter().sum::<u64>()) <= allowed,
            "{rounds:?} calls, but {allowed} are allowed"
        );
    }
}

#[test]
#[ignore = "left to .ci/full: checks rates or quotas in real time"]
async fn rates_are_shared_by_all_nodes() {
    let (cluster, key) = cluster(&[("echo", UsageDurability::Interval)]).await;
    let admin = cluster.client();
    let limits = Limits { requests_per_second: Some(60), ..Limits::default() };
    admin.set_limits("alice", &limits).await.unwrap();
    assert_rate(&cluster, &key, 60).await;

    let limits = Limits { in_flight: Some(4), ..Limits::default() };
    admin.set_limits("alice", &limits).await.unwrap();
    let (served, refused) =
        load(&cluster, &key, "echo?work_ms=200", |_, passed| passed >= Duration::from_secs(2)).await;
    // Each takes at least 200 ms. Those that run at the end are served too.
    assert!((4..=44).contains(&served) && refused > 0, "{served} calls of 200 ms in 2 s, 4 at a time");

    // The limit of the function holds for all accounts together.
    admin.set_limits("alice", &Limits::default()).await.unwrap();
    let mut spec = admin.function("echo").await.unwrap().spec;
    spec.rate = Rate { requests_per_second: Some(40), in_flight: None };
    admin.put_function("echo", &spec).await.unwrap();
    admin.wait_ready("echo", DEADLINE).await.unwrap();
    cluster.await_applied().await.unwrap();
    assert_rate(&cluster, &key, 40).await;
}

/// The calls of each function that Alice is charged for.
async fn charged(admin: &Client) -> Result<BTreeMap<String, u64>> {
    let lines = admin.statement("alice", &Default::default()).await?.lines;
    let calls = lines.into_iter().filter(|line| line.item == "invocations");
    calls.map(|line| Ok((line.function.unwrap_or_default(), line.quantity.parse()?))).collect()
}

/// Alice's calls by function, from all events. The same id must always have the same content.
fn exported(receiver: &Receiver) -> BTreeMap<String, u64> {
    let mut events: BTreeMap<String, Value> = BTreeMap::new();
    for request in receiver.received() {
        assert!(request.header("webhook-signature").starts_with("v1,"), "{request:?}");
        for event in serde_json::from_str::<Vec<Value>>(&request.body).unwrap() {
            let first = events.entry(event["id"].to_string()).or_insert_with(|| event.clone());
            assert_eq!(*first, event);
        }
    }
    let mut calls = BTreeMap::new();
    for usage in events.values().filter(|event| event["subject"] == "alice").map(|event| &event["data"]) {
        *calls.entry(usage["function"].as_str().unwrap().to_owned()).or_default() +=
            usage["invocations"].as_u64().unwrap();
    }
    calls.retain(|_, calls| *calls > 0);
    calls
}

/// Calls the functions through all nodes, and returns each function with the result: `Some(true)` for an answer, `None` if
/// it is not known whether the function ran.
fn calls(cluster: &Cluster, key: &str, functions: &'static [&str]) -> Load<(&'static str, Option<bool>)> {
    let entries: Vec<_> = cluster.numbers().into_iter().map(|n| cluster.entry(n, key)).collect();
    Load::start(6, Duration::from_millis(2), move |worker, _| {
        let entry = entries[worker % entries.len()].clone();
        let function = functions[worker / entries.len() % functions.len()];
        async move {
            let known = match entry.invoke(function, "").await {
                Ok(answer) if answer.status == 200 => Some(true),
                Ok(answer) if answer.state() == Some(InvocationState::NotStarted) => Some(false),
                _ => None,
            };
            (function, known)
        }
    })
}

#[test]
#[ignore = "left to .ci/full: restarts nodes under load"]
async fn answered_calls_are_charged_and_exported_once_though_nodes_are_killed() {
    const FUNCTIONS: &[&str] = &["acknowledged", "replicated"];
    let modes =
        [("acknowledged", UsageDurability::Acknowledged), ("replicated", UsageDurability::Replicated)];
    let (cluster, key) = cluster(&modes).await;
    let admin = cluster.client();
    let receiver = Receiver::start().await.unwrap();
    let to =
        SetUsageWebhook { url: receiver.url.clone(), interval_ms: 1_000, header_secrets: Default::default() };
    admin.set_usage_webhook(&to).await.unwrap();
    let load = calls(&cluster, &key, FUNCTIONS);
    for (turn, node) in (1..).zip(cluster.numbers()) {
        let many = || async {
            let charged = charged(&admin).await?;
            ensure!(charged.len() == 2 && charged.values().all(|calls| *calls > turn * 50), "{charged:?}");
            Ok(())
        };
        until("both functions are called", many).await.unwrap();
        cluster.kill(node).unwrap();
        cluster.restart(node).await.unwrap();
    }
    let results = load.stop().await;
    let count = |function: &str, known: Option<bool>| {
        results.iter().filter(|result| result.value == (function, known)).count() as u64
    };
    let once = || async {
        let charged = charged(&admin).await?;
        for function in FUNCTIONS {
            let answered = count(function, Some(true));
            let unknown = count(function, None);
            let calls = charged[*function];
            ensure!(
                (answered..=answered + unknown).contains(&calls),
                "{calls} calls of {function} are charged, {answered} were answered, and {unknown} broke off"
            );
        }
        Ok(charged)
    };
    until("all answered calls are on the statement", once).await.unwrap();
    stays("no call is charged twice", Duration::from_millis(500), || async { once().await.map(drop) })
        .await
        .unwrap();
    let all_sent = || async {
        let charged = charged(&admin).await?;
        let exported = exported(&receiver);
        ensure!(charged == exported, "charged: {charged:?}, exported: {exported:?}");
        Ok(())
    };
    until("the events have the same calls", all_sent).await.unwrap();
    let received = receiver.received();
    assert_eq!(
        (received[0].header("webhook-id"), &received[0].body),
        (received[1].header("webhook-id"), &received[1].body),
        "a refused request is repeated"
    );
}

#[test]
#[ignore = "left to .ci/full: checks rates or quotas in real time"]
async fn a_budget_is_enforced_even_if_the_leader_is_killed() {
    let (cluster, key) = cluster(&[("echo", UsageDurability::Replicated)]).await;
    let admin = cluster.client();
    let budget = Budget { amount: "10".to_owned(), period: BudgetPeriod::Month, at_end: AtEnd::Stop };
    admin.set_limits("alice", &Limits { budget: Some(budget), ..Limits::default() }).await.unwrap();
    let load = calls(&cluster, &key, &["echo"]);
    let spent = |least: u64| {
        let admin = &admin;
        move || async move {
            let calls = charged(admin).await?.get("echo").copied().unwrap_or_default();
            ensure!((least..=1_010).contains(&calls), "{calls} calls for a budget of 1000");
            Ok(())
        }
    };
    until("a part of the budget is used", spent(200)).await.unwrap();
    let leader = cluster.leader().await.unwrap();
    cluster.kill(leader).unwrap();
    cluster.restart(leader).await.unwrap();
    until("the budget is used up", spent(990)).await.unwrap();
    stays("no further call is admitted", Duration::from_secs(1), spent(990)).await.unwrap();
    let refused = load.stop().await.iter().filter(|result| result.value.1 == Some(false)).count();
    assert!(refused > 0, "calls are refused in the end");
}
