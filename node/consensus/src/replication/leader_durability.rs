//! Holds back the commit index that a leader sends until its own disk has the committed entries.
//!
//! A leader sends entries while it still writes them to its own disk ([`muster_storage::LogStore::running_ahead`]), and
//! openraft counts its copy towards the quorum at once. That is safe while the leader runs, because no other node can be
//! elected without its entries. But if it loses its power, the entry may be on too few disks. So no node may apply an
//! entry on the basis of that copy until it is durable: the leader's state machine waits for the disk, and the commit
//! index for the followers is held back here.

use std::time::Duration;

use muster_core::mutant;
use muster_storage::{DurabilityWatch, StoreError};
use tokio::time::timeout;

use crate::links::Links;
use crate::types::{LogId, TypeConfig};

/// A leader whose sync takes longer than this stops sending, so that a node with a better disk is elected before the
/// permission leases expire. It goes on if the other disks are slow too.
pub(crate) const STALLED_LIMIT_MIN: Duration = Duration::from_secs(1);

/// Why a leader must not send anything.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DurabilityError {
    #[error("this leader's disk has written nothing for {0:?}; another node should lead")]
    Stalled(Duration),
    #[error("this leader's log is closed")]
    Log(#[from] StoreError),
}

/// Limits the commit index for one follower.
#[derive(Debug)]
pub(crate) struct LeaderDurability {
    durable: DurabilityWatch<TypeConfig>,
    links: Links,
}

impl LeaderDurability {
    /// While `links` takes its disk for stalled, the leader stops sending, so that another node is elected.
    pub(crate) fn new(durable: DurabilityWatch<TypeConfig>, links: Links) -> Self {
        LeaderDurability { durable, links }
    }

