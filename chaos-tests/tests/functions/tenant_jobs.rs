//! The jobs of tenants, and their lines on a statement.

use anyhow::{Context, ensure};
use http::Method;
use muster_api::{BatchOutcome, CallState, Plan, Usage};
use muster_chaos::cluster::{NodeHttpResponse, send};
use muster_chaos::{Cluster, Settings};
use muster_client::{List, UsageQuery};
use muster_testing::Need;
use muster_testing::wait::until;
use serde_json::json;
use tempfile::TempDir;

use super::projects::{Desk, PYTHON};

const CURL: Need = Need::program("curl");
const APP: &str = include_str!("tenant_requests.py");
const SETTINGS: &str = "command = ['python3', 'app.py']\nconcurrency = 4\ncpu_millis = 200\nmemory_mb = 64\n\
                        timeout_ms = 60000\ncalls = ['notes']\nscaling.max = 1\ntenants.from = 'header'";
const CURL_WITH_KEY: &str = "curl -s -H \"X-Muster-Key: $MUSTER_KEY\"";
/// Adds its tenant to the file that the body names. Fails the first time, and then responds with the file.
const FAILS_ONCE: &str = "log=data/$(cat); echo $MUSTER_TENANT >>$log; [ $(wc -l <$log) -gt 1 ] && cat $log";
const FAILS_ONCE_SETTINGS: &str = "command = ['sh', 'job.sh']\nprotocol = 'stdio'\ncpu_millis = 50\n\
                                   tenants.from = 'header'\nvolumes = [{ name = 'data', path = 'data', size_mb = 16 }]";

async fn post(desk: &Desk, path: &str, headers: &[(&str, &str)], line: &str) -> NodeHttpResponse {
    let request =
        desk.cluster.request(2, Method::POST, path, Some(desk.cluster.root_key())).body(line.to_owned());
    send(headers.iter().fold(request, |request, (name, value)| request.header(*name, *value))).await.unwrap()
}

/// The output of a shell command in a tenant's instance.
async fn run_in(desk: &Desk, tenant: &str, line: &str) -> String {
    let response = post(desk, "/function/notes", &[("muster-tenant", tenant)], line).await;
    assert_eq!(response.status, 200, "{response:?}");
    String::from_utf8_lossy(&response.body).trim().to_owned()
}

async fn submit(desk: &Desk, tenant: &str, header: (&str, &str)) -> String {
    let headers = [("muster-tenant", tenant), header];
    let response = post(desk, "/async-function/notes", &headers, "echo $MUSTER_TENANT").await;
    assert_eq!(response.status, 202, "{response:?}");
    response.invocation_id.unwrap()
}

