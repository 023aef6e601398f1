//! Budgets and credit under seeded requests of mixed costs, through all nodes, while the leader fails. Spending exceeds a limit by
//! less than one request, and nothing is called used up before it is. `MUSTER_SCENARIO_SEED` draws other requests.

use std::ops::Range;

use http::Method;

use muster_chaos::chaos::rng::Rng;
use muster_simulation::scenario::{Cluster, Invocation, Pending, Response, job, request, scenario, statuses};
use serde_json::json;

/// A token costs 1, so amounts are counts of tokens.
const TOKENS: [u64; 5] = [1, 1, 10, 100, 400];
const TOKENS_MAX: u64 = 400;
const REQUESTS: u64 = 90;

struct Sent {
    node: u64,
    at_ms: u64,
    tokens: u64,
    work_ms: u64,
    response: Option<Response>,
}

fn prepare(cluster: &mut Cluster) {
    let scaling = json!({ "min": 3, "max": 3 });
    cluster.deploy("f", json!({ "concurrency": 200, "scaling": scaling, "units": ["completion_tokens"] }));
    let functions = json!({ "f": { "million_units": { "completion_tokens": "1000000" } } });
    cluster.put(
        "/v1/plans/token",
        json!({ "model": "per_invocation", "currency": "EUR", "functions": functions }),
    );
}

/// Creates an account that may spend `limit`, and returns its key.
fn customer(cluster: &mut Cluster, name: &str, limit: u64, is_prepaid: bool) -> String {
    let key = cluster.account(name);
    cluster.put(&format!("/v1/accounts/{name}/plan"), json!({ "plan": "token" }));
    let amount = limit.to_string();
    if is_prepaid {
        cluster.admin(
            Method::POST,
            &format!("/v1/accounts/{name}/credit"),
            json!({ "amount": amount, "reference": "1" }),
        );
    } else {
        let budget = json!({ "amount": amount, "period": "month", "at_end": "stop" });
        cluster.put(&format!("/v1/accounts/{name}/limits"), json!({ "budget": budget }));
    }
    cluster.pass(200);
    key
}

fn generate(key: &str, tokens: u64, max_tokens: Option<u64>, work_ms: u64) -> Invocation {
    let body = json!({ "max_tokens": max_tokens }).to_string();
    request(&format!("f?work_ms={work_ms}&tokens={tokens}")).key(key).body(body)
}

fn spent(cluster: &mut Cluster, name: &str) -> u64 {
    let statement = cluster.get(&format!("/v1/statements/{name}"));
    statement["total"].as_str().and_then(|total| total.parse().ok()).expect("a whole amount")
}

fn is_used_up(response: &Response) -> bool {
    response.headers.get("muster-error-code").is_some_and(|code| code == "budget_exhausted")
}

fn check_round(cluster: &mut Cluster, round: u64) {
    let mut rng = Rng::new(cluster.seed, round);
    let name = format!("near{round}");
    let limit = rng.between(300, 4_000);
    let key = customer(cluster, &name, limit, round % 2 == 1);
    let rich_key = customer(cluster, &format!("far{round}"), 10_000_000, round % 2 == 1);
    let crash_before = (!round.is_multiple_of(3)).then(|| rng.between(5, REQUESTS / 2));
    let mut crashed = None;
    let mut pending: Vec<(Sent, Pending<Response>, Pending<Response>)> = Vec::new();
    for number in 0..REQUESTS {
        if crash_before == Some(number) {
            let leader = cluster.leader();
            cluster.crash(leader);
            crashed = Some(leader);
        }
        cluster.pass(*rng.pick(&[0, 0, 0, 10, 200]));
        let node = *rng.pick(&cluster.others(crashed.unwrap_or(0)));
        let tokens = *rng.pick(&TOKENS);
        let max_tokens = (!rng.chance(3)).then(|| tokens * rng.between(1, 2));
        let work_ms = *rng.pick(&[1, 100, 1_000, 4_000]);
        let mut near = generate(&key, tokens, max_tokens, work_ms);
        if rng.chance(20) {
            near = near.patience_ms(50);
        }
        let sent = Sent { node, at_ms: cluster.now_ms(), tokens, work_ms, response: None };
        let far = cluster.send(node, generate(&rich_key, tokens, max_tokens, work_ms));
        pending.push((sent, cluster.send(node, near), far));
    }
    let mut all = Vec::new();
    for (mut sent, near, far) in pending {
        if Some(sent.node) != crashed {
            sent.response = Some(cluster.wait(near));
            let far = cluster.wait(far);
            assert_ne!(far.status, 429, "round {round}: {far:?}");
            let is_quick = far.status == 200 && far.wait_ms.is_some_and(|wait_ms| wait_ms < 50);
            assert!(is_quick || crashed.is_some(), "round {round}: {far:?}");
        }
        all.push(sent);
    }
    check_refusals(&all, limit, round);

    // Requests whose callers have left end, and the leader forgets a failed node.
    cluster.pass(6_000);
    let node = cluster.leader();
    loop {
        let response = cluster.invoke(node, generate(&key, TOKENS_MAX, Some(TOKENS_MAX), 1));
        if is_used_up(&response) {
            break;
        }
        assert_eq!(response.status, 200, "round {round}: {response:?}");
    }
    cluster.pass(500);
    let spent = spent(cluster, &name);
    assert!((limit..limit + TOKENS_MAX).contains(&spent), "round {round}: {spent} of {limit} are spent");
    if let Some(node) = crashed {
        cluster.restart(node);
        cluster.until("all instances are back", |cluster| cluster.ready("f").len() == 3);
        cluster.pass(2_000);
    }
}

