//! What a node keeps in order to recognize wrong data: its own runs, the marks of its peers, and the verdict on this store.
//! See [`muster_core::integrity`]. Releases that do not know these records ignore them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs};

use muster_core::ids::NodeId;
use muster_core::integrity::{Mark, Position, Run, Runs, WrongData};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::backend::Backend;
use crate::database::Change;
use crate::error::StoreError;
use crate::keys::{Key, RecordKind};
use crate::{codec, durability_marker, records};

/// An operator creates this file in a copied data directory to say that the copy lacks nothing.
pub const COPY_IS_CURRENT: &str = "copy-is-current";

const FORMAT: u8 = 1;
const WHAT: &str = "a note on the replica";

/// A handle. It keeps the store open. Methods fail if a record is damaged, or the store is closed.
#[derive(Clone)]
pub struct Notes(pub(crate) Arc<Backend>);

impl Notes {
    /// Adds a run durably, and returns all that are kept.
    pub async fn begin_run(&self, run: Run, start: Position) -> Result<Runs, StoreError> {
        let mut runs: Runs = self.get(RecordKind::Runs)?.unwrap_or_default();
        runs.begin(run, start);
        let mut changes = put(RecordKind::Runs, &runs)?;
        if !self.is_copy()? {
            changes.extend(put(RecordKind::BirthTime, &self.birth_time())?);
        }
        self.0.writer.write(changes).await?;
        Ok(runs)
    }

    /// Whether the files were copied since the node last took part in its cluster. Copying tools cannot preserve a file's
    /// birth time. Snapshots of a volume do, and some file systems have none, so `false` proves nothing.
    pub fn is_copy(&self) -> Result<bool, StoreError> {
        let stored: Option<Duration> = self.get(RecordKind::BirthTime)?.flatten();
        Ok(stored.zip(self.birth_time()).is_some_and(|(stored, found)| stored != found))
    }

    /// Makes the present files the original.
    pub async fn accept_copy(&self) -> Result<(), StoreError> {
        self.0.writer.write(put(RecordKind::BirthTime, &self.birth_time())?).await
    }

    /// Whether [`COPY_IS_CURRENT`] exists. Removes it, so that it does not vouch for later copies.
    pub async fn take_confirmation(&self) -> bool {
        let file = self.0.dir.join(COPY_IS_CURRENT);
        self.0.has_threads() && self.0.offload(move || fs::remove_file(file).is_ok()).await
    }

    pub fn marks(&self) -> Result<BTreeMap<NodeId, Mark>, StoreError> {
        let Backend { db, dir, .. } = &*self.0;
        let decode =
            |(id, record): (u64, Vec<u8>)| Ok((NodeId(id), records::decode(dir, WHAT, FORMAT, &record)?));
        records::scan(db, dir, RecordKind::PeerMark, 0, u64::MAX)
            .map(|found| found.and_then(decode))
            .collect()
    }

    /// Stored with the next write, so it costs no sync.
    pub fn remember(&self, peer: NodeId, mark: &Mark) -> Result<(), StoreError> {
        self.0.writer.put_lazily_at(RecordKind::PeerMark, peer.0, &encode(mark)?, 0)
    }

    /// Removes the mark of a node that has left the cluster, in the background.
    pub fn forget(&self, peer: NodeId) -> Result<(), StoreError> {
        let [from, to] = [peer.0, peer.0.saturating_add(1)].map(|id| Key::first(RecordKind::PeerMark, id));
        self.0.writer.remove_in_background(from, to)
    }

    pub fn verdict(&self) -> Result<Option<WrongData>, StoreError> {
        self.get(RecordKind::Verdict)
    }

    pub async fn set_verdict(&self, verdict: WrongData) -> Result<(), StoreError> {
        self.0.writer.write(put(RecordKind::Verdict, &verdict)?).await
    }

    /// Stores the runs again, which takes a sync.
    pub async fn rewrite(&self, runs: &Runs) -> Result<(), StoreError> {
        self.0.writer.write(put(RecordKind::Runs, runs)?).await
    }

    pub fn floor(&self) -> Result<Option<Position>, StoreError> {
        self.get(RecordKind::Floor)
    }

    /// Withdraws the verdict. From now on, the node supports no candidate whose log ends before `floor`.
    pub async fn pardon(&self, floor: Position) -> Result<(), StoreError> {
        let mut changes = put(RecordKind::Floor, &floor)?;
        changes.push(remove_all(RecordKind::Verdict));
        self.0.writer.write(changes).await
    }

    /// Forgets the verdict and the peers, when the data becomes that of a new cluster.
    pub async fn start_over(&self) -> Result<(), StoreError> {
        self.0
            .writer
            .write([RecordKind::Verdict, RecordKind::PeerMark, RecordKind::Floor].map(remove_all).into())
            .await
    }

    fn get<T: DeserializeOwned>(&self, kind: RecordKind) -> Result<Option<T>, StoreError> {
        let Backend { db, dir, .. } = &*self.0;
        records::get(db, dir, kind, 0)?.map(|record| records::decode(dir, WHAT, FORMAT, &record)).transpose()
    }

    /// Of a file that changes with each write, so that even an incremental restore replaces it.
    fn birth_time(&self) -> Option<Duration> {
        let file = self.0.has_threads().then(|| self.0.dir.join(durability_marker::FILE_NAME))?;
        let found = statx(CWD, &file, AtFlags::empty(), StatxFlags::BTIME).ok()?;
        let seconds = u64::try_from(found.stx_btime.tv_sec).ok()?;
        (found.stx_mask & StatxFlags::BTIME.bits() != 0)
            .then(|| Duration::new(seconds, found.stx_btime.tv_nsec))
    }
}

impl fmt::Debug for Notes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Notes")
    }
}

fn remove_all(kind: RecordKind) -> Change {
    Change::Remove { from: Key::first(kind, 0), to: Key::end(kind) }
}

fn encode(value: &impl Serialize) -> Result<Vec<u8>, StoreError> {
    codec::encode(FORMAT, value).map_err(|source| StoreError::Encode { what: WHAT, source })
}

fn put(kind: RecordKind, value: &impl Serialize) -> Result<Vec<Change>, StoreError> {
    let record = encode(value)?;
    Ok(records::put(kind, 0, &record).collect())
}

#[cfg(test)]
mod tests {
    use muster_core::ids::{Incarnation, StoreId};

    use super::*;

    #[test]
    fn the_encoding_of_notes_has_not_changed() {
        let run = Run { incarnation: Incarnation(2), nonce: [9; 8] };
        let position = Position { vote: (3, NodeId(4)), index: Some(5) };
        let mut runs = Runs::default();
        runs.begin(run, position);
        let mark = Mark { store: StoreId(7), run, position };
        assert_eq!(encode(&runs).unwrap(), [1, 1, 2, 9, 9, 9, 9, 9, 9, 9, 9, 3, 4, 1, 5]);
        assert_eq!(encode(&mark).unwrap(), [1, 7, 2, 9, 9, 9, 9, 9, 9, 9, 9, 3, 4, 1, 5]);
        let verdicts = [WrongData::Empty, WrongData::OldCopy, WrongData::Diverged, WrongData::Clone];
        assert_eq!(encode(&verdicts).unwrap(), [1, 0, 1, 2, 5]);
    }
}
