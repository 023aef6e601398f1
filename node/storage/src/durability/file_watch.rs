//! Notices that the files of an open store were deleted, replaced or cut. Writes and syncs to an open file still succeed then,
//! but the next start would not find them.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use muster_core::integrity::WrongData;

use crate::database::Database;
use crate::durability_marker::MarkerFile;

/// How often a store without writes checks its files.
pub(super) const IDLE_CHECK_EVERY: Duration = Duration::from_secs(1);
/// sled shortens its file by whole segments of this size, but never removes the first.
const SEGMENT_BYTES: u64 = 512 << 10;

#[derive(Default)]
pub(crate) struct FileWatch {
    length_min: u64,
}

impl FileWatch {
    /// A file that cannot be examined counts as intact: a failing disk says nothing about the data.
    pub(super) fn check(&mut self, dir: &Path, db: &Database, marker: &MarkerFile) -> Result<(), WrongData> {
        let Database::Sled { file, .. } = db else { return Ok(()) };
        let (named, open) = match (fs::metadata(dir.join("db")), file.metadata()) {
            (Ok(named), Ok(open)) => (named, open),
            (Err(error), _) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                return Err(WrongData::Vanished);
            }
            _ => return Ok(()),
        };
        if (named.dev(), named.ino()) != (open.dev(), open.ino()) {
            return Err(WrongData::Vanished);
        }
        if open.len() < self.length_min || marker.is_overwritten() {
            return Err(WrongData::Damaged);
        }
        self.length_min = open.len().min(SEGMENT_BYTES);
        Ok(())
    }
}
