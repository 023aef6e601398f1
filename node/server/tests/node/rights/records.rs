//! What the audit log and the versions say about people, and who reads it.

use serde_json::{Value, json};

use super::protection::{Company, DEVELOPER, MANAGER, spec};
use super::{INVOCATION, PACKAGE, PACKAGE_CONTENT, TABLE};

/// Reads that hand out data or secrets: the route, a reader, and the action of the record. A reader's repeated reads of jobs share
/// one record, so these rows have different readers.
const RECORDED: [(&str, &str, &str); 5] = [
    ("/v1/cluster/backup", "root", "cluster.backup"),
    ("/v1/usage/webhook", "root", "usage.webhook_read"),
    ("/v1/accounts/root/webhook-secret", "root", "account.webhook_secret_read"),
    ("/v1/invocations/0000000000000001/request", MANAGER, "invocation.read"),
    ("/v1/invocations/0000000000000001/result", "root", "invocation.read"),
];
/// They need an app that has run. `chaos-tests/tests/functions/teams.rs` checks their records.
const DOWNLOADS: [&str; 2] = [PACKAGE_CONTENT, "/v1/volumes/vol-0000000000000001/content"];
/// These show only settings, state, logs and usage.
const UNRECORDED: &[&str] = &[
    "/livez",
    "/readyz",
    "/readyz/engine",
    "/metrics",
    "/openapi.json",
    "/v1/sign-in",
    "/v1/functions",
    "/v1/domains",
    "/v1/grants",
    "/v1/functions/f/grants",
    "/v1/sessions/current",
    "/v1/accounts/root/sessions",
    "/v1/platform",
    "/v1/caller",
    "/v1/accounts/root/members",
    "/v1/links",
    "/v1/notifications",
    "/v1/functions/f/uses",
    "/v1/accounts/root/uses",
    "/v1/functions/f",
    "/v1/functions/f/logs",
    "/v1/functions/f/requests",
    "/v1/instances",
    "/v1/decisions",
    "/v1/events",
    "/v1/series",
    "/v1/series/totals",
    "/v1/packages",
    "/v1/accounts",
    "/v1/accounts/root",
    "/v1/accounts/root/limits",
    "/v1/accounts/root/keys",
    "/v1/usage",
    "/v1/audit",
    "/v1/invocations",
    INVOCATION,
    "/v1/functions/f/versions",
    "/v1/functions/f/settings",
    "/v1/functions/f/aliases",
    "/v1/functions/f/aliases/live",
    "/v1/schedules",
    "/v1/functions/f/schedules",
    "/v1/deletions",
    "/v1/volumes",
    "/v1/volumes/vol-0000000000000001",
    "/v1/functions/f/unsaved-files",
    "/v1/functions/f/tenants",
    "/v1/functions/f/tenant",
    "/v1/services",
    "/v1/services/db",
    "/v1/secrets",
    "/v1/plans",
    "/v1/plans/instance-time",
    "/v1/plan-changes",
    "/v1/accounts/root/credit",
    "/v1/statements/root",
    "/v1/statements",
    "/v1/months/current",
    "/v1/margin",
    PACKAGE,
    "/v1/cluster",
    "/v1/cluster/rotation",
    "/v1/nodes",
    "/v1/nodes/99/traffic",
];

/// The records that `by` reads, each as `PERSON ACTION OBJECT`.
async fn records(company: &Company, by: &str, query: &str) -> Vec<String> {
    let listed = company.get(by, &format!("/v1/audit{query}")).await;
    let line = |record: &Value| {
        ["account", "action", "object"].map(|field| record[field].as_str().unwrap_or_default()).join(" ")
    };
    listed.as_array().unwrap().iter().map(line).collect()
}

