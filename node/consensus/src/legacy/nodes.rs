//! Nodes and membership. A restore removes the nodes, and must not reuse their ids.

use std::collections::{BTreeMap, BTreeSet};

use muster_core::accounts::KeyHash;
use muster_core::functions::EngineKind;
use muster_core::ids::{Incarnation, NodeId, StoreId, TokenId};
use muster_core::members::{EnrolledNode, Removal};
use muster_core::nodes::{Condition, Resources};
use muster_core::units::Timestamp;
use serde::{Deserialize, Serialize};

use super::Empty;

#[derive(Serialize, Deserialize)]
pub(super) struct Nodes {
    by_id: BTreeMap<NodeId, Node>,
    #[serde(skip_deserializing)]
    pub(super) stores: BTreeMap<NodeId, StoreId>,
}

#[derive(Serialize, Deserialize)]
struct Node {
    incarnation: Incarnation,
    profile: Profile,
    condition: Condition,
    drain_wanted: bool,
    reason: String,
    changed_at: Timestamp,
    reserved: Resources,
}

#[derive(Serialize, Deserialize)]
struct Profile {
    http: String,
    peer: String,
    capacity: Resources,
    #[serde(skip_deserializing, default = "no_overcommit")]
    cpu_overcommit: u32,
    engines: BTreeSet<EngineKind>,
    labels: BTreeMap<String, String>,
    version: String,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Members {
    last_id: NodeId,
    tokens: BTreeMap<TokenId, Token>,
    enrolled: BTreeMap<NodeId, EnrolledNode>,
    removing: BTreeMap<NodeId, Removal>,
    removed: BTreeSet<NodeId>,
}

#[derive(Serialize, Deserialize)]
struct Token {
    hash: KeyHash,
    node: NodeId,
    expires_at: Timestamp,
    replaces: Option<NodeId>,
    used_by: Option<StoreId>,
    #[serde(skip_deserializing)]
    made_by: Empty,
}

fn no_overcommit() -> u32 {
    1
}
