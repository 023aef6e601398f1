//! Pauses idle instances. They keep their memory and use no CPU time. The next request resumes them.

use std::collections::HashMap;
use std::time::Duration;

use muster_core::ids::InstanceId;
use muster_core::observation::InstanceLoad;
use tokio::time::{Instant, sleep};

use crate::queue::instances::{Entry, Instances};

/// The shortest and the longest time between two checks.
const CHECK_EVERY: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));

/// Since when an instance is idle.
struct IdlePeriod {
    /// Requests that it had completed by then.
    completed: u64,
    since: Instant,
    /// It was paused since then, or pausing it was tried.
    handled: bool,
}

impl Instances {
    /// Pauses each instance that was idle for this long, until the future is dropped. To be called once, after
    /// [`set_pauser`](Self::set_pauser).
    pub async fn pause_idle(&self, after: Duration) {
        let every = (after / 4).clamp(CHECK_EVERY.0, CHECK_EVERY.1);
        let mut known = HashMap::new();
        loop {
            sleep(every).await;
            for Entry { instance, .. } in self.idle_for(after, &mut known) {
                instance.pause(&self.metrics, || instance.is_busy(None)).await;
            }
        }
    }

    /// The counters of an instance that is awake and has no request.
    pub fn idle_load(&self, id: InstanceId) -> Option<InstanceLoad> {
        self.get(id)?.pool.loads().into_iter().find(|load| load.instance == id && load.in_flight == 0)
    }

    /// The instances that were idle for this long. Each is returned once, until it serves another request.
    fn idle_for(&self, after: Duration, known: &mut HashMap<InstanceId, IdlePeriod>) -> Vec<Entry> {
        let loads = self.loads().into_iter().filter(|load| load.in_flight == 0);
        let completed: HashMap<InstanceId, u64> = loads.map(|load| (load.instance, load.completed)).collect();
        known.retain(|id, idle| completed.get(id) == Some(&idle.completed));
        let now = Instant::now();
        let works_alone = |id| self.pauser.get().is_some_and(|pauser| pauser.works_alone(id));
        let mut due = Vec::new();
        for (id, completed) in completed {
            let idle = known.entry(id).or_insert(IdlePeriod { completed, since: now, handled: false });
            if !idle.handled && now.duration_since(idle.since) >= after && !works_alone(id) {
                idle.handled = true;
                due.extend(self.get(id));
            }
        }
        due
    }
}