#[test(slow, needs(PYTHON, CURL))]
async fn an_alarm_wakes_its_tenant_and_each_tenant_has_its_lines() {
    let cluster = Cluster::start(Settings::default().patient()).await.unwrap();
    let desk = Desk { cluster, dir: TempDir::new().unwrap() };
    let client = desk.cluster.client();
    let plan =
        r#"{"model": "per_invocation", "currency": "USD", "prices": {"million_invocations": "10000"}}"#;
    client.put_plan("calls", &serde_json::from_str::<Plan>(plan).unwrap()).await.unwrap();
    client.assign_plan("root", "calls", None).await.unwrap();
    desk.write("notes", &[("function.toml", SETTINGS), ("app.py", APP)]);
    desk.shell("muster up notes");
    assert_eq!(post(&desk, "/async-function/notes", &[], "").await.json().unwrap()["code"], "invalid_tenant");

    // The tenant `a` sets an alarm, and cannot set one for another.
    let set =
        format!("{CURL_WITH_KEY} $MUSTER_URL/async-function/notes -d 'echo $MUSTER_TENANT $MUSTER_INSTANCE'");
    let refused =
        run_in(&desk, "a", &format!("{set} -H 'Muster-Tenant: =b' -o /dev/null -w '%{{http_code}}'")).await;
    assert_eq!(refused, "403");
    let first = run_in(&desk, "a", &format!("{set} -H 'Muster-Delay: 1h'; echo $MUSTER_INSTANCE")).await;
    let alarms = client.invocations(Some("notes"), Some("a"), None, None).await.unwrap();
    let [alarm] = &alarms[..] else { panic!("{alarms:?}") };
    assert_eq!((alarm.tenant.as_deref(), alarm.state), (Some("a"), CallState::Queued));
    let read =
        format!("{CURL_WITH_KEY} $MUSTER_URL/v1/invocations/{} -o /dev/null -w '%{{http_code}}'", alarm.id);
    assert_eq!(run_in(&desk, "a", &read).await, "200");
    // Only one tenant may run, so this stops `a`.
    assert_eq!(run_in(&desk, "=b", &read).await, "404");
    // A redriven job is due at once.
    client.cancel(&alarm.id).await.unwrap();
    client.redrive(&alarm.id).await.unwrap();
    let rung = desk.shell(&format!("muster result --wait {}", alarm.id)).0;
    assert!(rung.starts_with("a ") && !rung.contains(&first), "{rung} after {first}");

    let key = ("idempotency-key", "k");
    let of_a = submit(&desk, "a", key).await;
    let of_b = submit(&desk, "=b", key).await;
    assert_eq!(submit(&desk, "=b", key).await, of_b);
    assert_eq!(desk.shell(&format!("muster result --wait {of_a}; muster result --wait {of_b}")).0, "a\n=b\n");
    let delayed = submit(&desk, "a", ("muster-delay", "1s")).await;
    assert_eq!(desk.shell(&format!("muster result --wait {delayed}")).0, "a\n");
    let listed = desk.shell("muster calls notes --tenant =b").0;
    assert!(listed.contains(&of_b) && !listed.contains(&of_a), "{listed}");

    let never = submit(&desk, "=b", ("muster-delay", "1h")).await;
    client.delete_tenant("notes", "=b").await.unwrap();
    assert_eq!(client.invocation(&never).await.unwrap().state, CallState::Cancelled);
    assert_eq!(client.redrive(&never).await.unwrap_err().status(), Some(409));

    let is_charged = || async {
        let statement = client.statement("root", &Default::default()).await?;
        let lines = statement.lines.iter().map(|line| (line.tenant.as_deref(), line.amount.as_str()));
        ensure!(lines.eq([(Some("=b"), "0.02"), (Some("a"), "0.06")]), "{statement:?}");
        ensure!(statement.total == "0.08");
        let all = UsageQuery { by: Some(muster_api::Grain::Total), ..UsageQuery::default() };
        let by_tenant = client.page(&List::tenant_usage(&all, None), None, None).await?.items;
        let whole = client.usage(&all).await?.pop().context("there is no usage")?;
        let sum = |of: fn(&Usage) -> u64| by_tenant.iter().map(of).sum::<u64>();
        ensure!((sum(|row| row.invocations), sum(|row| row.busy_ms)) == (whole.invocations, whole.busy_ms));
        ensure!(by_tenant.len() == 2 && by_tenant.iter().all(|row| row.instance_ms > 0), "{by_tenant:?}");
        Ok(())
    };
    until("each tenant is charged", is_charged).await.unwrap();
    let csv = desk.shell("muster statement root --csv").0;
    assert!(csv.contains(",0.02,'=b\n") && csv.contains(",0.06,a\n"), "{csv}");
    for command in ["muster statement root", "muster usage --tenants", "muster usage --tenant =b"] {
        let shown = desk.shell(command).0;
        assert!(shown.contains("TENANT") && shown.contains(" =b "), "{shown}");
    }

    // Last, because it adds to the statement.
    batches_and_retries_stay_in_their_tenant(&desk).await;
}

async fn batches_and_retries_stay_in_their_tenant(desk: &Desk) {
    desk.write("flaky", &[("function.toml", FAILS_ONCE_SETTINGS), ("job.sh", FAILS_ONCE)]);
    desk.shell("muster up flaky");
    let batch = json!({"function": "flaky", "items": [{"body": "x"}, {"body": "y"}]}).to_string();
    assert_eq!(post(desk, "/v1/invocations", &[], &batch).await.json().unwrap()["code"], "invalid_tenant");

    // The batches differ only in their tenant.
    let (of_a, of_b) = tokio::join!(submit_batch(desk, "a", &batch), submit_batch(desk, "b", &batch));
    assert_eq!(submit_batch(desk, "a", &batch).await, of_a);
    for (tenant, ids) in [("a", of_a), ("b", of_b)] {
        assert_eq!(ids.len(), 2);
        for id in &ids {
            let attempts = desk.shell(&format!("muster result --wait {id}")).0;
            assert_eq!(attempts, format!("{tenant}\n{tenant}\n"));
        }
        let listed =
            desk.cluster.client().invocations(Some("flaky"), Some(tenant), None, None).await.unwrap();
        assert!(listed.len() == 2 && listed.iter().all(|job| ids.contains(&job.id)), "{listed:?}");
    }
}

/// Returns the ids of the jobs. All batches have the same idempotency key.
async fn submit_batch(desk: &Desk, tenant: &str, batch: &str) -> Vec<String> {
    let headers = [("muster-tenant", tenant), ("idempotency-key", "batch")];
    let response = post(desk, "/v1/invocations", &headers, batch).await;
    assert_eq!(response.status, 200, "{response:?}");
    let outcome: BatchOutcome = serde_json::from_slice(&response.body).unwrap();
    outcome.items.into_iter().map(|item| item.id.unwrap()).collect()
}