    /// Returns `committed` once that entry is durable on this node, or the last durable entry after `limit`.
    pub(crate) async fn durable_commit(
        &self,
        committed: Option<LogId>,
        limit: Duration,
    ) -> Result<Option<LogId>, DurabilityError> {
        let Some(id) = committed else {
            return Ok(committed);
        };
        if mutant!("commit-told-before-sync") {
            return Ok(committed);
        }
        if let Ok(synced) = timeout(limit, self.durable.up_to(id.index)).await {
            synced?;
            return Ok(committed);
        }
        if self.links.survey().is_stalled() {
            Err(DurabilityError::Stalled(self.durable.syncing_for()))
        } else {
            Ok(self.durable.last(&id))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_core::ids::{Incarnation, NodeId, StoreId};
    use muster_storage::{LogStore, Memory, Store};
    use openraft::raft::AppendEntriesRequest;
    use openraft::storage::RaftLogStorageExt;
    use openraft::{CommittedLeaderId, EntryPayload};
    use tokio::time::Instant;

    use super::*;
    use crate::identities::{Identities, Identity};
    use crate::messages;
    use crate::transport::{CallAnswer, CallError, Transport};
    use crate::types::Vote;
    use crate::{Config, Consensus};

    /// How long a slow disk needs for a sync.
    const SYNC: Duration = Duration::from_secs(2);
    const LIMIT: Duration = Duration::from_millis(25);

    fn id(index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(1, NodeId(1)), index)
    }

    async fn append(log: &mut LogStore<TypeConfig>, index: u64) {
        let entry = openraft::Entry { log_id: id(index), payload: EntryPayload::Blank };
        log.blocking_append([entry]).await.expect("the log works");
    }

    #[tokio::test(start_paused = true)]
    async fn the_commit_index_waits_for_the_disk_and_a_leader_with_a_stalled_disk_stops_sending() {
        #[cfg(feature = "mutants")]
        muster_core::mutants::choose(std::env::var("MUSTER_MUTANT").ok());
        let disk = Memory::new();
        let store = Store::in_memory(&disk).expect("a store in memory opens");
        let mut log = store.log::<TypeConfig>().expect("a fresh log opens").running_ahead(&NodeId(1));
        let links = Links::new(NodeId(1), &Config::default(), log.durable());
        links.set_voters(0, vec![(1..=3).map(NodeId).collect()]);
        let durability = LeaderDurability::new(log.durable(), links);
        append(&mut log, 0).await;
        assert_eq!(durability.durable_commit(None, LIMIT).await.expect("nothing is committed"), None);
        assert_eq!(durability.durable_commit(Some(id(0)), LIMIT).await.expect("durable"), Some(id(0)));

        disk.set_barrier(LIMIT / 2);
        append(&mut log, 1).await;
        assert_eq!(durability.durable_commit(Some(id(1)), LIMIT).await.expect("durable"), Some(id(1)));

        disk.set_barrier(SYNC);
        append(&mut log, 2).await;
        let start = Instant::now();
        let mut sent = 0;
        let error = loop {
            match durability.durable_commit(Some(id(2)), LIMIT).await {
                Ok(committed) => assert_eq!(committed, Some(id(1)), "the last durable entry"),
                Err(error) => break error,
            }
            sent += 1;
        };
        assert!(matches!(error, DurabilityError::Stalled(_)), "{error}");
        assert!(sent >= 5 && start.elapsed() <= SYNC, "{sent} times in {:?}", start.elapsed());
        // After the disk has finished, the leader sends again.
        log.durable().all().await.expect("the disk works");
        assert_eq!(durability.durable_commit(Some(id(2)), LIMIT).await.expect("durable"), Some(id(2)));
    }

    #[derive(Debug)]
    struct NoNetwork;

    impl Transport for NoNetwork {
        fn call<'a>(&'a self, _: NodeId, _: &'a str, _: &'a str, _: Vec<u8>, _: Duration) -> CallAnswer<'a> {
            Box::pin(async { Err(CallError::Unreachable("there is no network".into())) })
        }
    }

    /// Sends a follower the entries after `previous` up to `last`, with the commit index `committed`.
    async fn send(follower: &Consensus, previous: Option<u64>, last: Option<u64>, committed: Option<u64>) {
        let first = previous.map_or(0, |index| index + 1);
        let blank = |index| openraft::Entry { log_id: id(index), payload: EntryPayload::Blank };
        let request: AppendEntriesRequest<TypeConfig> = AppendEntriesRequest {
            vote: Vote::new_committed(1, NodeId(1)),
            prev_log_id: previous.map(id),
            entries: last.map(|last| (first..=last).map(blank).collect()).unwrap_or_default(),
            leader_commit: committed.map(id),
        };
        let own = Identity { node: NodeId(1), store: StoreId(1), incarnation: Incarnation(1) };
        let leader = Identities::new(own, None, Arc::default());
        let body = messages::encode(&(leader.header(NodeId(2)), request));
        let response = follower.handle_rpc(NodeId(1), "append", &body.expect("encoded")).await;
        response.expect("the follower answers");
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_acknowledges_only_durable_entries_and_applies_committed_ones_at_once() {
        #[cfg(feature = "mutants")]
        muster_core::mutants::choose(std::env::var("MUSTER_MUTANT").ok());
        let disk = Memory::new();
        let store = Store::in_memory(&disk).expect("a store in memory opens");
        let own = Identity { node: NodeId(2), store: StoreId(2), incarnation: Incarnation(1) };
        let config = Config::default();
        let follower = Consensus::start(own, &config, &store, Arc::new(NoNetwork)).await.expect("it starts");
        // The first request makes the follower sync its vote. That is not measured.
        send(&follower, None, None, None).await;
        disk.set_barrier(SYNC);

        let start = Instant::now();
        send(&follower, None, Some(3), None).await;
        assert!(start.elapsed() >= SYNC, "acknowledged after {:?}", start.elapsed());

        let start = Instant::now();
        let mut changes = follower.changes();
        let applied = async {
            changes.wait_for(|applied| *applied >= 5).await.expect("the follower runs");
            start.elapsed()
        };
        let ((), applied) = tokio::join!(send(&follower, Some(3), Some(5), Some(5)), applied);
        assert!(applied < LIMIT && start.elapsed() >= SYNC, "applied after {applied:?}");
        disk.set_barrier(Duration::ZERO);
        follower.shutdown().await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_applies_entries_only_once_they_are_durable_and_reads_meanwhile() {
        #[cfg(feature = "mutants")]
        muster_core::mutants::choose(std::env::var("MUSTER_MUTANT").ok());
        let disk = Memory::new();
        let store = Store::in_memory(&disk).expect("a store in memory opens");
        let own = Identity { node: NodeId(1), store: StoreId(1), incarnation: Incarnation(1) };
        let config = Config { floor: muster_core::version::Version::FIRST, ..Config::default() };
        let leader = Consensus::start(own, &config, &store, Arc::new(NoNetwork)).await.expect("it starts");
        leader.initialize([(own.node, crate::Member::default())].into()).await.expect("it is new");
        let write = || leader.propose(muster_core::Command::Calls(muster_core::calls::Command::Forget));
        let _result = write().await.expect("it leads");
        disk.set_barrier(SYNC);

        let start = Instant::now();
        let read = async {
            tokio::time::sleep(LIMIT).await;
            leader.linearize().await.expect("it leads");
            start.elapsed()
        };
        let (written, read) = tokio::join!(write(), read);
        assert!(written.is_ok() && start.elapsed() >= SYNC && read < SYNC / 2, "read after {read:?}");
        disk.set_barrier(Duration::ZERO);
        leader.shutdown().await;
    }
}
