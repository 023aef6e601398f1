//! `muster credit`, and credit in limits and statements.

use serde_json::json;

use crate::cli::fake::{FakeNode, Reply};
use crate::cli::live::Live;
use crate::cli::{run, tables};

/// Single spaces between the words, so that the widths of columns do not matter.
fn words(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn credit_is_added_once_undone_and_ended() {
    let live = Live::start();
    live.ok("accounts create dave --role invoker --key-file dave.key");
    let shows = |line: &str, part: &str| {
        let shown = words(&live.ok(line));
        assert!(shown.contains(part), "{line}: {shown}");
    };
    shows("credit dave", "dave 0 EUR pays by invoice");
    assert!(!live.ok("limit dave").contains("CREDIT"));

    for is_repeat in [false, true] {
        let ran = live.run("credit add dave 20 --reference payment-1");
        assert_eq!((ran.status, ran.stderr.contains("added before")), (0, is_repeat), "{}", ran.stderr);
        assert!(words(&ran.stdout).contains("dave 20 EUR prepaid"), "{}", ran.stdout);
    }
    live.fails("credit add dave 21 --reference payment-1", 1, "409");
    live.fails("credit add dave lots", 1, "amount");
    live.fails("credit add dave 1 --key-file dave.key", 1, "403");
    live.fails("credit add nobody 1", 1, "nobody");
    shows("credit add dave 5", "dave 25 EUR");
    shows("credit add dave 5", "dave 30 EUR");
    shows("credit add dave -7.50", "dave 22.5 EUR");

    for line in ["credit dave", "credit show dave", "credit --key-file dave.key"] {
        shows(line, "20 payment-1");
        assert_eq!(live.json(line)["balance"], "22.5", "{line}");
    }
    // The dashboard offers its form by this field.
    assert_eq!(live.json("credit dave")["may_top_up"], true);
    assert!(live.json("credit --key-file dave.key")["may_top_up"].is_null());
    shows("limit dave", "dave 22.5 EUR prepaid");
    assert!(live.json("limit dave").is_object());

    live.ok("credit end dave");
    shows("credit dave", "pays by invoice");
}

/// A node on which `alice` has used up her credit, which covered a part of her statement.
fn node_with_credit() -> FakeNode {
    FakeNode::new(|seen, _| {
        let statement = json!({"account": "alice", "period": "2026-11", "plan": "team", "currency": "EUR",
            "lines": [], "total": "5", "holder": 1, "credit": {"covered": "3", "due": "2", "due_rounded": "2.00"}});
        let body = match seen.target.split('?').next().unwrap_or_default() {
            "/v1/statements/alice" => statement,
            "/v1/statements" => json!([statement]),
            "/v1/months/current" => json!({"period": "2026-11", "ended": false, "closed": false, "totals": [
                {"currency": "EUR", "statements": 1, "total": "5", "total_rounded": "5.00", "due_rounded": "2.00"}]}),
            "/v1/accounts/alice/credit" => json!({"account": "alice", "prepaid": true, "currency": "EUR",
                "balance": "-0.1", "added": "3", "low": true, "used_up": true, "top_ups": []}),
            _ => return tables::reply(seen),
        };
        Reply::json(200, &body)
    })
}

#[test]
fn statements_show_what_credit_covered() {
    let node = node_with_credit();
    for (line, part) in [
        ("statement alice", "Total: 5 EUR Covered by credit: 3 EUR Due: 2.00 EUR"),
        ("statement alice -o json", r#""covered": "3""#),
        ("statement list", "TOTAL CREDIT DUE CURRENCY alice 2026-11 team 5 3 2.00 EUR"),
        ("statement list", "charged: 5.00 EUR (2.00 due)"),
        ("credit alice", "alice -0.1 EUR prepaid, used up"),
    ] {
        let ran = run(&node, line);
        let printed = words(&(ran.stdout + &ran.stderr));
        assert!(ran.status == 0 && printed.contains(part), "{line}: {printed}");
    }
    assert!(!run(&tables::node(), "statement alice").stdout.contains("credit"));
}

#[test]
fn a_node_without_credit_is_named_as_too_old() {
    let node = FakeNode::new(|seen, _| {
        if !seen.target.ends_with("/credit") {
            return tables::reply(seen);
        }
        let problem = json!({"status": 404, "title": "not found", "code": "no_path", "detail": "there is no such path"});
        Reply::raw(404, problem.to_string()).with("content-type", "application/problem+json")
    });
    for line in ["credit alice", "credit add alice 5", "credit end alice"] {
        let ran = run(&node, line);
        assert!(ran.status == 1 && ran.stderr.contains("upgrade them"), "{line}: {}", ran.stderr);
    }
    assert_eq!(run(&node, "limit alice").status, 0);
}

#[test]
fn a_node_that_does_not_know_a_field_or_a_parameter_is_named_as_too_old() {
    for (code, detail, is_too_old) in [
        ("invalid_body", "the body is invalid: unknown field `a`", true),
        ("invalid_query", "the query is invalid: unknown field `a`", true),
        ("invalid_query", "the query is invalid: a: invalid digit found in string", false),
    ] {
        let node = FakeNode::new(move |_, _| {
            let problem = json!({"status": 400, "title": "bad request", "code": code, "detail": detail});
            Reply::raw(400, problem.to_string()).with("content-type", "application/problem+json")
        });
        let ran = run(&node, "credit alice");
        assert!(ran.status == 1 && ran.stderr.contains(detail), "{}", ran.stderr);
        assert_eq!(ran.stderr.contains("upgrade them"), is_too_old, "{}", ran.stderr);
    }
}
