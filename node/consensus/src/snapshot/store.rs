//! Builds, installs and loads snapshots of the cluster state in the node's store.

use std::io;
use std::sync::Arc;

use muster_core::ledger::Ledger;
use muster_core::mutant;
use muster_net::tasks::Tasks;
use muster_storage::codec::{self as record, CodecError};
use muster_storage::snapshot::Stream;
use muster_storage::{Draft, Pace, SnapshotReader, SnapshotStore, StoreError};
use openraft::Snapshot;
use openraft::storage::RaftSnapshotBuilder;
use tokio::sync::{Mutex, mpsc};

use crate::snapshot::codec::{Contents, SLICE_BYTES};
use crate::snapshot::data::SnapshotData;
use crate::types::{
    LogId, SnapshotMeta, StorageError, StoredMembership, TypeConfig, snapshot_read_error,
    snapshot_write_error,
};
use crate::versions::Versions;

/// The format of a snapshot's metadata.
const META_FORMAT: u8 = 1;
const META_MAX: usize = 64 * 1024;

/// Why a stored snapshot cannot be decoded.
#[derive(Debug, thiserror::Error)]
enum DecodeError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Codec(#[from] CodecError),
}

/// The snapshots of the cluster state on this node. Keeps the newest one.
#[derive(Debug)]
pub(crate) struct StateSnapshots {
    store: SnapshotStore,
    /// The last log id of the current snapshot.
    newest: Mutex<Option<LogId>>,
}

impl StateSnapshots {
    pub(crate) fn new(store: SnapshotStore) -> Self {
        StateSnapshots { store, newest: Mutex::new(None) }
    }

    /// Drops a large value on a background thread, if the store has them.
    pub(crate) fn drop_in_background(&self, value: impl Send + 'static) {
        if self.store.has_threads() {
            // If no thread can be started, the value is dropped here.
            drop(muster_storage::spawn_low_priority(move || drop(value)));
        }
    }

    /// Decodes the current snapshot, when the node starts.
    pub(crate) async fn load(&self) -> Result<Option<(SnapshotMeta, Contents)>, StorageError> {
        let Some((meta, reader)) = self.read()? else { return Ok(None) };
        *self.newest.lock().await = meta.last_log_id;
        self.allow_purge(&meta);
        let contents = self.decode(&meta, reader.stream()).await?;
        Ok(Some((meta, contents)))
    }

    pub(crate) fn current(&self) -> Result<Option<Snapshot<TypeConfig>>, StorageError> {
        let read = self.read()?;
        Ok(read.map(|(meta, reader)| Snapshot { meta, snapshot: Box::new(SnapshotData::Stored(reader)) }))
    }

    /// An empty draft, for openraft's interface. Snapshots from peers arrive through [`crate::snapshot::receive`].
    pub(crate) fn begin_receiving(&self) -> SnapshotData {
        SnapshotData::Received(Box::new(self.store.begin(Pace::Full)), None)
    }

    /// Makes a received snapshot the current one, durably, and returns its contents.
    pub(crate) async fn install(
        &self,
        meta: &SnapshotMeta,
        data: SnapshotData,
        versions: &Versions,
    ) -> Result<Contents, StorageError> {
        let installed = self.try_install(meta, data, versions).await;
        if installed.is_err() {
            // openraft has already requested a purge of the log up to this snapshot. It must never happen.
            self.store.arrivals().failed();
        }
        installed
    }

    async fn try_install(
        &self,
        meta: &SnapshotMeta,
        data: SnapshotData,
        versions: &Versions,
    ) -> Result<Contents, StorageError> {
        let (mut draft, decoder) = match data {
            SnapshotData::Received(draft, decoder) => (*draft, decoder),
            SnapshotData::Stored(reader) => (self.copy(meta, reader).await?, None),
        };
        draft.seal().await.map_err(|e| snapshot_write_error(meta, &e))?;
        let decoded = match decoder {
            Some(decoder) => decoder.finish().await,
            None => None,
        };
        let contents = match decoded {
            Some(contents) => contents,
            None => self.decode(meta, draft.stream()).await?,
        };
        versions
            .check(&contents.state)
            .map_err(|unsupported| snapshot_read_error(Some(meta), &unsupported))?;
        self.finish(meta, draft).await?;
        Ok(contents)
    }

