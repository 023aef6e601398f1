//! A snapshot's data, as openraft passes it between its tasks: a handle to the bytes in the store.

use std::time::Duration;

use muster_storage::{Draft, SnapshotReader, SnapshotStore};
use tokio::sync::oneshot;

use crate::snapshot::codec::Contents;

/// How long the decoder waits for the next bytes of an arriving snapshot before it discards the partly decoded state.
const PAUSE_MAX: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub enum SnapshotData {
    /// This node's current snapshot.
    Stored(SnapshotReader),
    /// A snapshot that has arrived but is not installed, and its decoder if one was started.
    Received(Box<Draft>, Option<EarlyDecoder>),
}

/// Decodes a snapshot on a background thread while it arrives.
#[derive(Debug)]
pub struct EarlyDecoder(oneshot::Receiver<Option<Contents>>);

impl EarlyDecoder {
    /// Returns `None` if the store has no background threads or none can be started. Then the snapshot is decoded after
    /// it has arrived.
    pub(crate) fn start(draft: &mut Draft, store: &SnapshotStore) -> Option<EarlyDecoder> {
        if !store.has_threads() {
            return None;
        }
        let mut stream = draft.follow(PAUSE_MAX)?;
        let decode = move || {
            let decoded = Contents::decode(&mut stream);
            decoded.inspect_err(|error| tracing::debug!(%error, "cannot decode an arriving snapshot")).ok()
        };
        let started = muster_storage::spawn_low_priority(decode);
        started
            .inspect_err(
                |error| tracing::debug!(%error, "cannot start a thread to decode an arriving snapshot"),
            )
            .ok()
            .map(EarlyDecoder)
    }

    /// Waits for the decoder. It ends soon after the draft is complete or dropped. Returns `None` if decoding failed;
    /// decoding the complete draft then reports the error.
    pub(crate) async fn finish(self) -> Option<Contents> {
        self.0.await.ok().flatten()
    }

    #[cfg(test)]
    pub(crate) fn finished(result: Option<Contents>) -> EarlyDecoder {
        let (sender, receiver) = oneshot::channel();
        sender.send(result).expect("the receiver exists");
        EarlyDecoder(receiver)
    }
}
