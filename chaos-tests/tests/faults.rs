//! Functions that misbehave: callers get an error in time, launches back off, and other functions are not affected.

use std::time::Duration;

use anyhow::{Context, ensure};
use muster_api::InvocationState::{self, NotStarted, Started, Unknown};
use muster_chaos::cluster::InstanceSignal;
use muster_chaos::load::Load;
use muster_chaos::{Cluster, Settings, SharedCluster, functions};
use muster_testing::wait::{DEADLINE, stays, until};

/// Covers the queue, the start and the execution.
const TIMEOUT_MS: u64 = 3_000;
/// For functions that must start to execute a request: on a busy machine, their launch takes a large part of it.
const LONG_TIMEOUT_MS: u64 = 10_000;
/// The deadline for a response: far above these timeouts, and below the default one of 30 s.
const RESPONDS_WITHIN: Duration = Duration::from_secs(25);

/// The documented pause after the first failure. It doubles after each further one.
const PAUSE_FIRST_MS: i64 = 500;

fn millis(time: &str) -> i64 {
    time.parse::<jiff::Timestamp>().unwrap().as_millisecond()
}

struct Fault {
    mode: &'static str,
    status: u16,
    state: InvocationState,
    /// A text in the error.
    detail: &'static str,
}

impl Fault {
    fn timeout_ms(&self) -> u64 {
        if self.state == NotStarted { TIMEOUT_MS } else { LONG_TIMEOUT_MS }
    }
}

#[test]
#[ignore = "left to .ci/full: depends on short timeouts"]
async fn every_failure_is_reported_in_time_and_affects_no_other_function() {
    let cluster = Cluster::start(Settings::default()).await.unwrap();
    let admin = cluster.client();
    let mut healthy = functions::faulty("echo");
    healthy.scaling.min = 1;
    admin.put_function("healthy", &healthy).await.unwrap();
    let faults = [
        Fault { mode: "crash", status: 502, state: NotStarted, detail: "code 3" },
        Fault { mode: "never-ready", status: 502, state: NotStarted, detail: "ready" },
        Fault { mode: "exit-mid-request", status: 502, state: Started, detail: "" },
        Fault { mode: "nonsense", status: 502, state: Started, detail: "" },
        Fault { mode: "hang", status: 504, state: Started, detail: "deadline" },
    ];
    for fault in &faults {
        let mut spec = functions::faulty(fault.mode);
        spec.timeout_ms = fault.timeout_ms();
        if fault.state == NotStarted {
            spec.startup_timeout_ms = 300;
        }
        admin.put_function(fault.mode, &spec).await.unwrap();
    }
    admin.wait_ready("healthy", DEADLINE).await.unwrap();
    cluster.await_applied().await.unwrap();

    let entry = cluster.entry(1, cluster.root_key());
    let meanwhile = Load::start(2, Duration::from_millis(20), move |_, _| {
        let entry = entry.clone();
        async move { entry.invoke("healthy", "").await.map(|answer| answer.status).map_err(|e| e.to_string()) }
    });
    let calls =
        faults.iter().zip([1, 2, 3].into_iter().cycle()).map(|(fault, n)| answered(&cluster, fault, n));
    futures_util::future::join_all(calls).await;
    let outcomes = meanwhile.stop().await;
    assert!(outcomes.len() > 20, "{} requests to the healthy function", outcomes.len());
    let failed: Vec<_> = outcomes.iter().filter(|o| o.value != Ok(200)).collect();
    assert!(failed.is_empty(), "{failed:?}");
}

async fn answered(cluster: &Cluster, fault: &Fault, n: u64) {
    let Fault { mode, status, state, detail } = fault;
    let invoked = tokio::time::timeout(RESPONDS_WITHIN, cluster.invoke(n, cluster.root_key(), mode, "hello"));
    let answer = invoked.await.expect(mode).unwrap();
    let problem = answer.problem.clone().unwrap_or_else(|| panic!("{mode}: {answer:?}"));
    // If the launch has not failed often enough yet, the request may also time out.
    let overdue = *state == NotStarted && answer.status == 504;
    assert!(answer.status == *status || overdue, "{mode}: {problem:?}");
    assert_eq!(problem.invocation_state, Some(*state), "{mode}: {problem:?}");
    assert!(overdue || problem.detail.contains(detail), "{mode}: {problem:?}");
    assert!(problem.invocation_id.is_some() && problem.invocation_id == answer.invocation_id, "{mode}");
}

/// An incomplete response of a function must not look complete.
#[test]
async fn a_truncated_response_does_not_look_complete() {
    let cluster = SharedCluster::join().await.unwrap();
    let truncate = cluster.name("truncate");
    cluster.client().put_function(truncate, &functions::faulty("truncate")).await.unwrap();
    cluster.await_applied().await.unwrap();
    for n in cluster.numbers() {
        // Either an error or a closed connection is correct.
        match cluster.invoke(n, cluster.root_key(), truncate, "").await {
            Err(error) => assert!(error.is_body() || error.is_decode() || error.is_request(), "{error:?}"),
            Ok(answer) => {
                let reported = matches!(answer.state(), Some(Started | Unknown));
                assert!(answer.status == 502 && reported, "{answer:?}");
            }
        }
    }
}

