//! The invariants, one file each, and their registry. Each checks the evidence with its own code. A check must have enough
//! facts: with fewer than `least`, finding no violation proves nothing.

mod administration;
pub mod agreement;
mod availability;
mod calls;
mod completion;
mod durability;
mod exclusion;
mod executions;
mod false_alarms;
mod history;
mod launches;
mod leaks;
mod linearizability;
mod liveness;
mod outage;
mod outcomes;
mod overload;
mod own_writes;
mod panics;
mod progress;
mod readiness;
mod recency;
mod recovery;
mod replicas;
mod revocation;
pub mod schedules;
mod service;
mod starvation;
mod status;
mod successes;
mod tenant_files;
mod tenant_instances;
mod tenant_rows;
mod usage;
mod volume_losses;
mod volume_snapshots;
mod volume_writers;
mod volume_writes;

use serde::Serialize;

pub use usage::{UsageComparison, reconcile};

use super::evidence::Evidence;
use super::tenants::history::TenantHistory;

/// How many violations of an invariant are listed.
const SHOWN_MAX: usize = 20;

pub trait Invariant {
    fn name(&self) -> &'static str;

    /// The invariant in one sentence.
    fn statement(&self) -> &'static str;

    fn check(&self, run: &Evidence) -> Finding;

    /// Whether it can be checked if the run was [stopped early](super::evidence::FinalState::cut_short).
    fn judges_cut_short(&self) -> bool {
        false
    }
}

/// The result of an invariant's check.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Finding {
    pub violations: Vec<String>,
    /// The number of violations that are not listed.
    pub more: usize,
    /// The number of facts that were checked.
    pub examined: u64,
    /// With fewer facts, the result proves nothing.
    pub least: u64,
    /// Measurements for the report.
    pub notes: Vec<String>,
    /// What could not be checked, and why.
    pub untested: Vec<String>,
}

impl Finding {
    pub(super) fn needing(least: u64) -> Self {
        Finding { least, ..Finding::default() }
    }

    pub(super) fn violate(&mut self, text: impl Into<String>) {
        if self.violations.len() < SHOWN_MAX {
            self.violations.push(text.into())
        } else {
            self.more += 1;
        }
    }

    pub fn holds(&self) -> bool {
        self.violations.is_empty()
    }

    pub fn saw_enough(&self) -> bool {
        self.examined >= self.least
    }
}

/// What the invariants of tenants find in a history.
pub fn of_tenants(history: &TenantHistory) -> [Finding; 3] {
    [tenant_instances::judge(history), tenant_files::judge(history), tenant_rows::judge(history)]
}

/// All invariants.
pub fn all() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::new(durability::Durability),
        Box::new(linearizability::Linearizability),
        Box::new(recency::Recency),
        Box::new(history::History),
        Box::new(own_writes::OwnWrites),
        Box::new(replicas::Replicas),
        Box::new(agreement::Agreement),
        Box::new(usage::Usage),
        Box::new(executions::Executions),
        Box::new(calls::Calls),
        Box::new(completion::Completion),
        Box::new(exclusion::Exclusion),
        Box::new(schedules::Schedules),
        Box::new(volume_writes::VolumeWrites),
        Box::new(volume_snapshots::VolumeSnapshots),
        Box::new(volume_writers::VolumeWriters),
        Box::new(tenant_instances::TenantInstances),
        Box::new(tenant_files::TenantFiles),
        Box::new(tenant_rows::TenantRows),
        Box::new(revocation::Revocation),
        Box::new(administration::Administration),
        Box::new(outcomes::Outcomes),
        Box::new(leaks::Leaks),
        Box::new(launches::Launches),
        Box::new(service::Service),
        Box::new(overload::Overload),
        Box::new(starvation::Starvation),
        Box::new(progress::Progress),
        Box::new(readiness::Readiness),
        Box::new(outage::Outage),
        Box::new(recovery::Recovery),
        Box::new(availability::Availability),
        Box::new(status::Status),
        Box::new(false_alarms::FalseAlarms),
        Box::new(liveness::Liveness),
        Box::new(panics::Panics),
    ]
}
