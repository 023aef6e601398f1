//! The gateway over real sockets: one to three gateways in one process. Their state is built by applying real commands,
//! and small HTTP servers are the functions.

#![expect(clippy::unwrap_used, reason = "a helper that fails fails its test")]

mod cluster;
mod function;
mod handler;

mod access;
mod affinity;
mod ahead;
mod answers;
mod callers;
mod compression;
mod early_hints;
mod failures;
mod host_queue;
mod kept_decisions;
mod leaving;
mod limits;
mod paths;
mod pausing;
mod privacy;
mod protocols;
mod queueing;
mod quick_choice;
mod refusals;
mod replicated;
mod request_log;
mod reuse;
mod revocation;
mod scaling;
mod streams;
mod tcp;
mod tenants;
mod units;
mod unread_data;
mod usage;
mod versions;
