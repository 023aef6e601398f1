//! Real Muster clusters for tests, and for chaos runs.
//!
//! Start with [`cluster::Cluster`]: real `muster-node` processes in a temporary folder, with methods to kill, pause and
//! restart nodes and to send requests. [`Settings`] describes the cluster; [`load`] sends
//! requests in the background and records their results; [`receiver`] gets callbacks; [`functions`] has specs to deploy. [`chaos`] is the chaos runner,
//! and [`turnover`] destroys every store in turn.
//!
//! Tests that disturb no node use the [`SharedCluster`]. Requests to either kind go through [`Access`].
//!
//! The tests of whole clusters are in `tests/`, one file per subject. At most [`cluster::CLUSTERS_MAX`] tests run their
//! clusters at the same time on one machine, also across processes, so tests can run in parallel.
//!
//! **Invariant.** A cluster leaves no process, container, network or file behind. Dropping it cleans up; if the test
//! process is killed, a guard process cleans up.

pub mod chaos;
pub mod cluster;
pub mod functions;
pub mod load;
pub mod mutants;
pub mod receiver;
pub mod turnover;

// The manifest says why.
use proptest as _;

pub use cluster::{Access, Cluster, Engine, Settings, SharedCluster};
