//! The batches in a node's journal, and their way to the ledger.

use std::time::Duration;

use muster_consensus::Consensus;
use muster_core::Command;
use muster_core::ids::{Incarnation, NodeId};
use muster_core::ledger::{self, UsageRow};
use muster_net::tasks::{Retry, repeat};
use muster_storage::{Journal, codec};
use serde::{Deserialize, Serialize};

use super::Meter;

/// The pause before a batch is proposed again while there is no quorum.
const RETRY: Retry = Retry::every(Duration::from_millis(200));
/// The most batches in one proposal.
const BATCHES_PER_PROPOSAL: usize = 64;
/// The format of a batch in the journal.
pub(super) const FORMAT: u8 = 1;
/// That of a batch from before a rebuild, which begins with the id of the node that recorded it.
const INHERITED_FORMAT: u8 = 2;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Batch {
    pub(super) incarnation: Incarnation,
    pub(super) number: u64,
    pub(super) rows: Vec<UsageRow>,
}

impl Batch {
    pub(super) fn into_command(self, node: NodeId) -> Command {
        let Batch { incarnation, number, rows } = self;
        Command::Ledger(ledger::Command::RecordUsage { node, incarnation, batch: number, rows })
    }
}

/// Proposes the batches of the journal to the ledger, in order. Never returns.
pub(super) async fn ship(meter: Meter, node: NodeId, journal: Journal, consensus: Consensus) {
    repeat(async move || {
        let pending = match journal.pending(BATCHES_PER_PROPOSAL) {
            Ok(pending) => pending,
            Err(error) => {
                tracing::error!(%error, "the usage journal cannot be read");
                return RETRY.jittered();
            }
        };
        let Some((last, _)) = pending.last() else {
            meter.0.journaled.notified().await;
            return Duration::ZERO;
        };
        let last = *last;
        let commands: Vec<Command> = pending.iter().map(|(_, record)| command(node, record)).collect();
        match consensus.propose_all(commands).await {
            Ok(_applied) => {
                if let Err(error) = journal.remove_through(last) {
                    tracing::warn!(%error, "committed usage cannot be removed from the journal. It is not counted twice");
                }
                meter.0.shipped.send_replace(last);
                Duration::ZERO
            }
            Err(error) => {
                tracing::debug!(%error, "usage stays in the journal until there is a quorum");
                RETRY.jittered()
            }
        }
    })
    .await;
}

/// Copies the unshipped usage of node `old` to the journal of its successor. The batches keep their node and their numbers,
/// so those that the ledger has already are not counted again.
///
/// # Errors
/// If a journal cannot be used. The batches before the error were copied.
pub async fn inherit(old: NodeId, from: &Journal, to: &Journal) -> anyhow::Result<()> {
    for (_, record) in from.pending(usize::MAX)? {
        to.append(codec::encode(INHERITED_FORMAT, &decode(old, &record)?)?).await?;
    }
    Ok(())
}

/// A record in the journal of `owner`, with the node that recorded it.
fn decode(owner: NodeId, record: &[u8]) -> Result<(NodeId, Batch), codec::CodecError> {
    if codec::has_format(INHERITED_FORMAT, record) {
        codec::decode(&[INHERITED_FORMAT], muster_storage::RECORD_MAX, record)
    } else {
        Ok((owner, codec::decode(&[FORMAT], muster_storage::RECORD_MAX, record)?))
    }
}

fn command(owner: NodeId, record: &[u8]) -> Command {
    let (node, batch) =
        decode(owner, record).expect("the journal returns the records that were written to it");
    batch.into_command(node)
}

#[cfg(test)]
mod tests {
    use muster_core::ids::InstanceId;
    use muster_core::units::Timestamp;
    use muster_storage::{Memory, Store};

    use super::*;

    #[tokio::test]
    async fn inherited_usage_keeps_its_node_through_several_rebuilds() {
        let [first, second, third] = [(); 3].map(|()| Store::in_memory(&Memory::new()).unwrap().journal());
        let batch = Batch { incarnation: Incarnation(7), number: 9, rows: Vec::new() };
        let recorded = codec::encode(FORMAT, &batch).unwrap();
        first.append(recorded.clone()).await.unwrap();
        inherit(NodeId(1), &first, &second).await.unwrap();
        inherit(NodeId(4), &second, &third).await.unwrap();
        let (_, inherited) = third.pending(1).unwrap().remove(0);
        assert_eq!(inherited, [2, 1, 7, 9, 0]);
        assert_eq!(command(NodeId(5), &inherited), command(NodeId(1), &recorded));
    }

    #[tokio::test]
    async fn so_do_rows_with_fields_of_later_versions() {
        let [first, second] = [(); 2].map(|()| Store::in_memory(&Memory::new()).unwrap().journal());
        let row = UsageRow::new(
            "ann".parse().unwrap(),
            "f".parse().unwrap(),
            InstanceId(1),
            None,
            Timestamp(60_000),
        );
        let recorded =
            codec::encode(FORMAT, &Batch { incarnation: Incarnation(7), number: 9, rows: vec![row] })
                .unwrap();
        assert_ne!(recorded[0], FORMAT, "it has a layout");
        first.append(recorded.clone()).await.unwrap();
        inherit(NodeId(1), &first, &second).await.unwrap();
        assert_eq!(command(NodeId(5), &second.pending(1).unwrap()[0].1), command(NodeId(1), &recorded));
    }
}
