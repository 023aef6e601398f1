//! No job is cut short, harmed by another one, or run out of turn.

use std::ops::Deref;
use std::time::Duration;

use anyhow::{Context, ensure};
use http::Method;
use muster_api::{CallState, FunctionSpec, InvocationStatus, Retry, Schedule, UsageDurability};
use muster_chaos::chaos::job_log::{JobLog, JobRun};
use muster_chaos::cluster::send;
use muster_chaos::{Access, Cluster, Settings, SharedCluster, functions};
use muster_client::{List, UsageQuery};
use muster_testing::wait::{DEADLINE, until};
use serde_json::json;
use tempfile::TempDir;

const KEY: [(&str, &str); 1] = [("ordering-key", "k")];

struct Site<C = Cluster> {
    cluster: C,
    log: JobLog,
    _dir: TempDir,
}

impl Site {
    async fn start(settings: Settings) -> Self {
        Site::on(Cluster::start(settings).await.unwrap())
    }
}

/// The methods apply [`Access::name`] to the names of functions.
impl<C: Deref<Target = Access>> Site<C> {
    fn on(cluster: C) -> Self {
        let dir = tempfile::tempdir().unwrap();
        Site { cluster, log: JobLog::in_folder(dir.path()).unwrap(), _dir: dir }
    }

    async fn deploy(&self, name: &str, change: impl FnOnce(&mut FunctionSpec)) -> FunctionSpec {
        let mut spec = self.log.reporting(functions::faulty("job"));
        spec.concurrency = 8;
        spec.retry = Retry { attempts: 2, min_wait_ms: 50, max_wait_ms: 100 };
        change(&mut spec);
        self.cluster.client().put_function(self.cluster.name(name), &spec).await.unwrap();
        self.cluster.await_applied().await.unwrap();
        spec
    }

    /// The status, and the invocation's id or the problem.
    async fn offer(&self, node: u64, target: &str, headers: &[(&str, &str)]) -> (u16, String) {
        let path = format!("/async-function/{}", self.cluster.name(target));
        let request = self.cluster.request(node, Method::POST, &path, Some(self.cluster.root_key()));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let response = send(request).await.unwrap();
        (response.status, response.problem.map(|problem| problem.detail).or(response.invocation_id).unwrap())
    }

    async fn send(&self, target: &str, headers: &[(&str, &str)]) -> String {
        let (status, id) = self.offer(1, target, headers).await;
        assert_eq!(status, 202, "{id}");
        id
    }

    async fn begun(&self, job: u64) {
        let run = || async { self.log.runs_of(job).pop().context("it has no run") };
        until(&format!("job {job} has begun"), run).await.unwrap();
    }

    async fn ends(&self, id: &str, state: CallState) -> InvocationStatus {
        let ended = || async {
            let found = self.cluster.client().invocation(id).await?;
            ensure!(found.ended_at.is_some(), "{found:?}");
            Ok(found)
        };
        let ended = until("the invocation has ended", ended).await.unwrap();
        assert_eq!(ended.state, state, "{ended:?}");
        ended
    }

    /// The runs of these jobs, which must not overlap.
    fn in_turn(&self, jobs: &[u64]) -> Vec<u64> {
        let runs: Vec<JobRun> = self.log.runs().into_iter().filter(|run| jobs.contains(&run.job)).collect();
        assert!(runs.is_sorted_by(|first, next| first.alive_us < next.began_us), "{runs:?}");
        runs.iter().map(|run| run.job).collect()
    }
}

#[test]
#[ignore = "left to .ci/full: races with a request of fixed duration"]
async fn a_job_outlasts_a_deployment_and_a_drain() {
    let site = Site::start(Settings::shipped().set("agent.drain_grace_ms", 100)).await;
    let client = site.cluster.client();
    let spec = site.deploy("f", |_| {}).await;
    let first = site.send("f?job=1&work_ms=8000", &[]).await;
    site.begun(1).await;
    client.restart_function("f", &spec).await.unwrap();
    client.drain_node(1).await.unwrap();
    let second = site.send("f?job=2&work_ms=2000", &[]).await;
    site.begun(2).await;
    assert!(client.nodes().await.unwrap()[0].async_invocations <= 1, "a drained node takes no job");
    for id in [first, second] {
        assert_eq!(site.ends(&id, CallState::Succeeded).await.attempts, 1);
    }
}

