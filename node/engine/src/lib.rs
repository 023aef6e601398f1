//! Engines, which run the instances of functions on a host. A node's agent uses them to start and stop instances as the
//! cluster's state says.
//!
//! Read in this order: the trait [`Engine`], [`instance`] (its arguments and results), [`error`], then the
//! engines. [`SandboxEngine`] runs images and commands in containers of its own, and [`DockerEngine`] in those of Docker.
//! They survive a restart of the node. [`ProcessEngine`] runs
//! commands as child processes, which end with the node. [`readiness`] waits until an instance can serve requests,
//! [`listening`] finds out why one does not, [`server_search`] finds a server that listens elsewhere, [`recovery`] waits for a database,
//! `adapter` starts programs that are not servers, [`logs`] keeps the output of instances, [`images`] has the rules for
//! images, [`Reach`] says which services and hosts an instance may connect to, [`package`] unpacks uploaded packages, and [`disk`] reserves disk space for the node.
//! A [`Mount`] is a volume that an instance gets, and [`InstanceFiles`] are those that it writes elsewhere.
//! A [`guard`] freezes the instances with volumes when their node no longer renews their leases.
//! [`activity`] shows whether an instance still works, and `waking` resumes it without alarming its supervisor.
//! [`paging`] moves the memory of sleeping instances to swap and back. The network of instances is in
//! [`muster_hostnet`], and the client for registries in [`muster_registry`].
//!
//! **Invariant.** An engine makes no decisions: which instance runs, and for how long, is an argument. All its state
//! can be rebuilt from the host by [`Engine::list`]. So after a lost reply or a restart of the node, the agent simply
//! repeats its calls.

pub mod activity;
mod adapter;
mod cgroup;
mod cpu;
mod docker;
mod engine;
pub mod error;
pub mod guard;
pub mod health;
pub mod images;
pub mod instance;
pub mod listening;
pub mod logs;
mod output;
pub mod package;
pub mod paging;
mod process;
mod procfs;
pub mod readiness;
pub mod recovery;
mod reuse_probe;
mod sandbox;
mod secret_env;
mod secrets;
pub mod server_search;
mod stop_signal;
mod volumes;
mod waking;
pub mod watchdog;
mod written;

pub use cgroup::{CgroupLimits, cgroup_limits};
pub use cpu::CpuSource;
pub use docker::{DockerEngine, PREPARED_MAX, docker_answers};
pub use engine::{Engine, OUTPUT_MAX, Proven};
pub use error::{Cause, EngineError};
pub use images::{ImageRules, WantedImage};
pub use instance::{CallCredentials, Exit, Launch, LocalInstance, Progress, RunState};
pub use logs::{LogRead, LogStream, Origin};
pub use muster_hostnet::firewall::{check as check_firewall, restore_host};
pub use muster_hostnet::network::{SandboxNetwork, host_addresses};
pub use muster_hostnet::{Connector, Finding, Reach, Stream};
pub use muster_image::build_image;
pub use muster_util::disk;
pub use process::ProcessEngine;
pub use sandbox::{Diagnosis, Probes, SandboxEngine, SandboxSettings, blocked_ports};
pub use secret_env::SecretEnv;
pub use secrets::{SecretValue, SecretValues};
pub use volumes::{Mount, VolumeUser};
pub use written::{InstanceFiles, Written, WrittenPath, file_clock};
