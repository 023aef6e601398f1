//! Computes the leader's next change to the Raft membership, from the members that the state wants and those that
//! Raft has.
//!
//! There is one change at a time, and the next one begins when the previous one is committed. Each change is an entry
//! of the Raft log, so a leader that was replaced cannot make any. The rules:
//!
//! * A node that has joined becomes a learner. When it has caught up it becomes a voter, unless there are
//!   `voters_max` voters already, which is an odd number. All learners that can vote are promoted in one change. If a
//!   voter leaves, its replacement is part of the same change.
//! * A learner takes the vote of a voter that has failed, and the voters spread over the zones ([`votes`]).
//! * In a cluster of two, a node gives up its vote while it drains, so that it can stop ([`has_stand_in`]).
//! * A learner gets a vote only when it has fetched the packages, bodies and keys ([`nominees`]).
//! * A node that is being removed loses its vote when it has left, or at once with `force`. It is expelled when its
//!   permission leases have expired, and it leaves the Raft membership when it has learned of that.
//! * When a node that replaces another one has caught up, the old one is removed.
//! * No change is made that the running nodes could not commit, or after which they would have no quorum.

mod standing;
mod votes;

use std::collections::{BTreeMap, BTreeSet};

pub use self::standing::{Preparation, Standings};
use self::votes::Choice;
use crate::ids::NodeId;
use crate::members::{Addresses, Command as Members};
use crate::nodes::{Condition, Node};
use crate::state::ClusterState;
use crate::units::Millis;

/// How long the leader tries to inform an expelled node before it removes it from the Raft membership. The node
/// learns of it later, when it contacts another node.
pub const NOTIFY_TIMEOUT: Millis = Millis::from_secs(3);

/// The Raft membership as the leader knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    pub leader: NodeId,
    /// The voters; during a change, the new ones.
    pub voters: BTreeSet<NodeId>,
    /// Whether a change of the voters is incomplete. The leader that began it may be gone.
    pub joint: bool,
    /// All nodes that get the log: voters and learners.
    pub members: BTreeMap<NodeId, Member>,
}

/// What the leader knows about a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Whether it has all entries that the leader had one round ago (section 4.2.1 of the Raft dissertation). A round
    /// is the time between two plans.
    pub caught_up: bool,
}

/// How long this leader has seen each node in a stage of its removal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemovalTimers {
    /// Nodes that may no longer serve: the time since which this leader has given them no permission lease.
    pub refused: BTreeMap<NodeId, Millis>,
    /// Nodes that were expelled but are still in the Raft membership.
    pub expelled: BTreeMap<NodeId, Millis>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// An odd number.
    pub voters_max: usize,
    /// The duration of a permission lease, plus the largest difference between clocks in that time.
    pub lease: Millis,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Completes an unfinished change of the voters.
    FinishJoint,
    AddLearner {
        node: NodeId,
        addresses: Addresses,
    },
    /// Makes these nodes the voters. Other voters become learners.
    SetVoters(BTreeSet<NodeId>),
    /// Transfers the leadership, before the leader is removed.
    TransferLeadership {
        to: NodeId,
    },
    /// Removes a learner from the Raft membership.
    RemoveLearner(NodeId),
    Propose(Members),
}

/// The next step; `None` if nothing needs to change, or nothing can be changed now.
pub fn next(
    state: &ClusterState,
    view: &View,
    since: &RemovalTimers,
    standings: &Standings,
    limits: &Limits,
) -> Option<Step> {
    if view.joint {
        return Some(Step::FinishJoint);
    }
    let steps = [replace(state, view, standings), take_out(state, view, since), add(state, view)];
    steps.into_iter().flatten().next().or_else(|| vote(state, view, standings, limits)).or_else(|| {
        let expelled = state.members.removing().find(|(node, removal)| {
            let refused = since.refused.get(node).is_some_and(|span| *span >= limits.lease);
            removal.is_due() && !view.voters.contains(node) && (removal.left || refused)
        });
        expelled.map(|(node, _)| Step::Propose(Members::Expel { node }))
    })
}

