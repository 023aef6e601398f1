//! The core that the programs of a host share while they load. A program needs the milliseconds in its variable [`LOAD_CPU_MS`].

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use muster_core::ids::InstanceId;
use muster_core::load::cpu::ThreadTimes;

pub const LOAD_CPU_MS: &str = "LOAD_CPU_MS";

#[derive(Debug, Default)]
pub(super) struct Loading {
    /// With the microseconds that each still needs.
    programs: BTreeMap<InstanceId, (u64, ThreadTimes)>,
    at_ms: u128,
}

impl Loading {
    pub(super) fn begin(&mut self, id: InstanceId, env: &BTreeMap<String, String>) {
        let Some(cpu_ms) = env.get(LOAD_CPU_MS).and_then(|text| text.parse::<u64>().ok()) else { return };
        self.advance();
        self.programs.insert(id, (cpu_ms * 1_000, ThreadTimes::default()));
    }

    pub(super) fn end(&mut self, id: InstanceId) {
        self.advance();
        self.programs.remove(&id);
    }

    /// `None` if it has loaded.
    pub(super) fn times(&mut self, id: InstanceId) -> Option<ThreadTimes> {
        self.advance();
        self.programs.get(&id).map(|(_, times)| *times)
    }

    fn advance(&mut self) {
        // `wall_ms` stands still on a host whose clock was set back to before the start of the simulation.
        let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
        while self.at_ms < now_ms && !self.programs.is_empty() {
            let share_us = 1_000 / self.programs.len() as u64;
            self.programs.retain(|_, (needed_us, times)| {
                times.ran_us += share_us;
                times.waited_us = times.waited_us + 1_000 - share_us;
                times.ran_us < *needed_us
            });
            self.at_ms += 1;
        }
        self.at_ms = now_ms;
    }
}
