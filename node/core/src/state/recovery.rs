//! Turns the state of a lost cluster into that of a new one.

use std::cmp::max;

use imbl::OrdMap;

use super::{ClusterState, CommandResult, Reply};
use crate::ids::{ClusterId, Incarnation, NodeId};
use crate::rejection::Rejection;
use crate::version::Version;

/// Before this cluster version, the numbers that lost writes have used are given out again.
const FENCING_SINCE: Version = Version(19);

impl ClusterState {
    /// Removes all nodes but `founder`. Their instances end as lost and are charged until the last time that the
    /// state knows. Functions, accounts, keys and the ledger are kept. So is the certificate authority, until a
    /// founding node that has a secret sets another one.
    ///
    /// All join tokens and the ids of the removed nodes become invalid.
    ///
    /// The founder's last proposal and usage batch stay known, so that nothing it sends again is counted twice. Those
    /// of the other nodes are dropped: their unsent usage cannot arrive in the new cluster, and a node that joins
    /// later has a new id.
    pub(super) fn recover(&mut self, cluster: ClusterId, founder: NodeId) -> CommandResult {
        match self.cluster {
            Some(current) if current == cluster => return Ok(Reply::Done),
            Some(_) => self.cluster = Some(cluster),
            None => {
                return Err(Rejection::Conflict(
                    "there is no cluster to recover: the data has never been part of one".into(),
                ));
            }
        }
        let nodes = self.nodes.ids();
        self.members.recover(founder, nodes.iter().copied());
        for node in nodes {
            self.lose(node, "its cluster was lost", self.clock, |_| true);
            self.nodes.forget(node);
        }
        self.settings.forget_nodes();
        self.proposals = only(&self.proposals, founder);
        self.ledger.keep_batch_mark_of(founder);
        // The lost cluster may have sent these, and they would have other ids now.
        self.ledger.export.drop_unsent();
        self.fence_lost_writes();
        Ok(Reply::Done)
    }

    /// Keeps the versions, revisions and tickets that clients have from lost writes from matching later ones.
    pub(super) fn fence_lost_writes(&mut self) {
        if self.version >= FENCING_SINCE {
            self.functions.skip_lost_numbers();
            self.tickets.expire_all();
        }
    }

    /// The latest incarnation of a node that appears anywhere in the state.
    pub fn last_incarnation(&self, node: NodeId) -> Incarnation {
        let proposed = self.proposals.get(&node).map(|(incarnation, _)| *incarnation);
        let shipped = self.ledger.mark(node).map(|(incarnation, _)| incarnation);
        let registered = self.nodes.get(node).map(|node| node.incarnation);
        max(proposed, max(shipped, registered)).unwrap_or_default()
    }
}

/// The map with the entry of one node only.
fn only<T: Clone>(of: &OrdMap<NodeId, T>, node: NodeId) -> OrdMap<NodeId, T> {
    of.get(&node).map(|value| OrdMap::unit(node, value.clone())).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::accounts::KeyHash;
    use crate::functions::EngineKind;
    use crate::ids::{KeyId, StoreId};
    use crate::ledger::Command::RecordUsage;
    use crate::units::Timestamp;
    use crate::{Command, Entry, ProposalId, nodes};

    fn apply(
        state: &mut ClusterState,
        node: u64,
        incarnation: u64,
        sequence: u64,
        command: Command,
    ) -> CommandResult {
        let proposal = ProposalId { node: NodeId(node), incarnation: Incarnation(incarnation), sequence };
        let entry = Entry { at: Timestamp(1_000 * sequence), proposal, commands: [command].into() };
        match state.apply(&entry) {
            crate::Applied::Results(mut answers) => answers.pop().unwrap(),
            crate::Applied::Repeated => panic!("{proposal:?} counts as repeated"),
        }
    }

    fn usage(node: u64, incarnation: u64, batch: u64) -> Command {
        let node = NodeId(node);
        let incarnation = Incarnation(incarnation);
        Command::Ledger(RecordUsage { node, incarnation, batch, rows: Vec::new() })
    }

    #[test]
    fn other_nodes_are_removed_and_the_founder_keeps_its_numbers() {
        let mut state = ClusterState::default();
        let recover = |id, founder| Command::Recover { cluster: ClusterId(id), founder: NodeId(founder) };
        assert!(apply(&mut state, 1, 1, 1, recover(8, 1)).is_err(), "there is no cluster to recover");
        let bootstrap = Command::Bootstrap { cluster: ClusterId(7), key: KeyId(1), hash: KeyHash::of("x") };
        apply(&mut state, 1, 1, 2, bootstrap).unwrap();
        for node in 1..=3 {
            let profile = nodes::Profile {
                http: String::new(),
                peer: String::new(),
                capacity: nodes::Resources::default(),
                cpu_overcommit: 1,
                engines: BTreeSet::from([EngineKind::Process]),
                labels: BTreeMap::new(),
                version: String::new(),
            };
            let id = NodeId(node);
            let incarnation = Incarnation(4);
            let claim = nodes::Command::Claim { node: id, store: StoreId(node) };
            apply(&mut state, node, 4, 3, Command::Nodes(claim)).unwrap();
            let register = nodes::Command::Register { node: id, incarnation, profile };
            apply(&mut state, node, 4, 4, Command::Nodes(register)).unwrap();
            apply(&mut state, node, 4, 5, usage(node, 4, 9)).unwrap();
        }
        assert_eq!(state.last_incarnation(NodeId(2)), Incarnation(4));
        assert_eq!(state.last_incarnation(NodeId(9)), Incarnation(0));

        apply(&mut state, 2, 5, 1, recover(8, 2)).unwrap();
        assert_eq!(state.cluster, Some(ClusterId(8)));
        assert_eq!((state.nodes.iter().count(), state.nodes.store(NodeId(1))), (0, None));
        assert_eq!(state.last_incarnation(NodeId(2)), Incarnation(5));
        assert_eq!(
            state.ledger.mark(NodeId(2)),
            Some((Incarnation(4), 9)),
            "its journal may still contain batch 9"
        );
        // A removed node starts from the beginning again.
        assert_eq!(state.last_incarnation(NodeId(3)), Incarnation(0));
        apply(&mut state, 3, 1, 1, usage(3, 1, 1)).unwrap();
        assert_eq!(state.ledger.mark(NodeId(3)), Some((Incarnation(1), 1)));
        assert!(state.members.is_removed(NodeId(3)) && !state.members.is_removed(NodeId(2)));
        let before = state.clone();
        apply(&mut state, 2, 5, 2, recover(8, 2)).unwrap();
        assert_eq!(
            (state.nodes, state.ledger),
            (before.nodes, before.ledger),
            "a repetition changes nothing"
        );
    }
}