/// The learners that should fetch what a voter keeps, because they are about to get a vote. One that fails at it remains a
/// nominee, and the next best is added.
pub fn nominees(
    state: &ClusterState,
    view: &View,
    standings: &Standings,
    limits: &Limits,
) -> BTreeSet<NodeId> {
    let heirs = replacements(state, view).filter(|(_, old)| view.voters.contains(old));
    let mut nominees: BTreeSet<NodeId> = heirs.map(|(new, _)| new).collect();
    let unable = standings.unable_to_prepare();
    let voters_max = limits.voters_max;
    let mut choice = Choice { state, view, standings, voters_max, passed_over: BTreeSet::new() };
    loop {
        nominees.extend(choice.voters());
        let passed_over = &nominees & &unable;
        if passed_over == choice.passed_over {
            return &nominees - &view.voters;
        }
        choice.passed_over = passed_over;
    }
}

/// The best next leader: a voter that is running, is not being removed and has caught up.
pub fn successor(state: &ClusterState, view: &View) -> Option<NodeId> {
    let able = |node: &NodeId| {
        *node != view.leader
            && stays(state, *node)
            && view.members.get(node).is_some_and(|member| member.caught_up)
    };
    let able = view.voters.iter().copied().filter(able);
    // The lowest id decides between equal nodes, so that every caller gets the same result.
    able.min_by_key(|node| (!is_up(state, *node), !is_fit(state, view, *node), *node))
}

/// Whether another node could vote alone while this one is away.
pub fn has_stand_in(state: &ClusterState, node: NodeId) -> bool {
    state.nodes.iter().any(|(id, other)| id != node && other.takes_work() && stays(state, id))
}

/// Checks whether a node can be removed now.
///
/// # Errors
/// The reason why not, for users.
pub fn check_removal(
    state: &ClusterState,
    voters: &BTreeSet<NodeId>,
    node: NodeId,
    force: bool,
) -> Result<(), String> {
    if !force && !is_up(state, node) {
        return Err(format!(
            "node {node} is down or never came up, so it cannot drain: use `force` to remove it without \
             draining; its instances are then lost"
        ));
    }
    if !voters.contains(&node) {
        return Ok(());
    }
    let leaving = |other: &NodeId| *other == node || state.members.removal(*other).is_some();
    let mut after: BTreeSet<NodeId> = voters.iter().copied().filter(|voter| !leaving(voter)).collect();
    let learners = state.nodes.iter().map(|(id, _)| id).filter(|id| !voters.contains(id));
    after.extend(learners.filter(|id| !leaving(id) && is_up(state, *id)).take(voters.len() - after.len()));
    if after.is_empty() {
        return Err(format!(
            "node {node} is the last voter, and the cluster cannot work without one: add another node first"
        ));
    }
    // The present voters and the new ones must both agree to the change.
    for (voters, when) in [(voters, "present"), (&after, "new")] {
        if !has_quorum(state, voters) {
            let named: Vec<String> = voters.iter().map(ToString::to_string).collect();
            let running = voters.iter().filter(|voter| is_up(state, **voter)).count();
            return Err(format!(
                "removing node {node} would lose the quorum: of the {when} voters ({}) {running} are running, and \
                 {} are needed",
                named.join(", "),
                majority(voters.len())
            ));
        }
    }
    Ok(())
}

fn replace(state: &ClusterState, view: &View, standings: &Standings) -> Option<Step> {
    let is_due =
        |(new, old): &(NodeId, NodeId)| !view.voters.contains(old) || has_copies(view, standings, *new);
    // Force would take the latest writes of a node that still works.
    let must_drain = |old: NodeId| is_up(state, old) && state.volumes.open_on(old).next().is_some();
    let is_draining = |old: NodeId| must_drain(old) && state.members.removal(old).is_some();
    let (_, node) = replacements(state, view).filter(is_due).find(|(_, old)| !is_draining(*old))?;
    Some(Step::Propose(Members::Remove { node, force: !must_drain(node) }))
}

/// Each node that has caught up, with the oldest member that it has yet to replace.
fn replacements(state: &ClusterState, view: &View) -> impl Iterator<Item = (NodeId, NodeId)> {
    let remains = |old: &NodeId| {
        !state.members.is_removed(*old) && state.members.removal(*old).is_none_or(|removal| !removal.force)
    };
    let heirs = state
        .members
        .enrolled()
        .filter(|(node, enrolled)| enrolled.replaces.is_some() && is_candidate(state, view, *node));
    heirs.filter_map(move |(node, _)| Some((node, replaced_by(state, node).filter(remains).last()?)))
}

