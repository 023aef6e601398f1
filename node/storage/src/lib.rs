//! A node's durable storage: Raft log and vote, snapshots, the usage journal, and the node's identity.
//!
//! Each node has one [`Store`] with one sled database. A single thread makes all writes. Acknowledged writes survive a
//! power cut: the thread acknowledges a write only after sled's `flush` *and* an `fdatasync` of sled's file, because on
//! Linux `flush` alone is not durable.
//!
//! Read on in this order:
//!
//! * [`store`]: [`Store`], its options and metrics;
//! * [`log`], [`snapshot`], [`journal`], [`identity`], [`notes`]: its parts;
//! * `backend`: what the parts share: the database and the thread;
//! * `durability`: the thread, with its queue, batches and syncs;
//! * `open`: opening a directory, and the checks that this takes;
//! * `durability_marker`: detects a database that has lost writes;
//! * `records`, `keys`: how records are stored, in parts that are small enough for sled;
//! * `database`: sled, or a simulated disk ([`memory`]) for tests and simulations;
//! * [`codec`]: how records and messages between nodes are encoded.
//!
//! **Damage** is reported as [`StoreError::Corrupt`]. sled has checksums, but it mistakes changed bytes for an
//! interrupted write, and silently drops what was written after them. So records have checksums of their own, each log
//! entry contains the checksum of the previous one, and a separate file, the durability marker, records what was
//! durable last.
//!
//! **Limit.** A power cut can bring back a durability marker that is some seconds old. Damage to what was written in
//! these seconds is not detected: it looks like an interrupted write.
//!
//! **Invariant.** Once a store is open, only the durability thread writes to it. It never retries a failed write or
//! sync, but aborts the process.

#[cfg(test)]
#[macro_use]
extern crate muster_testing;

mod backend;
mod background;
pub mod blobs;
pub mod codec;
mod database;
mod durability;
mod durability_marker;
mod error;
pub mod identity;
pub mod journal;
mod keys;
pub mod log;
pub mod memory;
pub mod notes;
mod open;
mod records;
pub mod snapshot;
pub mod store;
#[cfg(test)]
mod tests;

pub use background::spawn_low_priority;
pub use error::{StoreError, is_disk_full};
pub use identity::Identity;
pub use journal::Journal;
pub use log::{DurabilityWatch, LogStore};
pub use memory::Memory;
pub use open::{is_absent, is_in_use, refuse_legacy};
pub use records::RECORD_MAX;
pub use snapshot::{Arrivals, Draft, Pace, Snapshot, SnapshotReader, SnapshotStore, Transfer};
pub use store::{Options, Stats, Store};

#[cfg(test)]
fn main() -> std::process::ExitCode {
    muster_testing::run("src")
}
