//! The tests of whole clusters. They are one program: it is linked once, and tests of different files run at the same time.

#![expect(clippy::unwrap_used, reason = "test code may panic")]

#[macro_use]
extern crate muster_testing;

mod access;
mod agreement;
mod backups;
mod batches;
mod billing;
mod blobs;
mod calls;
mod clock;
mod copies;
mod credit;
mod defaults;
mod deploy;
mod drill;
mod error_codes;
mod failover;
mod faults;
mod function_calls;
mod functions;
mod harness;
mod idle_pause;
mod images;
mod installed;
mod invocations;
mod isolation;
mod jobs;
mod lists;
mod local_cluster;
mod logs;
mod long_requests;
mod membership;
mod needs;
mod network;
mod packages;
mod partition;
mod paused;
mod power;
mod problems;
mod rebuild;
mod recent_requests;
mod recovery;
mod references;
mod rejoin;
mod releases;
mod requests;
mod revocation;
mod rotation;
mod scaling;
mod secrets;
mod series;
mod slow;
mod status;
mod steady;
mod tenants;
mod upgrade;
mod usage;
mod versions;
mod without_quorum;

fn main() -> std::process::ExitCode {
    muster_chaos::cluster::keeper::run_if_requested().unwrap_or_else(|| muster_testing::run("tests"))
}
