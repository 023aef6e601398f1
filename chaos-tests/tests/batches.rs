//! Many jobs in one request, and their results in one response.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use http::Method;
use muster_chaos::{Cluster, Settings, functions};
use muster_testing::wait::until;
use reqwest::RequestBuilder;
use serde_json::{Value, json};

const SUBMIT: &str = "/v1/invocations";
const RESULTS: &str = "/v1/invocations/results";

#[test]
async fn batches_are_admitted_and_read_like_single_jobs() {
    let cluster = Cluster::start(Settings::default().patient()).await.unwrap();
    let mut echo = functions::faulty("echo");
    echo.concurrency = 8;
    echo.set_setting("allowed_paths", json!(["/open"])).unwrap();
    echo.set_setting("body_max_bytes", json!(2_000)).unwrap();
    cluster.client().put_function("echo", &echo).await.unwrap();
    cluster.client().put_function("big", &functions::faulty("big")).await.unwrap();
    cluster.await_applied().await.unwrap();
    each_item_has_its_own_outcome(&cluster).await;
    malformed_requests_are_refused(&cluster).await;
    rights_are_those_of_single_jobs(&cluster).await;
    results_wait_for_an_end(&cluster).await;
    large_results_come_in_parts(&cluster).await;
    a_batch_is_accepted_once(&cluster).await;
}

async fn each_item_has_its_own_outcome(cluster: &Cluster) {
    let items = json!([
        {"body": "3.10", "content_type": "text/plain", "idempotency_key": "first"},
        {"body_base64": "AAH/"},
        {"body": "x".repeat(2_001)},
        {"body_base64": "?"},
        {"body": "other", "idempotency_key": "first"},
    ]);
    let batch = json!({"function": "echo", "path": "/a?b=1", "items": items});
    let request = post(cluster, 1, SUBMIT, &batch).header("x-shared", "yes");
    let (status, outcome) = send(request.header("content-type", "application/json")).await;
    assert_eq!(status, 200, "{outcome}");
    for (index, code) in [(2, "body_too_large"), (3, "invalid_body"), (4, "idempotency_key_reused")] {
        assert_eq!(outcome["items"][index]["error"]["code"], code, "{outcome}");
    }
    let ids = accepted(&outcome);
    let results = all_results(cluster, 2, &ids).await;
    let seen = |id: &String| -> Value {
        serde_json::from_str(results[id]["response"]["body"].as_str().unwrap()).unwrap()
    };
    let text = seen(&ids[0]);
    assert_eq!(json!([text["body"], text["path"], text["query"]]), json!(["3.10", "/a", "b=1"]));
    assert_eq!(text["headers"]["content-type"], json!(["text/plain"]));
    assert_eq!(text["headers"]["x-shared"], json!(["yes"]));
    assert!(!text.to_string().contains(cluster.root_key()), "{text}");
    let binary = seen(&ids[1]);
    assert_eq!(binary["body_bytes"], 3);
    assert_eq!(binary["headers"].get("content-type"), None);

    let single = cluster.request(3, Method::POST, "/async-function/echo/a?b=1", Some(cluster.root_key()));
    let single = single.header("idempotency-key", "first").body("3.10").send().await.unwrap();
    assert_eq!(single.headers()["muster-invocation-id"], ids[0].as_str());
}

async fn malformed_requests_are_refused(cluster: &Cluster) {
    let unknown = "0".repeat(32);
    let long_path = "/a".repeat(9_000);
    for (path, body, expected, named) in [
        (SUBMIT, json!({"function": "echo", "items": []}), 400, "`items`"),
        (SUBMIT, json!({"function": "echo", "items": vec![json!({}); 1_001]}), 400, "1000"),
        (SUBMIT, json!({"function": "echo/a", "items": [{}]}), 400, "`function`"),
        (SUBMIT, json!({"function": "ec", "path": "ho", "items": [{}]}), 400, "`path`"),
        (SUBMIT, json!({"function": "echo", "path": "/a#b", "items": [{}]}), 400, "`path`"),
        (SUBMIT, json!({"function": "echo", "path": long_path, "items": [{}]}), 400, "16384"),
        (SUBMIT, json!({"function": "echo", "items": [{"content_type": "\n"}]}), 400, "content_type"),
        (SUBMIT, json!({"function": "none", "items": [{}, {}]}), 404, "`none`"),
        (RESULTS, json!({"ids": []}), 400, "`ids`"),
        (RESULTS, json!({"ids": vec![&unknown; 1_001]}), 400, "`ids`"),
        (RESULTS, json!({"ids": ["x"]}), 400, "invocation id"),
        (RESULTS, json!({"ids": [unknown], "wait": "1h"}), 400, "`wait`"),
    ] {
        let (status, problem) = send(post(cluster, 1, path, &body)).await;
        assert!(status == expected && problem.to_string().contains(named), "{named}: {problem}");
    }
    let ordered = post(cluster, 1, SUBMIT, &json!({"function": "echo", "items": [{}]}));
    assert_eq!(send(ordered.header("ordering-key", "k")).await.0, 400);
}

