//! A hash chain over all applied entries, used to compare replicas.
//!
//! Two nodes have the same digest at an index if they applied the same entries up to it with the same results, also if
//! one of them got there by a snapshot. The digest covers the bytes and the log id of each entry, each successful reply,
//! and the kind of each rejection. It does not cover the text of rejections, which may differ between releases.

use std::fmt;

use muster_core::{Applied, CommandResult};
use muster_storage::codec;
use serde::{Deserialize, Serialize};

/// The format of the hashed records.
const FORMAT: u8 = 1;

/// BLAKE3 over the previous digest, the entry, and its result.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Digest([u8; 32]);

impl Digest {
    /// The digest after one more log entry. `result` is `None` for entries without commands.
    #[must_use]
    pub(crate) fn then(self, log_entry: &impl Serialize, result: Option<&Applied>) -> Self {
        let encoded = codec::encode(FORMAT, log_entry).expect("an entry from the log can be encoded");
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.0).update(&encoded);
        match result {
            None => {}
            Some(Applied::Repeated) => drop(hasher.update(&[0])),
            Some(Applied::Results(answers)) => {
                hasher.update(&[1]);
                for answer in answers {
                    hasher.update(&hashed_part(answer));
                }
            }
        }
        Digest(*hasher.finalize().as_bytes())
    }
}

/// The part of an answer that is the same in every release.
fn hashed_part(answer: &CommandResult) -> Vec<u8> {
    match answer {
        Ok(reply) => codec::encode(FORMAT, reply).expect("a reply is plain data"),
        // bincode encodes the number of the enum variant first, behind the format byte.
        Err(rejection) => {
            let encoded = codec::encode(FORMAT, rejection).expect("a rejection is plain data");
            vec![u8::MAX, encoded[1]]
        }
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Digest({self})")
    }
}

#[cfg(test)]
mod tests {
    use muster_core::ids::NodeId;
    use muster_core::rejection::{Rejection, ResourceKind};
    use muster_core::{Reply, units::Timestamp};
    use openraft::{CommittedLeaderId, Entry, EntryPayload, LogId};

    use super::*;
    use crate::types::TypeConfig;

    fn entry(index: u64, at: u64) -> Entry<TypeConfig> {
        let proposal = muster_core::ProposalId {
            node: NodeId(1),
            incarnation: muster_core::ids::Incarnation(1),
            sequence: index,
        };
        let entry = muster_core::Entry { at: Timestamp(at), proposal, commands: Vec::new().into() };
        Entry {
            log_id: LogId::new(CommittedLeaderId::new(1, NodeId(1)), index),
            payload: EntryPayload::Normal(entry),
        }
    }

    fn rejected(name: &str) -> Applied {
        Applied::Results(vec![Err(Rejection::NotFound { kind: ResourceKind::Function, name: name.into() })])
    }

    #[test]
    fn the_digest_covers_entries_and_results_but_not_the_text_of_rejections() {
        let start = Digest::default();
        let done = Applied::Results(vec![Ok(Reply::Done)]);
        let reference = start.then(&entry(1, 7), Some(&done));
        assert_eq!(reference, start.then(&entry(1, 7), Some(&done)));
        assert_eq!(reference.to_string().len(), 64);
        for (name, other) in [
            ("another index", start.then(&entry(2, 7), Some(&done))),
            ("another entry", start.then(&entry(1, 8), Some(&done))),
            ("a repeated proposal", start.then(&entry(1, 7), Some(&Applied::Repeated))),
            ("a rejection", start.then(&entry(1, 7), Some(&rejected("f")))),
            ("other entries before", reference.then(&entry(1, 7), Some(&done))),
            ("no result", start.then(&entry(1, 7), None)),
        ] {
            assert_ne!(reference, other, "{name}");
        }
        assert_eq!(
            start.then(&entry(1, 7), Some(&rejected("one text"))),
            start.then(&entry(1, 7), Some(&rejected("another text"))),
        );
    }
}
