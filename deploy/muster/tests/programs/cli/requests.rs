//! `muster requests`.

use serde_json::{Value, json};

use crate::cli::fake::{FakeNode, Reply};
use crate::cli::run;

const ID: &str = "0123456789abcdef0123456789abcdef";

fn requests() -> Value {
    json!([{
        "time": "2026-11-25T10:00:00Z", "kind": "failed", "invocation_id": ID, "method": "POST",
        "path": "/cart\u{1b}[31m", "status": 504, "error": "deadline_exceeded", "wait_ms": 12.5,
        "duration_ms": 1250.0, "cold_start": false, "async": true, "version": 7, "instance": "i-1", "node": 2,
    }])
}

#[test]
fn requests_lead_to_their_log_lines_and_missing_nodes_are_named() {
    let node = FakeNode::new(|_, _| {
        let missing = json!([{"node": 3, "reason": "does not respond"}]);
        Reply::json(200, &json!({"requests": requests(), "missing_nodes": missing}))
    });
    let ran = run(&node, "requests shop --failed");
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    assert_eq!(node.lines(), ["GET /v1/functions/shop/requests?failed=true&limit=50"]);
    for text in ["POST /cart [31m (async)", "504 deadline_exceeded", "12.5 ms", "1.25 s", "7  i-1", ID] {
        assert!(ran.stdout.contains(text), "{text} in {}", ran.stdout);
    }
    assert!(ran.stderr.contains(&format!("muster logs shop --invocation {ID}")), "{}", ran.stderr);

    let ran = run(&node, "requests shop -o json");
    assert_eq!(serde_json::from_str::<Value>(&ran.stdout).expect("JSON"), requests());
    assert_eq!(ran.stderr, "node 3 does not respond, so its requests are missing\n");
}

#[test]
fn an_empty_list_and_a_wrong_limit_are_explained() {
    let node = FakeNode::new(|_, _| Reply::json(200, &json!({"requests": [], "missing_nodes": []})));
    let ran = run(&node, "requests shop --slow --limit 3");
    assert_eq!((ran.status, ran.stderr.as_str()), (0, "no recent slow requests of function `shop`\n"));
    for limit in ["0", "1001", "many"] {
        let ran = run(&node, &format!("requests shop --limit {limit}"));
        assert!(ran.status == 2 && ran.stderr.contains("--limit"), "{}", ran.stderr);
    }
    assert_eq!(node.lines(), ["GET /v1/functions/shop/requests?slow=true&limit=3"]);
}
