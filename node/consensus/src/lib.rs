//! Muster's replicated log, built on openraft: proposals, linearizable reads, snapshots, membership, and the requests
//! between nodes.
//!
//! # Where to start
//!
//! [`Consensus`] is the handle that the rest of the node uses. A command takes this path through the crate:
//!
//! 1. `proposer` packs waiting commands into a log entry and sends it to the leader.
//! 2. `replica` appends it there, and openraft replicates it through `replication`.
//! 3. `machine` applies it on each node, publishes the new `applied_state`, and returns the answers to the proposer.
//!
//! # Modules
//!
//! | module | purpose |
//! |---|---|
//! | `consensus` | the public handle; starts everything |
//! | `replica` | what the handle, the background tasks and the RPC handler share |
//! | `proposer`, `reads` | writes and linearizable reads, in batches |
//! | `leases`, `revocation` | when a revoked permission is no longer accepted by any node |
//! | `machine`, `applied_state`, `digest` | the state machine, its published state, and a hash to compare replicas |
//! | `integrity` | keeps old copies, clones and diverged replicas from voting and serving |
//! | `clock`, `timekeeping` | the cluster clock, which all timestamps in the state use, and how it follows the hosts' clocks |
//! | `snapshot` | `codec` encodes the state, `store` keeps it, `send` and `receive` transfer it |
//! | `replication`, `runtime` | sends log entries and votes, with time limits that suit slow links and disks |
//! | `election` | decides when this node starts an election |
//! | `links`, `giving_way` | which voters reach each other, and when a leader gives way |
//! | `check_in` | how a learner renews its lease and asks for entries |
//! | `monitor`, `round_trips` | which members respond and are reached, and how fast |
//! | `membership` | voters, learners, leadership, and addresses |
//! | `recovery`, `archive` | a new cluster from a backup or from the data of one node |
//! | `legacy` | reads the backups of release 36a0362 |
//! | `endpoints`, `rpc`, `peers`, `messages`, `transport`, `identities` | requests between nodes |
//! | `versions`, `version_poll` | the cluster version during a rolling upgrade |
//!
//! # Where new things go
//!
//! * **A replicated aggregate** (functions, accounts, …) belongs in `muster_core::ClusterState`, with its commands. This
//!   crate replicates every `Command` and stores the whole `ClusterState` in snapshots and backups, so nothing changes here.
//!   If a backup should list the number of its objects, add it to `archive::counts`.
//! * **Large data** does not fit the log: a command has at most 48 KiB. Store the data in files or in `muster_storage`,
//!   replicate only its hash and size, and let nodes copy it from each other, as packages do.
//! * **A request between nodes** about the log gets a constant in `endpoints` and a handler in `rpc`. The module that sends it
//!   uses `Peers::call`.
//!
//! Large operations return boxed futures. An `async fn` would be compiled in each crate that calls it, with its own copy of
//! openraft and of the decoders.
//!
//! **Invariant.** Nothing relies on this node's belief that it leads. Only committed entries have an effect, and a node that
//! has been replaced as the leader cannot commit any.

#![expect(clippy::result_large_err, reason = "the errors of openraft are as large as they are")]

mod applied_state;
mod archive;
mod check_in;
mod clock;
mod compaction;
mod config;
mod consensus;
mod digest;
mod election;
mod endpoints;
mod error;
#[cfg(test)]
mod fuzz;
mod giving_way;
mod identities;
mod integrity;
mod leases;
mod legacy;
mod links;
mod machine;
mod membership;
mod messages;
mod monitor;
mod peers;
mod proposer;
mod reads;
mod recovery;
mod replica;
mod replication;
mod revocation;
mod round_trips;
mod rpc;
mod runtime;
mod snapshot;
mod timekeeping;
mod transport;
mod types;
mod version_poll;
mod versions;

pub use applied_state::AppliedState;
pub use archive::{ArchiveError, DecodedBackup, begin_archive, packages_in_use, read_archive};
pub use clock::now;
pub use config::Config;
pub use consensus::{Consensus, MemberStatus, Status};
pub use digest::Digest;
pub use error::{ProposeError, ReadError, RpcError, StartError};
pub use identities::Identity;
pub use integrity::Suspicion;
pub use machine::Machine;
pub use membership::address_book::Hints;
pub use membership::change::ChangeError;
pub use membership::leadership_transfer::TransferError;
pub use messages::{RPC_BODY_MAX, bincode};
pub use recovery::{Founder, RecoveryError, SurvivingData, restore};
pub use timekeeping::Discord;
pub use transport::{CallAnswer, CallError, Transport};
pub use types::{Member, TypeConfig};
pub use versions::{MemberSupport, Versions};

/// The path prefix of requests for [`Consensus::handle_rpc`].
pub const RPC_PREFIX: &str = "/peer/raft/";
/// The path by which a node asks whether it was removed. The only one that must also be open to removed nodes.
pub const REMOVAL_CHECK_PATH: &str = "/peer/raft/standing";