    /// Copies a snapshot from another store. Only openraft's test suite does this.
    async fn copy(&self, meta: &SnapshotMeta, reader: SnapshotReader) -> Result<Draft, StorageError> {
        let mut draft = self.store.begin(Pace::Full);
        let reader = Arc::new(reader);
        while draft.held() < reader.bytes() {
            let read = reader.read(draft.held(), SLICE_BYTES).await;
            let slice = read.map_err(|e| snapshot_read_error(Some(meta), &e))?;
            draft.append(&slice).await.map_err(|e| snapshot_write_error(meta, &e))?;
        }
        Ok(draft)
    }

    /// Encodes a state into the store. If the store has a newer snapshot by then, that one is kept.
    pub(crate) async fn build(&self, meta: &SnapshotMeta, contents: Contents) -> Result<(), StorageError> {
        let mut draft = self.store.begin(Pace::Gentle);
        if self.store.has_threads() {
            let (sender, receiver) = mpsc::channel::<Vec<u8>>(1);
            let send = move |slice| sender.blocking_send(slice).map_err(|_| io::ErrorKind::BrokenPipe.into());
            let storing = async {
                // The receiver moves in here: when an error drops it, the encoder ends, too.
                let mut receiver = receiver;
                while let Some(slice) = receiver.recv().await {
                    draft.append(&slice).await?;
                }
                Ok::<_, StoreError>(())
            };
            let encoding = self.store.offload_low_priority(move || contents.encode(send));
            let (encoded, stored) = tokio::join!(encoding, storing);
            stored.map_err(|e| snapshot_write_error(meta, &e))?;
            encoded.map_err(|e| snapshot_write_error(meta, &e))?;
        } else {
            // A store in memory is used by tests on one thread, with small states.
            let mut slices = Vec::new();
            let sink = |slice| {
                slices.push(slice);
                Ok(())
            };
            contents.encode(sink).map_err(|e| snapshot_write_error(meta, &e))?;
            for slice in slices {
                draft.append(&slice).await.map_err(|e| snapshot_write_error(meta, &e))?;
            }
        }
        draft.seal().await.map_err(|e| snapshot_write_error(meta, &e))?;
        self.finish(meta, draft).await
    }

    /// Makes a complete draft the current snapshot, unless there is a newer one.
    async fn finish(&self, meta: &SnapshotMeta, draft: Draft) -> Result<(), StorageError> {
        let mut newest = self.newest.lock().await;
        if *newest > meta.last_log_id {
            draft.discard();
            return Ok(());
        }
        let encoded = record::encode(META_FORMAT, meta).map_err(|e| snapshot_write_error(meta, &e))?;
        draft.finish(&encoded).await.map_err(|e| snapshot_write_error(meta, &e))?;
        *newest = meta.last_log_id;
        self.allow_purge(meta);
        Ok(())
    }

    /// Allows the log to be purged up to the end of a durable snapshot.
    fn allow_purge(&self, meta: &SnapshotMeta) {
        self.store.arrivals().durable(meta.last_log_id.map_or(0, |last| last.index));
    }

    fn read(&self) -> Result<Option<(SnapshotMeta, SnapshotReader)>, StorageError> {
        let Some(reader) = self.store.current() else { return Ok(None) };
        let meta = record::decode(&[META_FORMAT], META_MAX, reader.meta());
        Ok(Some((meta.map_err(|e| snapshot_read_error(None, &e))?, reader)))
    }

    /// Decodes a state at low priority, because instances on the same host may be serving requests.
    async fn decode(&self, meta: &SnapshotMeta, mut stream: Stream) -> Result<Contents, StorageError> {
        let decode = move || {
            Contents::decode(&mut stream)
                .map_err(|error| stream.failure().map_or(DecodeError::Codec(error), DecodeError::Store))
        };
        self.store.offload_low_priority(decode).await.map_err(|e| snapshot_read_error(Some(meta), &e))
    }
}

