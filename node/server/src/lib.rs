//! The program `muster-node`: one node of a cluster.
//!
//! Begin with [`node`], which starts and stops everything, and [`services`], which connects all parts except the
//! listeners:
//!
//! * `control_plane` gives the gateway access to the replicated state; `http` is the admin API.
//! * `agent` makes the instances on this host match the replicated assignment; `host` and `host_engines` describe the
//!   host.
//! * `calls` runs invocations in the background; `events` reads CloudEvents.
//! * `controller` is the leader's control loop: collect reports, plan, propose.
//! * `metering` records usage in the ledger, and `quotas` enforces the limits on calls.
//! * `images` and `packages` provide what functions are deployed from; `logs` reads what instances write.
//! * `secrets` encrypts what functions must keep secret; `function_calls` lets instances invoke other functions.
//! * `bootstrap` creates a cluster, `join` adds this node to one, and `decommission` removes it.
//! * `copies` keeps packages, request bodies and keys for secrets on every voter.
//! * `listeners`, `peer` and `credentials` connect the node with clients and other nodes.
//! * `acme` obtains certificates for host names; `telemetry` exports traces and the output of functions.
//! * `disk` and `open_files` reserve resources for the node itself.
//!
//! [`command_line`] is the program's entry point. `install` sets up a host.
//! `offline` and `admin_key` implement the commands that work on a
//! node's data. Consensus, the store, the engines and the invocation path are separate crates.

mod acme;
mod admin_key;
mod agent;
mod bootstrap;
mod calls;
pub mod command_line;
mod config;
mod control_plane;
mod controller;
mod copies;
mod credentials;
mod decommission;
mod disk;
pub mod engines;
mod events;
mod function_calls;
mod host;
mod host_engines;
mod http;
mod images;
mod install;
mod join;
mod key_uses;
mod last_alive;
mod listeners;
mod log_output;
mod logs;
mod metering;
mod node;
mod offline;
mod oidc;
mod open_files;
mod packages;
mod peer;
mod quotas;
mod random;
mod secrets;
pub mod services;
mod shares;
mod signals;
mod socket;
mod telemetry;
mod web_client;
mod while_allowed;

pub use config::Config;
pub use node::Node;
