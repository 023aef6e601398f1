//! A Muster cluster on one machine: every node is a process, and all state is in one folder.
//!
//! `muster dev` is made of this; tests and benchmarks use parts of it. [`Cluster`] starts, stops and watches the
//! nodes. [`Folder`] is where it keeps everything, [`config`] writes the nodes' configuration, [`process`] finds
//! processes again, and [`docker`] removes the containers that killed nodes leave.
//!
//! **Invariant.** Only a folder that was made here is changed or removed, and only a process whose command line names
//! the node's configuration gets a signal.

mod cluster;
pub mod config;
pub mod docker;
mod error;
mod folder;
mod ports;
mod probe;
pub mod process;
mod programs;
pub mod sandbox;
mod settings;

pub use cluster::{Cluster, Condition, NODES_MAX, Requested};
pub use config::Engine;
pub use error::Error;
pub use folder::{Folder, Lock};
pub use ports::free_ports;
pub use programs::find_program;
pub use settings::Settings;