/// Builds a snapshot of the state at the time when the builder was created.
#[derive(Debug)]
pub struct SnapshotBuilder {
    pub(crate) snapshots: Arc<StateSnapshots>,
    pub(crate) contents: Contents,
    pub(crate) applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
    pub(crate) tasks: Tasks,
}

impl SnapshotBuilder {
    async fn build(&self) -> Result<Snapshot<TypeConfig>, StorageError> {
        let snapshot_id = match self.applied {
            Some(id) => format!("{}-{}", id.leader_id, id.index),
            None => "empty".to_owned(),
        };
        let meta =
            SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone(), snapshot_id };
        let mut contents = self.contents.clone();
        if mutant!("snapshot-omits-the-ledger") {
            contents.state.ledger = Ledger::default();
        }
        self.snapshots.build(&meta, contents).await?;
        Ok(self.snapshots.current()?.expect("the store has this snapshot or a newer one"))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    async fn build_snapshot(&mut self) -> Result<Snapshot<TypeConfig>, StorageError> {
        // After a panic openraft would wait forever for this snapshot, build no other, and never purge the log.
        self.tasks.clone().watch("snapshot", self.build()).await
    }
}

#[cfg(test)]
mod tests {
    use muster_core::ids::NodeId;
    use muster_core::units::Timestamp;
    use muster_storage::{Memory, Options, Store};
    use openraft::CommittedLeaderId;

    use super::*;
    use crate::snapshot::data::EarlyDecoder;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_snapshot_can_be_read_while_newer_ones_replace_it() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let store = Store::open(dir.path(), Options::default()).expect("a fresh store opens");
        let snapshots = Arc::new(StateSnapshots::new(store.snapshots()));
        let meta = |index| SnapshotMeta {
            last_log_id: Some(LogId::new(CommittedLeaderId::new(1, NodeId(1)), index)),
            ..SnapshotMeta::default()
        };
        snapshots.build(&meta(0), Contents::default()).await.expect("built");
        let building = tokio::spawn({
            let snapshots = Arc::clone(&snapshots);
            async move {
                for index in 1..=100 {
                    snapshots.build(&meta(index), Contents::default()).await.expect("built");
                }
            }
        });
        let mut last = None;
        while !building.is_finished() {
            let (meta, reader) = snapshots.read().expect("readable").expect("a snapshot");
            assert!(meta.last_log_id >= last, "an older snapshot replaced a newer one");
            snapshots.decode(&meta, reader.stream()).await.expect("it exists while it is read");
            last = meta.last_log_id;
        }
        building.await.expect("building does not panic");
        snapshots.build(&meta(50), Contents::default()).await.expect("discarded");
        let (found, reader) = snapshots.read().expect("readable").expect("a snapshot");
        assert_eq!(
            found.last_log_id,
            meta(100).last_log_id,
            "an older snapshot does not replace a newer one"
        );
        drop(reader);
        tokio::task::spawn_blocking(move || store.close()).await.expect("closed");
    }

    #[tokio::test]
    async fn install_uses_the_early_decoder_or_decodes_the_whole_snapshot() {
        let store = Store::in_memory(&Memory::new()).expect("a store in memory opens");
        let snapshots = StateSnapshots::new(store.snapshots());
        let contents = |clock| {
            let mut contents = Contents::default();
            contents.state.clock = Timestamp(clock);
            contents
        };
        // The stored state has clock 1 and the early decoder returns 2, to tell them apart.
        for (name, decoder, clock) in [
            ("it succeeded", Some(EarlyDecoder::finished(Some(contents(2)))), 2),
            ("it failed", Some(EarlyDecoder::finished(None)), 1),
            ("none was started", None, 1),
        ] {
            let mut bytes = Vec::new();
            let sink = |slice: Vec<u8>| {
                bytes.extend(slice);
                Ok(())
            };
            contents(1).encode(sink).expect("encoded");
            let mut draft = store.snapshots().begin(Pace::Full);
            draft.append(&bytes).await.expect("stored");
            let received = SnapshotData::Received(Box::new(draft), decoder);
            let installed =
                snapshots.install(&SnapshotMeta::default(), received, &Versions::of_release()).await;
            assert_eq!(installed.expect("installed").state.clock, Timestamp(clock), "{name}");
        }
    }
}
