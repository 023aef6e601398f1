//! Settings of the replicated log: the `[raft]` section of the node's configuration.
//!
//! The defaults fail over quickly on a LAN, and also work with round trips of 150 ms and syncs of 500 ms.

use std::sync::Arc;

use muster_core::units::Timestamp;
use muster_core::version::{FLOOR, Range, SUPPORTED, Version};
use serde::Deserialize;

/// The replicated log. The defaults suit a LAN. They also work with round trips of 150 ms and disk syncs of 500 ms;
/// with both, a write takes up to 3 s and a failover 4 to 7 s. The node logs a warning for syncs from 100 ms and round
/// trips from 50 ms. A leader whose sync takes longer than 1 s stops sending, so that another is elected, unless the
/// other disks are slow too.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// The interval of the leader's heartbeats to voters. Must be below `election_min_ms`.
    pub heartbeat_ms: u64,
    /// The lower bound of the random part of the election timeout. Must be below `election_max_ms`.
    pub election_min_ms: u64,
    /// A node starts an election after it has heard from no leader for this long plus a random time between
    /// `election_min_ms` and this value, provided that a majority has also heard nothing for this long.
    pub election_max_ms: u64,
    /// A snapshot is taken after this many log entries.
    pub snapshot_after_entries: u64,
    /// How many log entries are kept behind a snapshot, for followers that lag a little.
    pub keep_entries: u64,
    /// When the log is larger than this and than four snapshots, a snapshot is taken early, and only the newest quarter
    /// of the log is kept.
    pub log_max_mb: u64,
    /// How long a write is retried. After that it returns 503, and its outcome is unknown.
    pub propose_timeout_ms: u64,
    /// How long a linearizable read waits for a quorum.
    pub read_timeout_ms: u64,
    /// A node is ready (`/readyz`) while its last round trip to a quorum is at most this old and it holds a permission
    /// lease.
    pub quorum_fresh_ms: u64,
    /// How long a node admits callers after its last round trip to a quorum. A revocation is acknowledged at most 1.05
    /// times this long after its commit. A shorter lease makes revocations faster while a node is down, but a long
    /// election then fails invocations. At least `quorum_fresh_ms`, and the same on every node.
    pub permission_lease_ms: u64,
    /// The maximum number of voters, which must be odd. Further nodes are learners, and run instances like the others.
    /// The leader's value applies, so use the same on every node.
    pub voters_max: usize,
    /// While any node has this set, the cluster version is not raised above that of the previous release, so that an upgrade can
    /// still be rolled back.
    pub hold_version: bool,
    /// Whether a node whose data is lost, damaged or outdated sets it aside and joins again under a new id. If false, it
    /// exits and waits for the operator.
    pub rebuild: bool,
    /// The cluster versions that this node supports. Not a setting: tests use it to simulate other releases.
    #[serde(skip)]
    pub versions: Range,
    /// The version from which this node serves. Not a setting: tests without a controller lower it.
    #[serde(skip)]
    pub floor: Version,
    /// When the node's previous run ended, or 0. Not a setting: the node reads it from its data directory.
    #[serde(skip)]
    pub last_alive: Timestamp,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            heartbeat_ms: 50,
            election_min_ms: 100,
            election_max_ms: 250,
            snapshot_after_entries: 20_000,
            keep_entries: 5_000,
            log_max_mb: 32,
            propose_timeout_ms: 10_000,
            read_timeout_ms: 5_000,
            quorum_fresh_ms: 2_000,
            permission_lease_ms: 3_000,
            voters_max: 5,
            hold_version: false,
            rebuild: true,
            versions: SUPPORTED,
            floor: FLOOR,
            last_alive: Timestamp(0),
        }
    }
}

impl Config {
    /// Returns an error that names the first invalid field.
    pub fn validate(&self) -> Result<(), String> {
        if self.heartbeat_ms == 0 || self.heartbeat_ms >= self.election_min_ms {
            return Err("`raft.heartbeat_ms` must be above 0 and below `raft.election_min_ms`".into());
        }
        if self.election_min_ms >= self.election_max_ms {
            return Err("`raft.election_min_ms` must be below `raft.election_max_ms`".into());
        }
        for (name, value) in [
            ("snapshot_after_entries", self.snapshot_after_entries),
            ("log_max_mb", self.log_max_mb),
            ("propose_timeout_ms", self.propose_timeout_ms),
            ("read_timeout_ms", self.read_timeout_ms),
            ("quorum_fresh_ms", self.quorum_fresh_ms),
            ("permission_lease_ms", self.permission_lease_ms),
        ] {
            if value == 0 {
                return Err(format!("`raft.{name}` must be above 0"));
            }
        }
        if self.voters_max.is_multiple_of(2) {
            return Err("`raft.voters_max` must be odd: an even number tolerates no more failures".into());
        }
        if self.permission_lease_ms < self.quorum_fresh_ms {
            // A ready node must be able to admit callers.
            return Err("`raft.permission_lease_ms` must not be below `raft.quorum_fresh_ms`".into());
        }
        Ok(())
    }

    pub(crate) fn for_openraft(&self) -> Result<Arc<openraft::Config>, Box<openraft::ConfigError>> {
        let config = openraft::Config {
            cluster_name: "muster".into(),
            heartbeat_interval: self.heartbeat_ms,
            election_timeout_min: self.election_min_ms,
            election_timeout_max: self.election_max_ms,
            // `crate::election` starts elections.
            enable_elect: false,
            // `crate::replication::heartbeats` sends them.
            enable_heartbeat: false,
            // A follower with a slow disk gets about one batch a second. The log store limits the bytes.
            max_payload_entries: 2_000,
            // A follower that lags by more entries than this gets a snapshot. Must exceed the snapshot interval, or each
            // new snapshot would be sent to every follower that lags a little.
            replication_lag_threshold: self.snapshot_after_entries * 2,
            snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(self.snapshot_after_entries),
            max_in_snapshot_log_to_keep: self.keep_entries,
            ..openraft::Config::default()
        };
        config.validate().map(Arc::new).map_err(Box::new)
    }
}
