//! The cluster and its nodes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ClusterProblem;

/// The label in which a node says which protections its engine cannot give on its host.
pub const LIMITATIONS_LABEL: &str = "muster.limitations";
/// The condition of a member that does not respond and was not declared down.
pub const SILENT: &str = "silent";

/// The cluster's members and health, as the responding node knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = ClusterStatus))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Cluster {
    /// Absent before the cluster was created.
    pub cluster_id: Option<String>,
    /// Whether the responding node is in contact with a majority of the voters. If not, everything else may be stale.
    /// Nodes of earlier releases omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quorum: Option<bool>,
    /// How many more voters may fail before the quorum is lost. Nodes of earlier releases omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failures_tolerated: Option<usize>,
    /// Whether schedules, async invocations and callbacks are held after `restore --paused`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// The leader's id. Absent without a quorum, or during an election.
    pub leader: Option<u64>,
    /// The Raft term.
    pub term: u64,
    /// The cluster version in effect, which all members support. It increases automatically once all nodes were
    /// upgraded.
    #[serde(default)]
    pub version: u16,
    /// The next cluster version, if some nodes support it already and others do not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_version: Option<NextVersion>,
    /// The digest of the responding node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<AppliedDigest>,
    pub nodes: Vec<ClusterNode>,
    /// Whether writes and invocations work, and no problem is `failing`. Nodes of earlier releases omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub healthy: Option<bool>,
    /// What is wrong, the failing problems first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<ClusterProblem>,
    /// The ids of the nodes by their label `zone`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub zones: BTreeMap<String, Vec<u64>>,
    /// Whether the quorum survives the loss of any one zone. Absent if no node has a zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone_loss_tolerated: Option<bool>,
}

impl Cluster {
    /// Whether the responding node has a quorum. One that does not report it is judged by whether it knows a leader.
    pub fn has_quorum(&self) -> bool {
        self.quorum.unwrap_or(self.leader.is_some())
    }

    /// Records that there is no quorum, and removes the last known leader.
    pub fn set_no_quorum(&mut self) {
        self.quorum = Some(false);
        self.failures_tolerated = Some(0);
        self.leader = None;
        for node in self.nodes.iter_mut().filter(|node| node.role == "leader") {
            node.role = "voter".to_owned();
        }
    }

    /// Names the silent members for people: "nodes 2, 3 do not respond". `None` if all respond.
    pub fn silence(&self) -> Option<String> {
        let silent = self.nodes.iter().filter(|node| node.silent);
        match &silent.map(|node| node.id.to_string()).collect::<Vec<_>>()[..] {
            [] => None,
            [one] => Some(format!("node {one} does not respond")),
            several => Some(format!("nodes {} do not respond", several.join(", "))),
        }
    }

    /// Gives hosts the condition `silent` where their members have it. A host's own condition is replicated, so it cannot
    /// change without a quorum.
    pub fn mark_silent(&self, hosts: &mut [Node]) {
        for host in hosts {
            if self.nodes.iter().any(|member| member.id == host.id && member.condition == SILENT) {
                host.condition = SILENT.to_owned();
                host.reason = "it does not respond".to_owned();
            }
        }
    }
}

/// A hash of all log entries that a node has applied. If two nodes have the same index but different digests, the data
/// of one of them is damaged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct AppliedDigest {
    /// The index of the last applied log entry.
    pub index: u64,
    /// 64 hexadecimal digits.
    pub digest: String,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct ClusterNode {
    pub id: u64,
    /// `host:port` of its public listener. For a customer it is empty, and the versions are absent.
    pub address: String,
    /// `leader`, `voter`, `learner`, `joining` (it has an id but does not take part yet) or `removing`.
    pub role: String,
    /// `ready`, `draining`, `down`, `unknown` before it registered, or `silent` if it does not respond and was not declared
    /// down.
    pub condition: String,
    /// Whether it does not respond to the responding node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub silent: bool,
    /// The index of the last log entry that it has applied. Absent if the responding node does not know it.
    pub applied: Option<u64>,
    /// How many entries it is behind the most advanced node. Absent if the responding node does not know it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag: Option<u64>,
    /// The version of `muster-node`. Absent before the node has registered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The cluster versions that it supports. Absent if it did not report them to the leader recently.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub versions: Option<VersionRange>,
}

/// A range of cluster versions, including both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct VersionRange {
    pub oldest: u16,
    pub newest: u16,
}

/// A cluster version that is not in effect yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct NextVersion {
    pub version: u16,
    /// The nodes that prevent it.
    pub held_back_by: Vec<HeldBack>,
}

/// A node that prevents the next cluster version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct HeldBack {
    pub node: u64,
    /// The reason, for people.
    pub reason: String,
}

/// `POST /v1/cluster/tokens`; the body may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct CreateToken {
    /// How long the token is valid, in milliseconds. At most a week; ten minutes if absent.
    pub expires_in_ms: Option<u64>,
    /// A node that the new one replaces. It is removed once the new one has caught up, and drains only if it is up and has open volumes.
    pub replaces: Option<u64>,
}

/// A new token to join the cluster. No other response contains it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct CreatedToken {
    /// `mj_<id>_<secret>_<fingerprint of the certificate authority>`. The cluster keeps only a hash of the secret.
    pub token: String,
    /// The id that the new node will get.
    pub node_id: u64,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub expires_at: String,
    /// `host:port` of the members' peer listeners, to which the new node connects.
    pub addresses: Vec<String>,
}

/// `POST /v1/cluster/transfer`; the body may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Transfer {
    /// The new leader. If absent, any voter that has caught up.
    pub to: Option<u64>,
}

/// The result of a transfer of leadership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Transferred {
    pub leader: u64,
}

/// A host of instances.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Node {
    pub id: u64,
    /// `host:port` of its public listener.
    pub address: String,
    /// `host:port` of its listener for other nodes.
    pub peer_address: String,
    /// `ready`, `draining` or `down`.
    pub condition: String,
    /// Why it is in that condition. For a draining node also why its last instances were not moved yet.
    pub reason: String,
    /// Since when it is in that condition.
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub changed_at: String,
    /// The number of its starts.
    pub incarnation: u64,
    /// Its engines: one or more of `docker`, `process` and `sandbox`.
    pub engines: Vec<String>,
    /// The labels in its configuration.
    pub labels: BTreeMap<String, String>,
    /// The version of `muster-node`.
    pub version: String,
    /// What it offers to instances.
    pub capacity: Resources,
    /// The factor by which its CPU may be overcommitted.
    pub cpu_overcommit: u32,
    /// What is reserved for its live instances.
    pub reserved: Resources,
    /// The number of its live instances.
    pub instances: u32,
    /// Those of them that only finish their requests. Omitted if there are none.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub draining_instances: u32,
    /// The async invocations whose responses it waits for, on any node's instances. Omitted if there are none.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub async_invocations: u32,
    /// Where the memory of its sleeping instances goes, as of its start, for people. Omitted by earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sleep: Option<String>,
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

/// Memory and CPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Resources {
    /// Mebibytes.
    pub memory_mb: u64,
    /// Thousandths of one core.
    pub cpu_millis: u64,
}