/// A request is refused for good only once those that can have ended before have cost the whole limit.
fn check_refusals(all: &[Sent], limit: u64, round: u64) {
    let may_have_run = |sent: &&Sent| sent.response.as_ref().is_none_or(|response| response.status != 429);
    for sent in all {
        let Some(response) = sent.response.as_ref().filter(|response| response.status == 429) else {
            continue;
        };
        if is_used_up(response) {
            let refused_ms = sent.at_ms + response.took_ms();
            let ended =
                all.iter().filter(may_have_run).filter(|other| other.at_ms + other.work_ms <= refused_ms);
            let most: u64 = ended.map(|other| other.tokens).sum();
            assert!(most >= limit, "round {round}: refused when at most {most} of {limit} were spent");
        } else {
            assert_eq!(response.headers["retry-after"], "1", "round {round}: {response:?}");
            assert!(response.took_ms() >= 15_000, "round {round}: it has not waited: {response:?}");
        }
    }
}

fn check(rounds: Range<u64>) {
    scenario(3, |cluster| {
        prepare(cluster);
        rounds.for_each(|round| check_round(cluster, round));
    });
}

#[test]
fn a_limit_is_reached_and_exceeded_by_less_than_one_request() {
    check(0..3);
}

#[test]
#[ignore = "left to .ci/full: computes for a long time"]
fn a_limit_is_reached_and_exceeded_by_less_than_one_request_in_many_rounds() {
    check(3..30);
}

#[test]
fn cheap_requests_run_together_after_a_dear_one() {
    scenario(3, |cluster| {
        prepare(cluster);
        let key = customer(cluster, "alice", 1_000, false);
        assert_eq!(cluster.invoke(1, generate(&key, 510, Some(510), 1)).status, 200);
        cluster.pass(500);
        let responses = cluster.burst(&[1, 2, 3].repeat(10), generate(&key, 1, Some(1), 4_000));
        assert_eq!(statuses(&responses), [(200, 30)].into());
        assert!(responses.iter().all(|response| response.took_ms() < 4_100), "{responses:?}");
    });
}

#[test]
fn a_request_that_cannot_wait_for_a_reservation_is_told_to_retry_soon() {
    scenario(3, |cluster| {
        prepare(cluster);
        let key = customer(cluster, "alice", 1_000, false);
        let running = cluster.send(1, generate(&key, 1, None, 20_000));
        cluster.pass(500);
        let refused = cluster.invoke(2, generate(&key, 1, Some(1), 1));
        assert_eq!(refused.headers["muster-error-code"], "concurrency_limited");
        assert_eq!(refused.headers["retry-after"], "1");
        let waiting = cluster.send(3, generate(&key, 1, Some(1), 1));
        assert_eq!(cluster.wait(running).status, 200);
        assert_eq!(cluster.wait(waiting).status, 200);
    });
}

#[test]
fn jobs_wait_for_reservations_and_continue_after_a_top_up() {
    scenario(3, |cluster| {
        prepare(cluster);
        let key = customer(cluster, "alice", 1_000, true);
        let submitted = job("f?work_ms=1000&tokens=300").key(&key).body(r#"{"max_tokens": 300}"#);
        let accepted = cluster.burst(&[1, 2, 3].repeat(2), submitted);
        assert_eq!(statuses(&accepted), [(202, 6)].into());
        cluster.pass(20_000);
        assert_eq!(spent(cluster, "alice"), 1_200);
        cluster.admin(
            Method::POST,
            "/v1/accounts/alice/credit",
            json!({ "amount": "1000", "reference": "2" }),
        );
        assert_eq!(cluster.invoke(2, generate(&key, 1, Some(1), 1)).status, 200);
        cluster.pass(20_000);
        assert_eq!(spent(cluster, "alice"), 1_801);
    });
}
