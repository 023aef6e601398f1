//! The replication of a log, without IO.
//!
//! An [`Epoch`] lasts from the opening of a volume on one host until that host or its server is lost. Only that host appends, and
//! it never continues an epoch after a crash. So the logs of all members are parts of one sequence, and none must ever be cut back.
//!
//! The [`Primary`] on the host lets a flush return once a majority of the members has synced it. A follower [takes](take) what it
//! sends. To end an epoch, Raft seals it, and a majority of the members [says](Epoch::is_covered_by) how far their logs reach.
//!
//! **Invariant.** The checkpoint and the longest log of any sealed majority have all that was ever acknowledged.

mod follower;
mod primary;
#[cfg(test)]
mod simulation;

pub use muster_core::volumes::Epoch;

pub use self::follower::{Append, Refusal, Storage, take};
pub use self::primary::Primary;
