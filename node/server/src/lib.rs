//! One node of a cluster. This crate wires the roles together; `node/README.md` maps the crates that implement them.
//!
//! Begin with [`Node`], which starts and stops everything, and [`services`], which connects all parts except the
//! listeners:
//!
//! * `control_plane` gives the gateway access to the replicated state, and `environment` gives the agent what instances are told.
//! * `listeners`, `cluster_tls`, `function_calls` and `credentials` connect the node with clients, instances and other nodes.
//! * `bootstrap` creates a cluster with its `invitations`, `join` adds this node to one, and `decommission` removes it.
//! * `handover` has the instances replaced before the node stops, and `watchdog` lets systemd restart a node that hangs.
//! * `rebuild` replaces wrong data, and `lost_certificate` the node's certificate.
//! * `copies` keeps packages, request bodies and keys for secrets on every voter, and `backups` writes the daily backups.
//! * `disk` and `open_files` reserve resources for the node itself, and `upkeep` reports what runs out or keeps failing.
//!
//! [`command_line`] is the entry point of `muster-node`. `install` sets up a host, and `doctor` checks one, with the node's
//! `self_report`. `offline` and `admin_key` implement the commands that work on a node's data.

mod admin_key;
mod backups;
mod bootstrap;
mod cluster_tls;
pub mod command_line;
mod config;
mod control_plane;
mod copies;
mod credentials;
mod decommission;
mod disk;
mod disk_probe;
mod doctor;
mod environment;
mod function_calls;
mod handover;
mod install;
mod invitations;
mod join;
mod listeners;
mod lost_certificate;
mod node;
mod offline;
mod open_files;
mod own_address;
mod rebuild;
mod self_report;
pub mod services;
mod settings;
mod signals;
mod upkeep;
mod watchdog;

pub use config::Config;
pub use muster_agent::engines;
pub use node::Node;
