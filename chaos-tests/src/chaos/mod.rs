//! Chaos runs: a real cluster, a seeded workload, faults, a history of all operations, and a verdict.
//!
//! A run goes through these modules: [`plan`] derives faults and operations from the seed; [`workload`] and [`nemesis`]
//! execute them; [`history`] records each operation ([`op`]); [`evidence`] is everything that was recorded;
//! [`invariants`] check it; [`report`] and [`page`] present the result. [`run`] connects them.
//! [`volume`] and [`tenants`] are further workloads, which only some runs have.
//!
//! * To add a fault, add a file to [`faults`] and a line to its registry.
//! * To add an invariant, add a file to [`invariants`] and a line to its registry.
//!
//! **Invariant.** The invariants share no code with the node. They know only the API's types and the documentation.
//!
//! **Invariant.** Every operation is recorded before it is sent. If its outcome is unknown, it stays unknown: nothing
//! guesses it later.

pub mod background;
pub mod catalog;
pub mod clients;
pub mod collect;
mod deadline;
pub mod disturbance;
pub mod evidence;
pub mod execute;
pub mod execution_log;
pub mod faults;
pub mod figures;
pub mod history;
pub mod instance_counts;
pub mod invariants;
pub mod job_log;
pub mod jobs;
pub mod machine;
pub mod members;
pub mod nemesis;
pub mod op;
pub mod page;
pub mod plan;
pub mod recorder;
pub mod report;
mod revocations;
pub mod rng;
pub mod run;
pub mod soak;
pub mod status;
pub mod summary;
#[cfg(test)]
mod synthetic;
pub mod tenants;
pub mod volume;
mod watch;
pub mod workload;