#[test]
#[ignore = "left to .ci/full: depends on short timeouts"]
async fn failed_launches_back_off_and_show_the_reason() {
    let cluster = Cluster::start(Settings::default()).await.unwrap();
    let admin = cluster.client();
    let cases = [("crash", "exited with code 3"), ("never-ready", "ready")];
    for (mode, _) in cases {
        let mut spec = functions::faulty(mode);
        spec.startup_timeout_ms = 300;
        spec.scaling.min = 1;
        admin.put_function(mode, &spec).await.unwrap();
    }
    let failing = || async {
        for (mode, reason) in cases {
            let function = admin.function(mode).await?;
            ensure!(function.health == "crash_loop", "{mode}: {}", function.health);
            let why = function.last_failure.unwrap_or_default();
            ensure!(why.contains(reason), "{mode}: {why}");
            ensure!(function.retry_at.is_some(), "{mode} does not say when it is tried again");
        }
        Ok(())
    };
    until("the functions are seen to be in a crash loop", failing).await.unwrap();

    // The pauses are 0.5, 1, 2, … seconds, regardless of the time until each failure.
    let ever_rarer = || async {
        for (mode, _) in cases {
            let mut launched = cluster.instances_ever(mode).await?;
            launched.sort_by_key(|i| millis(&i.launched_at));
            ensure!(launched.iter().all(|i| i.phase != "ready"), "{mode}: {launched:?}");
            let failed = launched.iter().filter(|i| i.phase == "failed").count();
            ensure!(failed >= 3, "{mode}: {failed} failures until it was a crash loop");
            let mut least = PAUSE_FIRST_MS;
            for two in launched.windows(2).filter(|two| two[0].phase == "failed") {
                let ended = two[0].ended_at.as_deref().context("it has ended")?;
                let pause = millis(&two[1].launched_at) - millis(ended);
                ensure!(pause >= least, "{mode}: a pause of {pause} ms, not {least} ms: {two:?}");
                least *= 2;
            }
        }
        Ok(())
    };
    stays("the pauses between launches grow", Duration::from_secs(3), ever_rarer).await.unwrap();
    for (mode, reason) in cases {
        // Callers do not wait for an instance that will not start: that would end with 504.
        let answer = cluster.invoke(2, cluster.root_key(), mode, "").await.unwrap();
        assert_eq!((answer.status, answer.state()), (502, Some(NotStarted)), "{answer:?}");
        assert!(answer.retry_after.is_some(), "{mode}: no Retry-After");
        assert!(answer.problem.unwrap().detail.contains(reason), "{mode}");
        let ended = cluster.instances_ever(mode).await.unwrap();
        let reasons = ended.iter().filter_map(|i| i.reason.as_deref()).filter(|why| why.contains(reason));
        assert!(reasons.count() >= 3, "{mode}: {ended:?}");
        let decisions = admin.decisions(Some(mode)).await.unwrap();
        assert!(decisions.iter().any(|d| d.action == "hold" && d.reason.contains(reason)), "{decisions:?}");
    }

    // After a fix, the earlier failures do not matter.
    let mut mended = functions::faulty("echo");
    mended.scaling.min = 1;
    admin.put_function("crash", &mended).await.unwrap();
    cluster.await_applied().await.unwrap();
    assert_eq!(admin.function("crash").await.unwrap().retry_at, None, "the next launch is still delayed");
    let answer = cluster.invoke(3, cluster.root_key(), "crash", "").await.unwrap();
    assert_eq!(answer.status, 200, "{answer:?}");
    assert_eq!(admin.function("crash").await.unwrap().health, "ok");
}

/// One instance has no callers, and the callers of the other one get no response. Both hang, which only shows in their
/// silence.
#[test]
#[ignore = "left to .ci/full: depends on short timeouts"]
async fn hanging_instances_are_replaced() {
    let cluster = Cluster::start(Settings::default().set("agent.probe_every_ms", 200)).await.unwrap();
    let admin = cluster.client();
    let mut spec = functions::faulty("echo");
    spec.readiness_path = Some("/ready".into());
    spec.scaling.min = 1;
    spec.scaling.max = 1;
    spec.concurrency = 1;
    spec.timeout_ms = 1_000;
    for name in ["idle", "asked", "well"] {
        admin.put_function(name, &spec).await.unwrap();
        admin.wait_ready(name, DEADLINE).await.unwrap();
    }
    cluster.await_applied().await.unwrap();
    let before = cluster.running_instances().await.unwrap();
    let entry = cluster.entry(1, cluster.root_key());
    let asking = Load::start(2, Duration::from_millis(10), move |_, _| {
        let entry = entry.clone();
        async move { entry.invoke("asked", "").await.map(|answer| answer.status) }
    });
    for running in before.iter().filter(|running| running.function != "well") {
        assert!(cluster.signal_instance(running, InstanceSignal::Freeze).await.unwrap());
    }
    let replaced = || async {
        for running in &before {
            let ever = cluster.instances_ever(&running.function).await?;
            let old = ever.iter().find(|i| i.id == running.instance).context("the old one is not listed")?;
            if running.function == "well" {
                ensure!(old.phase == "ready", "{old:?}");
                continue;
            }
            // The first is found by a probe, the second by its request, which still runs long after the deadline.
            let (phase, why) = match running.function.as_str() {
                "idle" => ("failed", "no longer responds"),
                _ => ("stopped", "long after the request's deadline"),
            };
            ensure!(old.phase == phase && old.reason.as_deref().unwrap_or_default().contains(why), "{old:?}");
            ensure!(ever.iter().any(|i| i.phase == "ready" && i.id != old.id), "{ever:?}");
        }
        Ok(())
    };
    until("both are replaced", replaced).await.unwrap();
    let served = || async {
        for name in ["idle", "asked"] {
            let answer = cluster.invoke(2, cluster.root_key(), name, "").await?;
            ensure!(answer.status == 200, "{name}: {answer:?}");
        }
        Ok(())
    };
    until("both serve", served).await.unwrap();
    asking.stop().await;
    let left = || async {
        let instances = cluster.running_instances().await?;
        ensure!(instances.len() == 3, "{instances:?}");
        Ok(())
    };
    until("the old instances have left nothing behind", left).await.unwrap();
}
