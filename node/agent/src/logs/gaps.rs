//! Says which lines of the hosts that have failed a reader does not get.

use std::collections::BTreeMap;

use muster_core::ClusterState;
use muster_core::ids::NodeId;
use muster_core::instances::Phase;
use muster_core::units::Timestamp;
use muster_util::time::time;

use super::Query;
use super::copies::FOR_EVER;
use super::record::Record;

#[derive(Default)]
pub(super) struct Gaps(BTreeMap<NodeId, Gap>);

#[derive(Default)]
struct Gap {
    /// Why a member does not answer. `None` for a node that was removed.
    silence: Option<String>,
    /// By the best of its copies. 0 if there is none.
    complete_until_ns: u64,
    has_lines: bool,
}

impl Gaps {
    pub(super) fn note_silent(&mut self, node: NodeId, why: String) {
        self.0.entry(node).or_default().silence = Some(why);
    }

    /// Takes a record of a copy, and returns it if it is a line.
    pub(super) fn note(&mut self, host: NodeId, record: Record) -> Option<Record> {
        let gap = self.0.entry(host).or_default();
        if record.instance.is_none() {
            gap.complete_until_ns = gap.complete_until_ns.max(record.at_ns);
            return None;
        }
        gap.has_lines = true;
        Some(record)
    }

    pub(super) fn into_messages(mut self, state: &ClusterState, query: &Query) -> Vec<(NodeId, Record)> {
        let in_range = state.instances.iter().map(|(_, instance)| instance).filter(|instance| {
            instance.function == query.function
                && instance.tenant.is_none()
                && instance.ended_at.is_some_and(|at| at.0.saturating_mul(1_000_000) > query.after_ns)
        });
        let mut returned = BTreeMap::new();
        for instance in in_range {
            if state.members.is_removed(instance.node) {
                self.0.entry(instance.node).or_default().has_lines = true;
            } else if instance.phase == Phase::Lost && !self.0.contains_key(&instance.node) {
                let at = time(instance.ended_at.unwrap_or_default());
                let text =
                    format!("the node failed at about {at}, and may have lost the last lines before that");
                returned.entry(instance.node).or_insert(Record::message(None, text));
            }
        }
        let message = |Gap { silence, complete_until_ns, has_lines }| {
            let lines =
                format!("its lines after {} are missing", time(Timestamp(complete_until_ns / 1_000_000)));
            let text = match (silence, complete_until_ns) {
                (_, FOR_EVER) => return None,
                (Some(why), 0) => return Some(missing(&why)),
                (Some(why), _) => format!("the node does not respond, so {lines}: {why}"),
                (None, _) if !has_lines => return None,
                (None, 0) => "the node is gone, so its output is missing".to_owned(),
                (None, _) => format!("the node is gone, so {lines}"),
            };
            Some(Record::message(None, text))
        };
        self.0.into_iter().filter_map(|(node, gap)| Some((node, message(gap)?))).chain(returned).collect()
    }
}

pub(super) fn missing(why: &str) -> Record {
    Record::message(None, format!("the node does not respond, so its output is missing: {why}"))
}