async fn rights_are_those_of_single_jobs(cluster: &Cluster) {
    let team = cluster.key_for("team").await.unwrap();
    let viewer = cluster.key_for("viewer").await.unwrap();
    let stranger = cluster.key_for("stranger").await.unwrap();
    for (path, body) in [
        ("/v1/accounts/team/grants/echo", r#"{"actions":["invoke"]}"#),
        ("/v1/accounts/team/members/viewer", r#"{"role":"viewer"}"#),
    ] {
        let request = cluster.request(1, Method::PUT, path, Some(cluster.root_key())).body(body);
        request.send().await.unwrap().error_for_status().unwrap();
    }
    let by = |key: &str, path: &str, body: &Value| {
        cluster.request(1, Method::POST, path, Some(key)).body(body.to_string())
    };
    let open = json!({"function": "echo", "path": "/open", "items": [{}]});
    let closed = json!({"function": "echo", "path": "/closed", "items": [{}]});
    assert_eq!(send(by(&team, SUBMIT, &closed)).await.0, 403);
    assert_eq!(send(by(&stranger, SUBMIT, &open)).await.1["code"], "no_grant");
    let (status, outcome) = send(by(&viewer, SUBMIT, &open).header("muster-as", "team")).await;
    assert_eq!(status, 200, "{outcome}");

    let ids = accepted(&outcome);
    let query = json!({"ids": ids, "wait": "60s"});
    let (_, own) = send(by(&team, RESULTS, &query)).await;
    assert_eq!(own["results"][0]["response"]["status"], 200, "{own}");
    assert_eq!(send(by(&viewer, RESULTS, &query).header("muster-as", "team")).await.0, 403);
    let (_, foreign) = send(by(&stranger, RESULTS, &query)).await;
    assert_eq!(foreign["results"][0]["error"]["code"], "no_invocation", "{foreign}");
    assert_eq!(foreign["results"][0].get("state"), None);
}

async fn results_wait_for_an_end(cluster: &Cluster) {
    let later = post(cluster, 1, SUBMIT, &json!({"function": "echo", "items": [{}, {}]}));
    let ids = accepted(&send(later.header("muster-delay", "1h")).await.1);
    let wait = |wait: &str| send(post(cluster, 2, RESULTS, &json!({"ids": ids, "wait": wait})));
    assert_eq!(wait("50ms").await, (200, json!({"results": []})));
    let cancel =
        cluster.request(1, Method::DELETE, &format!("{SUBMIT}/{}", ids[1]), Some(cluster.root_key()));
    let ((_, ended), cancelled) = tokio::join!(wait("60s"), cancel.send());
    assert_eq!(cancelled.unwrap().status(), 204);
    assert_eq!(ended["results"].as_array().unwrap().len(), 1, "{ended}");
    let result = &ended["results"][0];
    assert_eq!(result["id"], ids[1]);
    assert_eq!(result["state"], "cancelled");
    assert_eq!(result["error"]["code"], "no_result");
}

async fn large_results_come_in_parts(cluster: &Cluster) {
    let batch = json!({"function": "big", "path": "?bytes=2200000", "items": [{}, {}]});
    let ids = accepted(&send(post(cluster, 1, SUBMIT, &batch)).await.1);
    for result in all_results(cluster, 1, &ids).await.values() {
        assert_eq!(result["response"]["body"].as_str().unwrap().len(), 2_200_000);
    }
    let (_, both) = send(post(cluster, 1, RESULTS, &json!({"ids": ids}))).await;
    assert_eq!(both["results"].as_array().unwrap().len(), 1);
}

async fn a_batch_is_accepted_once(cluster: &Cluster) {
    let items: Vec<Value> = (0..300).map(|number| json!({"body": number.to_string()})).collect();
    let batch = json!({"function": "echo", "items": items});
    let submit = |node: u64| {
        let request = post(cluster, node, SUBMIT, &batch);
        // So that the log gets no entries about their runs.
        send(request.header("idempotency-key", "batch").header("muster-delay", "1h"))
    };
    let before = cluster.applied(1).await.unwrap();
    let first = accepted(&submit(1).await.1);
    assert_eq!(first.iter().collect::<BTreeSet<_>>().len(), 300);
    let entries = cluster.applied(1).await.unwrap() - before;
    assert!(entries < 100, "the items took {entries} log entries");

    cluster.kill(1).unwrap();
    let repeated = until("another node accepts the batch", || async {
        let (_, outcome) = submit(2).await;
        ensure!(accepted(&outcome).len() == 300, "{outcome}");
        Ok(accepted(&outcome))
    });
    assert_eq!(repeated.await.unwrap(), first);
}

fn post(cluster: &Cluster, node: u64, path: &str, body: &Value) -> RequestBuilder {
    cluster.request(node, Method::POST, path, Some(cluster.root_key())).body(body.to_string())
}

async fn send(request: RequestBuilder) -> (u16, Value) {
    let response = request.send().await.unwrap();
    let status = response.status().as_u16();
    (status, response.json().await.unwrap())
}

fn accepted(outcome: &Value) -> Vec<String> {
    let items = outcome["items"].as_array().into_iter().flatten();
    items.filter_map(|item| item["id"].as_str()).map(str::to_owned).collect()
}

async fn all_results(cluster: &Cluster, node: u64, ids: &[String]) -> BTreeMap<String, Value> {
    let mut results: BTreeMap<String, Value> = BTreeMap::new();
    while results.len() < ids.len() {
        let open: Vec<&String> = ids.iter().filter(|id| !results.contains_key(*id)).collect();
        let (_, found) = send(post(cluster, node, RESULTS, &json!({"ids": open, "wait": "60s"}))).await;
        assert!(found["results"][0].is_object(), "{found}");
        for result in found["results"].as_array().unwrap() {
            results.insert(result["id"].as_str().unwrap().to_owned(), result.clone());
        }
    }
    results
}
