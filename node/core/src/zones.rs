//! Failure domains. Nodes with the same label `zone` may fail together. A node without the label fails alone.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::NodeId;
use crate::state::ClusterState;

pub const LABEL: &str = "zone";

/// What a node fails together with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Domain<'a> {
    Zone(&'a str),
    Node(NodeId),
}

pub fn of(state: &ClusterState, node: NodeId) -> Option<&str> {
    state.nodes.get(node)?.profile.labels.get(LABEL).map(String::as_str).filter(|zone| !zone.is_empty())
}

pub fn domain(state: &ClusterState, node: NodeId) -> Domain<'_> {
    of(state, node).map_or(Domain::Node(node), Domain::Zone)
}

/// The zones of the nodes that are not being removed, even if they are down.
pub fn all(state: &ClusterState) -> BTreeSet<&str> {
    let staying = state.nodes.iter().filter(|(id, _)| state.members.removal(*id).is_none());
    staying.filter_map(|(id, _)| of(state, id)).collect()
}

/// How many of these nodes each domain has. A node counts as often as it is given.
pub fn count(state: &ClusterState, nodes: impl IntoIterator<Item = NodeId>) -> BTreeMap<Domain<'_>, usize> {
    let mut counts = BTreeMap::new();
    for node in nodes {
        *counts.entry(domain(state, node)).or_default() += 1;
    }
    counts
}

/// Whether a majority of the voters still works after the loss of any one domain.
pub fn is_loss_tolerated(
    state: &ClusterState,
    voters: &BTreeSet<NodeId>,
    works: impl Fn(NodeId) -> bool,
) -> bool {
    let working = count(state, voters.iter().copied().filter(|voter| works(*voter)));
    working.values().sum::<usize>() - working.values().max().unwrap_or(&0) > voters.len() / 2
}
