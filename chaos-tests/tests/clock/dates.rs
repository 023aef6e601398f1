//! Hosts with a wrong date, and clusters that were off. To a node, both look like a wall clock that is ahead at its start.

use std::time::Duration;

use anyhow::{Context, ensure};
use http::{HeaderName, HeaderValue};
use muster_api::{CallState, ClusterProblem, CreateKey};
use muster_chaos::cluster::programs;
use muster_chaos::{Cluster, Settings, functions};
use muster_client::Request;
use muster_testing::wait::{stays, until};
use tokio::process::Command;

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
/// Longer than the leader takes to correct the clock, and to begin a job that is due.
const A_WHILE: Duration = Duration::from_secs(2);

async fn start(nodes: u64) -> Cluster {
    let cluster = Cluster::start(Settings::shipped().nodes(nodes).faulty_clocks()).await.unwrap();
    cluster.client().put_function("job", &functions::faulty("echo")).await.unwrap();
    cluster
}

fn shift_all(cluster: &Cluster, ms: i64) {
    cluster.numbers().into_iter().for_each(|n| cluster.clock(n).shift_ms(ms).unwrap());
}

async fn restart_all(cluster: &Cluster, shift_ms: i64) {
    cluster.kill_all().unwrap();
    shift_all(cluster, shift_ms);
    cluster.start_all().await.unwrap();
}

async fn job_after(cluster: &Cluster, delay: &'static str) -> String {
    let name = HeaderName::from_static("muster-delay");
    let request = Request::post("x").header(name, HeaderValue::from_static(delay));
    cluster.client().invoke_async("job", request).await.unwrap()
}

async fn waits(cluster: &Cluster, job: &str) {
    let is_queued = || async {
        let status = cluster.client().invocation(job).await?;
        ensure!(status.state == CallState::Queued && status.attempts == 0, "{status:?}");
        Ok(())
    };
    stays("the job waits", A_WHILE, is_queued).await.unwrap();
}

/// It has run, or was due so long ago that it has expired.
async fn becomes_due(cluster: &Cluster, job: &str) {
    let has_ended = || async {
        let status = cluster.client().invocation(job).await?;
        ensure!(matches!(status.state, CallState::Succeeded | CallState::Dead), "{status:?}");
        Ok(())
    };
    until("the job is due", has_ended).await.unwrap();
}

/// Waits until the problems about clocks have these codes, and returns them.
async fn clock_problems(cluster: &Cluster, codes: &[&str]) -> Vec<ClusterProblem> {
    let are_listed = || async {
        let mut problems = cluster.client().cluster().await?.problems;
        problems.retain(|problem| problem.code.starts_with("clock"));
        let found: Vec<&str> = problems.iter().map(|problem| problem.code.as_str()).collect();
        ensure!(found == codes, "{problems:?}");
        Ok(problems)
    };
    until(&format!("the problems are {codes:?}"), are_listed).await.unwrap()
}

#[test]
async fn a_long_weekend_needs_no_command() {
    let cluster = start(1).await;
    let job = job_after(&cluster, "95h").await;
    restart_all(&cluster, 4 * DAY_MS).await;
    becomes_due(&cluster, &job).await;
    clock_problems(&cluster, &[]).await;
}

#[test]
async fn a_start_with_a_wrong_date_runs_nothing_early() {
    let cluster = start(1).await;
    let job = job_after(&cluster, "2d").await;
    restart_all(&cluster, 400 * DAY_MS).await;
    restart_all(&cluster, 0).await;
    waits(&cluster, &job).await;
    clock_problems(&cluster, &[]).await;
}