#[test]
fn every_read_is_recorded_or_known_to_hand_out_nothing() {
    for (_, row, ..) in TABLE.iter().filter(|(method, ..)| *method == "GET") {
        let path = row.split('?').next().unwrap();
        let is_recorded = RECORDED.iter().any(|(known, ..)| *known == path) || DOWNLOADS.contains(&path);
        assert!(
            is_recorded != UNRECORDED.contains(&path),
            "{path}: if it hands out data or secrets, call `disclose` and add it to RECORDED, or else to UNRECORDED"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_and_secrets_leave_only_with_a_record() {
    let dir = tempfile::tempdir().unwrap();
    let company = Company::new(dir.path()).await;
    company.ok("root", "PUT /v1/usage/webhook", json!({"url": "http://127.0.0.1:1"})).await;
    let count = async |by: &str, action: &str| {
        let start = format!("{} {action} ", by.split(' ').next().unwrap());
        records(&company, "root", "").await.iter().filter(|line| line.starts_with(&start)).count()
    };
    for (row, by, action) in RECORDED {
        let line = format!("GET {}", row.replace(INVOCATION, &company.job));
        assert_eq!(company.send(DEVELOPER, &line, String::new()).await.0, 403, "{line}");
        for reads in 1..=2 {
            let (status, text) = company.send(by, &line, String::new()).await;
            let expected = if action == "invocation.read" { 1 } else { reads };
            assert_eq!(count(by, action).await, expected, "{line}: {status} {text}");
        }
        assert_eq!(count(DEVELOPER, action).await, 0, "{line}");
    }

    // An account that fetches the responses to its own jobs leaves no record.
    let before = records(&company, "root", "").await;
    company.send("ci", &format!("GET {}/result", company.job), String::new()).await;
    assert_eq!(records(&company, "root", "").await, before);
    company.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_reads_the_records_of_the_team_and_no_others() {
    let dir = tempfile::tempdir().unwrap();
    let company = Company::new(dir.path()).await;
    company.ok("dan", "PUT /v1/functions/hobby", spec(json!({}))).await;
    company.ok("dan", "PUT /v1/secrets/hobby", json!("own")).await;
    company.get(DEVELOPER, "/v1/accounts/store/webhook-secret").await;

    let of_team = records(&company, MANAGER, "").await;
    for line in [
        "root member.put store",
        "ann key.create store",
        "dan function.put f",
        "root function.put f",
        "ann function.protect f",
        "dan account.webhook_secret_read store",
    ] {
        assert!(of_team.iter().any(|known| known == line), "{line}: {of_team:#?}");
    }
    let is_foreign = |line: &String| ["hobby", "guest", "cluster."].iter().any(|word| line.contains(word));
    assert!(!of_team.iter().any(is_foreign), "{of_team:#?}");
    let of_dan = records(&company, "dan", "").await;
    assert!(of_dan.iter().any(|line| line == "dan function.put hobby"), "{of_dan:#?}");
    assert!(!of_dan.iter().any(|line| line.ends_with(" f")), "{of_dan:#?}");
    assert_eq!(company.send(DEVELOPER, "GET /v1/audit", String::new()).await.0, 403);

    assert_eq!(records(&company, MANAGER, "?function=staging").await, ["dan function.put staging"]);
    assert!(records(&company, MANAGER, "?function=hobby").await.is_empty());
    let newest = records(&company, MANAGER, "?reverse=true&limit=1").await;
    assert_eq!(newest, ["dan account.webhook_secret_read store"]);

    // A later owner of the name does not inherit the records.
    company.ok(DEVELOPER, "DELETE /v1/functions/staging", Value::Null).await;
    company.ok("guest", "PUT /v1/functions/staging", spec(json!({}))).await;
    assert_eq!(records(&company, "guest", "?function=staging").await, ["guest function.put staging"]);
    assert_eq!(records(&company, MANAGER, "?function=staging").await.len(), 2);
    company.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_version_names_the_person_who_made_it() {
    let dir = tempfile::tempdir().unwrap();
    let company = Company::new(dir.path()).await;
    company.ok("ci", "PUT /v1/functions/staging", spec(json!({}))).await;
    company.ok(MANAGER, "PUT /v1/functions/staging", spec(json!({}))).await;
    company.ok(MANAGER, "POST /v1/functions/staging/rollback", json!({"to": 1})).await;
    let versions = company.get("root", "/v1/functions/staging/versions").await;
    let authors = versions.as_array().unwrap().iter().map(|it| json!([it["by"], it["person"], it["team"]]));
    let expected = json!([["store", "ann", "store"], ["store", null, null], ["store", "dan", "store"]]);
    assert_eq!(authors.collect::<Value>(), expected);
    company.node.stop().await;
}