#[test]
#[ignore = "left to .ci/full: races with a request of fixed duration"]
async fn the_time_limit_begins_when_the_function_gets_the_request() {
    let site = Site::start(Settings::shipped().nodes(1)).await;
    site.deploy("f", |spec| {
        spec.timeout_ms = 4_000;
        spec.env.insert("LOAD_MS".into(), "3500".into());
    })
    .await;
    let id = site.send("f?job=1&work_ms=1000", &[]).await;
    assert_eq!(site.ends(&id, CallState::Succeeded).await.attempts, 1);
}

#[test]
#[ignore = "left to .ci/full: races with a request of fixed duration"]
async fn a_job_that_crashes_its_instance_harms_no_other() {
    let site = Site::start(Settings::shipped()).await;
    site.deploy("f", |spec| spec.scaling.max = 1).await;
    let mut healthy = Vec::new();
    for job in 1..=5 {
        healthy.push(site.send(&format!("f?job={job}&work_ms=1500"), &[]).await);
    }
    let poison = site.send("f?job=6&work_ms=100&mode=exit", &[]).await;
    site.ends(&poison, CallState::Dead).await;
    for id in healthy {
        assert!(site.ends(&id, CallState::Succeeded).await.attempts <= 2);
    }
    assert!(site.log.runs().iter().any(|run| !run.is_finished), "the crash has hit no other job");
}

#[test]
#[ignore = "left to .ci/full: races with a request of fixed duration"]
async fn the_next_job_waits_for_one_that_timed_out_or_was_cancelled() {
    let site = Site::start(Settings::shipped()).await;
    let client = site.cluster.client();
    let timeout = async {
        site.deploy("slow", |spec| spec.timeout_ms = 1_000).await;
        let first = site.send("slow?job=1&work_ms=2000", &KEY).await;
        let second = site.send("slow?job=2", &KEY).await;
        site.ends(&first, CallState::Dead).await;
        site.ends(&second, CallState::Succeeded).await;
        assert_eq!(site.in_turn(&[1, 2]), [1, 1, 2]);
    };
    let cancel = async |name: &str, job: u64, slots, headers| {
        site.deploy(name, |spec| spec.background.concurrency = slots).await;
        let first = site.send(&format!("{name}?job={job}&work_ms=5000"), headers).await;
        let second = site.send(&format!("{name}?job={}", job + 1), headers).await;
        site.begun(job).await;
        client.cancel(&first).await.unwrap();
        site.ends(&second, CallState::Succeeded).await;
        assert_eq!(site.in_turn(&[job, job + 1]), [job, job + 1]);
    };
    tokio::join!(timeout, cancel("keyed", 3, None, &KEY), cancel("single", 5, Some(1), &[]));
}

#[test]
#[ignore = "left to .ci/full: depends on real leases and failure detection"]
async fn order_holds_when_the_worker_or_the_host_is_killed() {
    let site = Site::start(Settings::shipped()).await;
    site.deploy("f", |spec| (spec.scaling.min, spec.scaling.max, spec.retry.attempts) = (1, 1, 9)).await;
    for (job, kills_host) in [(1, false), (3, true)] {
        site.cluster.client().wait_ready("f", DEADLINE).await.unwrap();
        let host = site.cluster.client().instances(Some("f")).await.unwrap()[0].node;
        let worker = site.cluster.others(host)[0];
        site.offer(worker, &format!("f?job={job}&work_ms=7000"), &KEY).await;
        let (_, next) = site.offer(worker, &format!("f?job={}", job + 1), &KEY).await;
        site.begun(job).await;
        let victim = if kills_host { host } else { worker };
        site.cluster.kill(victim).unwrap();
        site.ends(&next, CallState::Succeeded).await;
        assert_eq!(site.in_turn(&[job, job + 1]), [job, job, job + 1]);
        site.cluster.restart(victim).await.unwrap();
    }
}