/// The member that a node replaces, the one that this was to replace before it failed too, and so on.
fn replaced_by(state: &ClusterState, node: NodeId) -> impl Iterator<Item = NodeId> {
    let previous = |node: &NodeId| state.members.replaces(*node).filter(|old| old < node);
    std::iter::successors(previous(&node), previous)
}

fn has_copies(view: &View, standings: &Standings, node: NodeId) -> bool {
    view.voters.contains(&node) || standings.is_prepared(node)
}

fn take_out(state: &ClusterState, view: &View, since: &RemovalTimers) -> Option<Step> {
    let is_notified = |(node, member): &(&NodeId, &Member)| {
        let known_for = since.expelled.get(node).copied();
        state.members.is_removed(**node)
            && !view.voters.contains(node)
            && known_for
                .is_some_and(|span| span >= NOTIFY_TIMEOUT || (member.caught_up && span > Millis::ZERO))
    };
    view.members.iter().find(is_notified).map(|(node, _)| Step::RemoveLearner(*node))
}

fn add(state: &ClusterState, view: &View) -> Option<Step> {
    let mut missing = state.members.enrolled().filter(|(node, _)| !view.members.contains_key(node));
    let (node, enrolled) = missing.find(|(node, _)| state.members.may_serve(*node))?;
    Some(Step::AddLearner { node, addresses: enrolled.addresses.clone() })
}

fn vote(state: &ClusterState, view: &View, standings: &Standings, limits: &Limits) -> Option<Step> {
    let voters_max = limits.voters_max;
    let mut passed_over = standings.unable_to_prepare();
    // A node that is removed with force may not be trusted any more, so its removal waits for no learner.
    if view.voters.iter().any(|voter| state.members.removal(*voter).is_some_and(|removal| removal.force)) {
        passed_over.extend(view.members.keys().filter(|node| !has_copies(view, standings, **node)));
    }
    let target = Choice { state, view, standings, voters_max, passed_over }.voters();
    if target.is_empty() {
        return None;
    }
    let is_prepared = target.iter().all(|node| has_copies(view, standings, *node));
    if !is_prepared && !is_due_to_go(state, view.leader) && view.voters.contains(&view.leader) {
        return None;
    }
    let changes = is_prepared && target != view.voters;
    if (!target.contains(&view.leader) || !view.voters.contains(&view.leader))
        && let Some(to) = successor(state, view).filter(|to| target.contains(to))
    {
        return Some(Step::TransferLeadership { to });
    }
    (changes && has_quorum(state, &view.voters) && has_quorum(state, &target))
        .then_some(Step::SetVoters(target))
}

/// Whether a learner can become a voter.
fn is_candidate(state: &ClusterState, view: &View, node: NodeId) -> bool {
    is_fit(state, view, node) && stays(state, node)
}

/// Whether a member can do all that a voter must.
fn is_fit(state: &ClusterState, view: &View, node: NodeId) -> bool {
    is_replicating(state, view, node) && state.nodes.get(node).is_some_and(Node::is_working)
}

fn is_replicating(state: &ClusterState, view: &View, node: NodeId) -> bool {
    is_up(state, node) && view.members.get(&node).is_some_and(|member| member.caught_up)
}

fn stays(state: &ClusterState, node: NodeId) -> bool {
    !state.members.is_removed(node) && state.members.removal(node).is_none()
}

fn is_due_to_go(state: &ClusterState, node: NodeId) -> bool {
    state.members.is_removed(node) || state.members.removal(node).is_some_and(|removal| removal.is_due())
}

/// Whether a node is registered and not down.
pub fn is_up(state: &ClusterState, node: NodeId) -> bool {
    state.nodes.get(node).is_some_and(|node| node.condition != Condition::Down)
}

fn has_quorum(state: &ClusterState, voters: &BTreeSet<NodeId>) -> bool {
    voters.iter().filter(|node| is_up(state, **node)).count() >= majority(voters.len())
}

fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

#[cfg(test)]
#[path = "membership_tests.rs"]
mod tests;
#[cfg(test)]
mod votes_tests;
