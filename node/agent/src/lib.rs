//! Everything that a node does as the host of instances.
//!
//! * [`Agent`] makes the instances on this host match the replicated assignment.
//! * [`images`] and [`packages`] provide what functions are deployed from; [`logs`] reads what instances write.
//! * [`volumes`] keeps the files that outlive instances.
//! * [`commands`] reaches the commands that run in one-off instances.
//! * [`host`] describes the host to the cluster, and [`HostEngines`] connects to its [`engines`].
//! * [`isolation`] decides whether an engine may run.
//! * [`proof`] tries what the host offers.
//! * [`interpreters`] finds the host's Python, Node and Ruby.
//! * [`sleep_storage`] sets up the swap for sleeping instances.
//! * [`last_alive`] records when the node last ran.

pub mod commands;
pub mod config;
pub mod engines;
mod environment;
pub mod host;
mod host_engines;
mod host_names;
pub mod images;
mod instances;
pub mod interpreters;
pub mod isolation;
pub mod last_alive;
mod listeners;
pub mod logs;
pub mod packages;
pub mod proof;
pub mod sleep_storage;
pub mod volumes;
mod work;

pub use environment::Environment;
pub use host_engines::{HostEngines, SANDBOX_DIR};
pub use instances::{Agent, Context, Launches, Sleepers};
