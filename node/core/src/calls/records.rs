//! How the jobs of each function have ended, for its health and its metric of dead letters.

use serde::{Deserialize, Serialize};

use crate::ids::FunctionName;
use crate::layout::Since;
use crate::maps::Map;
use crate::units::{Millis, Timestamp};

/// After a success, fewer dead letters in a row may be the fault of their senders.
const FAILING_AFTER: u32 = 3;
/// How long a dead letter is news. Nobody can dismiss one, so it must not be a problem for as long as it is kept.
const NEWS_FOR: Millis = Millis::from_secs(3600);
/// The same until the next job succeeds, so that the failure of a nightly job shows in the morning.
const NEWS_WITHOUT_SUCCESS_FOR: Millis = Millis::from_secs(24 * 3600);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// The function's version, which the next two fields are about.
    version: u64,
    has_succeeded: bool,
    dead_in_a_row: u32,
    dead: u64,
    #[serde(with = "Since::<19>")]
    died_at: Option<Timestamp>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRecords(Map<FunctionName, Record>);

impl JobRecords {
    /// How many of a version's latest jobs have died, if that suggests that the next one will die too.
    pub fn failing(&self, function: &FunctionName, version: u64) -> Option<u32> {
        let record = self.0.get(function).filter(|record| record.version == version)?;
        (record.dead_in_a_row >= FAILING_AFTER || !record.has_succeeded).then_some(record.dead_in_a_row)
    }

    /// The dead letters that each function has had, if any.
    pub fn dead(&self) -> impl Iterator<Item = (&FunctionName, u64)> {
        self.0.iter().map(|(name, record)| (name, record.dead)).filter(|(_, dead)| *dead > 0)
    }

    /// When the latest job of a function died, if that was recently.
    pub fn recent_death(&self, function: &FunctionName, now: Timestamp) -> Option<Timestamp> {
        let record = self.0.get(function)?;
        let lasts = if record.dead_in_a_row > 0 { NEWS_WITHOUT_SUCCESS_FOR } else { NEWS_FOR };
        record.died_at.filter(|at| now < *at + lasts)
    }

    /// `at` is `None` while the cluster version cannot store it.
    pub(crate) fn count(
        &mut self,
        function: &FunctionName,
        version: u64,
        has_succeeded: bool,
        at: Option<Timestamp>,
    ) {
        let before = self.0.get(function).copied().unwrap_or_default();
        let own = if before.version == version {
            before
        } else {
            Record { version, has_succeeded: false, dead_in_a_row: 0, ..before }
        };
        let after = if has_succeeded {
            Record { has_succeeded, dead_in_a_row: 0, ..own }
        } else {
            Record {
                dead_in_a_row: own.dead_in_a_row.saturating_add(1),
                dead: own.dead + 1,
                died_at: at,
                ..own
            }
        };
        if after != before {
            self.0.insert(function.clone(), after);
        }
    }

    pub(crate) fn forget(&mut self, function: &FunctionName) {
        self.0.remove(function);
    }
}