#[test]
async fn a_job_begins_after_its_delay_or_at_its_time() {
    let site = Site::on(SharedCluster::join().await.unwrap());
    site.deploy("f", |_| {}).await;
    let sent_us = site.log.now_us();
    let at = jiff::Timestamp::now() + Duration::from_millis(2_100);
    for (job, header) in [(1, ("muster-delay", "2s")), (2, ("muster-not-before", &at.to_string()))] {
        site.send(&format!("f?job={job}"), &[header]).await;
    }
    let far = site.send("f?job=3", &[("muster-delay", "30d")]).await;
    for job in [1, 2] {
        site.begun(job).await;
        assert!(site.log.runs_of(job)[0].began_us >= sent_us + 1_990_000, "{job}");
    }
    let far = site.cluster.client().invocation(&far).await.unwrap();
    assert!(far.state == CallState::Queued && far.next_attempt_at > Some(at.to_string()), "{far:?}");
    let both = [("muster-delay", "1s"), ("muster-not-before", "2030-01-01T00:00:00Z")];
    for bad in
        [&[("muster-delay", "soon")][..], &[("muster-delay", "400d")], &[("muster-not-before", "5")], &both]
    {
        let (status, problem) = site.offer(1, "f", bad).await;
        assert!(status == 400 && problem.to_lowercase().contains(bad[0].0), "{status} {problem}");
    }
    let path = format!("/function/{}", site.cluster.name("f"));
    let waiting = site.cluster.request(1, Method::POST, &path, Some(site.cluster.root_key()));
    assert_eq!(send(waiting.header("muster-delay", "1h")).await.unwrap().status, 400);
}

#[test]
async fn what_can_never_run_is_not_redriven() {
    let site = Site::on(SharedCluster::join().await.unwrap());
    site.deploy("f", |_| {}).await;
    let client = site.cluster.client();
    let id = site.send("f?job=none", &[]).await;
    site.ends(&id, CallState::Dead).await;
    client.delete_function(site.cluster.name("f"), true).await.unwrap();
    let refused = client.redrive(&id).await.unwrap_err();
    assert!(refused.status() == Some(409) && refused.to_string().contains("was deleted"), "{refused}");
}

#[test]
async fn usage_is_committed_with_the_result() {
    let site = Site::on(SharedCluster::join().await.unwrap());
    site.deploy("f", |spec| spec.usage_durability = UsageDurability::Interval).await;
    let client = site.cluster.client();
    let query = UsageQuery { function: Some(site.cluster.name("f").into()), ..UsageQuery::default() };
    for count in 1..=10 {
        site.ends(&site.send(&format!("f?job={count}"), &[]).await, CallState::Succeeded).await;
        let usage = client.usage(&query).await.unwrap();
        assert_eq!(usage.iter().map(|row| row.invocations).sum::<u64>(), count);
    }
}

fn schedule(name: &str, cron: &str) -> Schedule {
    serde_json::from_value(json!({ "name": name, "cron": cron })).unwrap()
}

#[test]
async fn schedules_take_the_usual_spellings_and_are_listed_together() {
    let site = Site::on(SharedCluster::join().await.unwrap());
    let spellings = ["0/15 * * * *", "0 9 * * FRI-MON", "@every 5m", "CRON_TZ=Asia/Tokyo 0 9 * * *"];
    for (number, cron) in spellings.into_iter().enumerate() {
        site.deploy(&format!("f{number}"), |spec| spec.schedules = vec![schedule("s", cron)]).await;
    }
    let client = site.cluster.client();
    let mut all = client.page(&List::schedules(None), None, None).await.unwrap().items;
    all.retain(|one| site.cluster.owns(one.function.as_ref().unwrap()));
    assert_eq!(all.iter().map(|one| one.cron.as_str()).collect::<Vec<_>>(), spellings);
    assert!(
        all[3].function.as_deref() == Some(site.cluster.name("f3")) && all[3].next[0].contains("T00:00:00"),
        "{all:?}"
    );
    let alice = site.cluster.client_for(site.cluster.name("alice")).await.unwrap();
    assert_eq!(alice.page(&List::schedules(None), None, None).await.unwrap().items, []);
    let spec = FunctionSpec { schedules: vec![schedule("s", "*/90 * * * *")], ..functions::faulty("echo") };
    let refused = client.put_function(site.cluster.name("g"), &spec).await.unwrap_err().to_string();
    assert!(refused.contains("@every"), "{refused}");
}

#[test]
async fn a_manual_run_waits_for_the_previous_one() {
    let cluster = SharedCluster::join().await.unwrap();
    let function = cluster.name("f");
    let mut spec = FunctionSpec {
        concurrency: 8,
        schedules: vec![schedule("s", "@yearly")],
        ..functions::faulty("echo")
    };
    spec.env.insert("WORK_MS".into(), "60000".into());
    let client = cluster.client();
    client.put_function(function, &spec).await.unwrap();
    let first = client.run_schedule(function, "s").await.unwrap();
    let second = client.run_schedule(function, "s").await.unwrap();
    assert_eq!((first.state, second.state), (CallState::Running, CallState::Queued));
}
