//! Which nodes are at fault, given what each of them observes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Cause, Impairment};
use crate::ids::NodeId;

/// What one node observes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Symptoms {
    /// What is wrong with its own disk or replica.
    pub fault: Option<Cause>,
    /// The nodes on which its probes keep failing.
    pub unreached: BTreeSet<NodeId>,
}

/// What the leader knows at one moment.
#[derive(Clone, Debug, Default)]
pub struct Evidence {
    /// The hosts whose load reports arrive. Only they are diagnosed; the planner declares the others down.
    pub reporting: BTreeSet<NodeId>,
    /// They probe all nodes, so one that does not complain about a node reaches it.
    pub voters: BTreeSet<NodeId>,
    /// The recent symptoms. A node without any sends them only while it is impaired.
    pub symptoms: BTreeMap<NodeId, Symptoms>,
}

/// The impairment that each node has now. More than half of the nodes are never out, because what they still serve would have
/// nowhere to go.
pub fn diagnose(evidence: &Evidence) -> BTreeMap<NodeId, Impairment> {
    let mut causes: BTreeMap<NodeId, Cause> = BTreeMap::new();
    let fault = |node: &NodeId| evidence.symptoms.get(node).and_then(|symptoms| symptoms.fault);
    // Nothing is committed before such a stall has ended, and then a diagnosis would be wrong.
    let frozen = evidence.voters.iter().filter(|voter| fault(voter) == Some(Cause::DiskFrozen));
    let is_stalled = 2 * frozen.count() > evidence.voters.len();
    for node in &evidence.reporting {
        let own = fault(node).filter(|cause| !is_stalled || !cause.is_disabling());
        let worst = own.max(evidence.is_unreachable(*node).then_some(Cause::Unreachable));
        causes.extend(worst.map(|cause| (*node, cause)));
    }
    let disabled: BTreeSet<NodeId> =
        causes.iter().filter(|(_, cause)| cause.is_disabling()).map(|(node, _)| *node).collect();
    for (node, cause) in evidence.broken_links(&(&evidence.reporting - &disabled)) {
        causes.entry(node).and_modify(|known| *known = cause.max(*known)).or_insert(cause);
    }
    let are_few = 2 * disabled.len() <= evidence.reporting.len();
    let impairment = |cause: Cause| Impairment { is_out: are_few && cause.is_disabling(), cause };
    causes.into_iter().map(|(node, cause)| (node, impairment(cause))).collect()
}

impl Evidence {
    /// Whether most of the other voters, and at least two, do not reach a node.
    fn is_unreachable(&self, node: NodeId) -> bool {
        let is_heard = |voter: &NodeId| self.reporting.contains(voter) || self.symptoms.contains_key(voter);
        let witnesses = self.voters.iter().filter(|voter| **voter != node && is_heard(voter));
        let symptoms = witnesses.clone().filter_map(|voter| self.symptoms.get(voter));
        let complaints = symptoms.filter(|symptoms| symptoms.unreached.contains(&node)).count();
        complaints >= 2 && 2 * complaints > witnesses.count()
    }

    /// Blames one end of each broken link among these nodes. That is the target, whose instances some nodes cannot use, unless
    /// the source is alone with several complaints.
    fn broken_links(&self, among: &BTreeSet<NodeId>) -> Vec<(NodeId, Cause)> {
        let sources = self.symptoms.iter().filter(|(source, _)| among.contains(source));
        let mut complaints: BTreeMap<NodeId, usize> = BTreeMap::new();
        for target in sources.clone().flat_map(|(_, symptoms)| &symptoms.unreached) {
            *complaints.entry(*target).or_default() += 1;
        }
        let mut blamed = Vec::new();
        for (source, symptoms) in sources {
            let targets = symptoms.unreached.intersection(among);
            if targets.clone().filter(|target| complaints[*target] == 1).count() >= 2 {
                blamed.push((*source, Cause::CutOff));
            } else {
                blamed.extend(targets.map(|target| (*target, Cause::PartlyUnreachable)));
            }
        }
        blamed
    }
}
