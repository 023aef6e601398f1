//! Settings of the replicated log: the `[raft]` section of the node's configuration.
//!
//! The defaults fail over quickly on a LAN, and also work with round trips of 150 ms and syncs of 500 ms.

use std::sync::Arc;

use muster_core::version::{Range, SUPPORTED};
use serde::Deserialize;

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// The interval of the leader's heartbeats.
    pub heartbeat_ms: u64,
    /// A node starts an election after it has received nothing from a leader for `election_max_ms` plus a random time
    /// between `election_min_ms` and `election_max_ms`, if a majority has received nothing for `election_max_ms`.
    pub election_min_ms: u64,
    pub election_max_ms: u64,
    /// A snapshot is built after this many entries.
    pub snapshot_after_entries: u64,
    /// Entries kept in the log although a snapshot covers them, for followers that lag a little.
    pub keep_entries: u64,
    /// How long a proposal is retried before its outcome is reported as unknown.
    pub propose_timeout_ms: u64,
    /// How long a linearizable read waits for a quorum.
    pub read_timeout_ms: u64,
    /// A node is ready while its last successful round trip to a quorum is at most this old.
    pub quorum_fresh_ms: u64,
    /// How long a node may admit callers after a successful round trip to a quorum. A revocation is acknowledged at most
    /// 1.05 times this long after its commit. Must be the same on every node.
    pub permission_lease_ms: u64,
    /// The maximum number of voters; must be odd. Further nodes are learners and run instances like the others. Should be
    /// the same on every node: the leader's value applies.
    pub voters_max: usize,
    /// The cluster version is not raised while this is set on any node, so that all nodes can still be downgraded.
    pub hold_version: bool,
    /// The cluster versions that this node supports. Not a setting: tests use it to simulate other releases.
    #[serde(skip)]
    pub versions: Range,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            heartbeat_ms: 50,
            election_min_ms: 100,
            election_max_ms: 250,
            snapshot_after_entries: 20_000,
            keep_entries: 5_000,
            propose_timeout_ms: 10_000,
            read_timeout_ms: 5_000,
            quorum_fresh_ms: 2_000,
            permission_lease_ms: 3_000,
            voters_max: 5,
            hold_version: false,
            versions: SUPPORTED,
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
