//! Finds out whether a container that was ended by SIGKILL ran out of memory.
//!
//! Docker learns that the kernel killed a process for lack of memory separately from the exit. There are three cases:
//!
//! * The message comes before the exit. Then the container's state has it.
//! * It comes after the exit, as on a busy host. Then Docker sends an event, but the state never has it.
//! * It is lost, because the container's cgroup was removed first. Then the kernel's counter of such kills, which is
//!   for the whole host, has grown recently, and Docker has no record that somebody killed the container.
//!
//! In a test with 480 containers on a busy host, five messages came up to 0.4 s late and one was lost.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use bollard::Docker;
use bollard::models::EventMessage;
use bollard::query_parameters::EventsOptionsBuilder;
use futures_util::StreamExt;
use parking_lot::Mutex;

use crate::instance::Exit;

const SIGKILL: i32 = 9;
/// How long after an exit Docker may report its cause.
pub(super) const REPORT_DEADLINE: Duration = Duration::from_secs(2);
/// Recent kills are those in this period. A new exit is always younger, even on a busy host.
const RECENT: Duration = Duration::from_secs(30);
/// The least time between two samples of the counter.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Where Linux has the counter.
const COUNTERS: &str = "/proc/vmstat";
const COUNTER: &str = "oom_kill ";

/// The events of Docker that matter here.
const OOM: &str = "oom";
const KILL: &str = "kill";
const DESTROY: &str = "destroy";

/// Watches the kernel's counter.
#[derive(Debug, Default)]
pub(super) struct KillCounter(Mutex<History>);

impl KillCounter {
    /// To be called regularly, and once before any container can have ended.
    pub(super) fn sample(&self) {
        if let Some(kills) = kills() {
            self.0.lock().add(Instant::now(), kills);
        }
    }

    /// Whether the kernel has recently killed a process for lack of memory. `None` if there are too few samples.
    pub(super) fn has_grown(&self) -> Option<bool> {
        self.0.lock().has_grown(Instant::now(), kills()?)
    }
}

/// Samples of the last [`RECENT`], and one before.
#[derive(Debug, Default)]
struct History(VecDeque<(Instant, u64)>);

impl History {
    fn add(&mut self, now: Instant, kills: u64) {
        if self.0.back().is_some_and(|(last, _)| now.saturating_duration_since(*last) < SAMPLE_INTERVAL) {
            return;
        }
        self.0.push_back((now, kills));
        while self.0.get(1).is_some_and(|(at, _)| now.saturating_duration_since(*at) >= RECENT) {
            self.0.pop_front();
        }
    }

    fn has_grown(&self, now: Instant, kills: u64) -> Option<bool> {
        let (since, before) = *self.0.front()?;
        if kills > before {
            Some(true)
        } else {
            (now.saturating_duration_since(since) >= RECENT).then_some(false)
        }
    }
}

/// The number of processes that the kernel has killed for lack of memory since it was started. `None` if it does not
/// say.
fn kills() -> Option<u64> {
    let counters = std::fs::read_to_string(COUNTERS).ok()?;
    counters.lines().find_map(|line| line.strip_prefix(COUNTER))?.trim().parse().ok()
}

/// Whether the cause of an exit must be looked up: SIGKILL can come from the kernel or from an operator.
pub(super) fn is_unclear(exit: &Exit, has_grown: Option<bool>) -> bool {
    exit.signal == Some(SIGKILL) && !exit.oom_killed && has_grown != Some(false)
}

/// Completes an exit with its cause. Waits up to [`REPORT_DEADLINE`] for Docker.
pub(super) async fn explain(docker: &Docker, id: &str, exit: Exit, has_grown: Option<bool>) -> Exit {
    let reported = tokio::time::timeout(REPORT_DEADLINE, reported(docker, id)).await;
    // Without a report, the kernel's counter decides.
    let oom_killed = reported.ok().flatten().or(has_grown).unwrap_or_default();
    Exit { oom_killed, ..exit }
}

/// Reads past and new events of a container until one shows what killed it. `None` if no such event can come any more.
async fn reported(docker: &Docker, id: &str) -> Option<bool> {
    let filters = HashMap::from([
        ("type", vec!["container"]),
        ("container", vec![id]),
        ("event", vec![OOM, KILL, DESTROY]),
    ]);
    // All events that Docker still has. A time of this host would not do, since Docker's clock may differ.
    let options = EventsOptionsBuilder::new().since("0").filters(&filters).build();
    let mut events = std::pin::pin!(docker.events(Some(options)));
    while let Some(Ok(event)) = events.next().await {
        match event.action.as_deref() {
            Some(OOM) => return Some(true),
            Some(KILL) if signal(&event).as_deref() == Some("9") => return Some(false),
            Some(DESTROY) => return None,
            _ => {}
        }
    }
    None
}

fn signal(event: &EventMessage) -> Option<String> {
    event.actor.as_ref()?.attributes.as_ref()?.get("signal").cloned()
}

#[cfg(test)]
mod tests;