#[test]
#[ignore = "left to .ci/full: waits for problems to begin and to end"]
async fn downtime_is_accepted_once_the_hosts_have_corrected_their_date() {
    for (nodes, wrong_ms, code) in [
        (1, 7 * DAY_MS, "clock_behind"),
        (3, 400 * DAY_MS, "clock_behind"),
        (3, -jiff::Timestamp::now().as_millisecond(), "clock_ahead"),
    ] {
        let cluster = start(nodes).await;
        let at_night = job_after(&cluster, "5h").await;
        let later = job_after(&cluster, "2d").await;
        restart_all(&cluster, wrong_ms).await;
        clock_problems(&cluster, &[code]).await;
        assert_eq!(cluster.invoke(1, cluster.root_key(), "job", "").await.unwrap().status, 200);
        waits(&cluster, &at_night).await;
        shift_all(&cluster, 10 * HOUR_MS);
        becomes_due(&cluster, &at_night).await;
        clock_problems(&cluster, &[]).await;
        waits(&cluster, &later).await;
    }
}

#[test]
#[ignore = "left to .ci/full: waits for problems to begin and to end"]
async fn a_long_outage_or_a_suspension_needs_the_command_that_the_problem_names() {
    for (is_restarted, days) in [(true, 45), (false, 3)] {
        let cluster = start(3).await;
        let job = job_after(&cluster, "2d").await;
        if is_restarted {
            restart_all(&cluster, days * DAY_MS).await
        } else {
            shift_all(&cluster, days * DAY_MS)
        }
        let problem = clock_problems(&cluster, &["clock_behind"]).await.remove(0);
        let words: Vec<&str> = problem.message.split('`').nth(1).unwrap().split(' ').collect();
        let date = words.last().unwrap();

        let client = cluster.client();
        let user = cluster.client_for("alice").await.unwrap();
        assert_eq!(user.confirm_date(date).await.unwrap_err().status(), Some(403));
        assert_eq!(client.confirm_date("2020-01-01").await.unwrap_err().status(), Some(409));
        cluster.clock(3).shift_ms(days * DAY_MS + HOUR_MS).unwrap();
        assert_eq!(client.confirm_date(date).await.unwrap_err().status(), Some(409), "the voters disagree");
        shift_all(&cluster, days * DAY_MS);
        client.resume().await.unwrap();
        waits(&cluster, &job).await;

        let mut command = Command::new(programs::built().join(words[0]));
        command.env("MUSTER_URL", cluster.url(2)).env("MUSTER_KEY", cluster.root_key());
        let output = command.args(&words[1..]).output().await.unwrap();
        let notes = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && notes.contains("this machine's date"), "{output:?}");
        becomes_due(&cluster, &job).await;
        clock_problems(&cluster, &[]).await;
        let audit = client.audit(None, None).await.unwrap();
        let record = audit.iter().find(|record| record.action == "cluster.clock").unwrap();
        assert_eq!(record.account.as_deref(), Some("root"));
    }
}

#[test]
#[ignore = "left to .ci/full: waits for problems to begin and to end"]
async fn one_host_with_a_wrong_date_serves_and_leads_by_the_clock_of_the_cluster() {
    let cluster = start(3).await;
    let job = job_after(&cluster, "1h").await;
    let expiring = CreateKey { expires_in_ms: Some(3_600_000), ..CreateKey::default() };
    let key = cluster.client().create_key("root", &expiring).await.unwrap().key;
    for wrong_ms in [2 * DAY_MS, 400 * DAY_MS, -jiff::Timestamp::now().as_millisecond()] {
        cluster.kill(1).unwrap();
        cluster.clock(1).shift_ms(wrong_ms).unwrap();
        cluster.restart(1).await.unwrap();
        assert_eq!(cluster.invoke(1, &key, "job", "").await.unwrap().status, 200);
        let leads = || async { cluster.client().transfer_leadership(Some(1)).await.context("not yet") };
        until("node 1 leads", leads).await.unwrap();
        assert_eq!(clock_problems(&cluster, &["clock_skewed"]).await[0].node, Some(1));
        waits(&cluster, &job).await;
        cluster.clock(1).shift_ms(0).unwrap();
        clock_problems(&cluster, &[]).await;
    }
}
