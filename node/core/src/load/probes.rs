//! What the probes of an instance prove. Its host sends them, so no caller can make an instance look sick.

use serde::{Deserialize, Serialize};

/// The probes in a row that make a verdict. So if one instance fails while another passes, they have done so at the same
/// time, which an outage of both cannot produce, whenever it begins or ends.
const IN_A_ROW: u32 = 3;
/// The same for an instance that has requests. A server with one thread may still work for a caller who has left.
const MISSED_WHILE_BUSY: u32 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    Passed,
    /// The `readiness_path` has returned 500 or higher.
    Failed,
    /// There was no response, nor one to a request since the previous probe.
    Missed,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    #[default]
    Unknown,
    Passes,
    Fails,
    Hangs,
}

/// The latest probes of one instance.
#[derive(Clone, Copy, Debug, Default)]
pub struct Probes {
    last: Option<Probe>,
    in_a_row: u32,
}

impl Probes {
    pub fn record(&mut self, probe: Probe) {
        let before = if self.last.replace(probe) == Some(probe) { self.in_a_row } else { 0 };
        self.in_a_row = before.saturating_add(1);
    }

    pub fn last(self) -> Option<Probe> {
        self.last
    }

    pub fn in_a_row(self) -> u32 {
        self.in_a_row
    }

    /// For an instance without requests, that is as good as a crash.
    pub fn is_unresponsive(self) -> bool {
        self.last == Some(Probe::Missed) && self.in_a_row >= IN_A_ROW
    }

    /// `is_excused`: a caller still waits for a request that may be what blocks the server.
    pub fn verdict(self, is_excused: bool) -> Verdict {
        match self.last {
            Some(Probe::Passed) if self.in_a_row >= IN_A_ROW => Verdict::Passes,
            Some(Probe::Failed) if self.in_a_row >= IN_A_ROW => Verdict::Fails,
            Some(Probe::Missed) if self.in_a_row >= MISSED_WHILE_BUSY && !is_excused => Verdict::Hangs,
            _ => Verdict::Unknown,
        }
    }
}

impl Verdict {
    /// Why the instance is sick, if it is. `siblings`: the verdicts about the instances of its version.
    pub fn sickness(self, mut siblings: impl Iterator<Item = Verdict>) -> Option<&'static str> {
        match self {
            Verdict::Hangs => Some("it hangs: it responds neither to requests nor to probes"),
            Verdict::Fails if siblings.any(|sibling| sibling == Verdict::Passes) => Some(
                "it fails: its `readiness_path` keeps returning an error, unlike that of another instance",
            ),
            Verdict::Fails | Verdict::Passes | Verdict::Unknown => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(probes: impl IntoIterator<Item = char>) -> Probes {
        let mut known = Probes::default();
        for probe in probes {
            known.record(match probe {
                'p' => Probe::Passed,
                'f' => Probe::Failed,
                _ => Probe::Missed,
            });
        }
        known
    }

    #[test]
    fn verdicts_by_probes() {
        for (probes, is_excused, verdict, is_unresponsive) in [
            ("pp", false, Verdict::Unknown, false),
            ("fppp", false, Verdict::Passes, false),
            ("ffpff", false, Verdict::Unknown, false),
            ("pfff", true, Verdict::Fails, false),
            ("p----", false, Verdict::Unknown, true),
            ("p-----", false, Verdict::Hangs, true),
            ("p-----", true, Verdict::Unknown, true),
            ("-----p", false, Verdict::Unknown, false),
        ] {
            let known = after(probes.chars());
            assert_eq!(
                (known.verdict(is_excused), known.is_unresponsive()),
                (verdict, is_unresponsive),
                "{probes}"
            );
        }
    }

    /// Two instances are probed every ten ticks, with any offset.
    #[test]
    fn an_outage_of_all_instances_makes_none_sick() {
        for (offset, length) in (0..10).flat_map(|offset| (1..80).map(move |length| (offset, length))) {
            let outage = 45..45 + length;
            for now in 0..160 {
                let [first, second] = [0, offset].map(|first_at| {
                    let times = (first_at..=now).step_by(10);
                    after(times.map(|at| if outage.contains(&at) { 'f' } else { 'p' })).verdict(false)
                });
                let sick = [first, second].map(|own| own.sickness([first, second].into_iter()));
                assert_eq!(sick, [None; 2], "{offset} {outage:?} {now}");
            }
        }
    }
}
