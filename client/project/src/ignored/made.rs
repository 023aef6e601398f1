//! Observes which files a build writes. They are remembered, because the next build may find nothing to do.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use crate::failure::Failure;
use crate::tools::{cannot_write, prepare};
use crate::walk::{self, BUILD_DIR};

const FOLDER: &str = "build";
const MADE: &str = "made.json";
const COPIES: &str = "copies.json";

/// Differs after a file was written, but not after a change of its mode or its links.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    bytes: u64,
    modified: Option<SystemTime>,
    created: Option<SystemTime>,
}

/// By the paths in the project.
type Stamps = BTreeMap<PathBuf, Stamp>;

impl Stamp {
    pub(crate) fn of(file: &Path) -> Option<Stamp> {
        let found = fs::symlink_metadata(file).ok()?;
        Some(Stamp { bytes: found.len(), modified: found.modified().ok(), created: found.created().ok() })
    }
}

/// Runs a build, and records what it writes in `dir`. Even one that fails may have made some of its files for good.
pub(crate) async fn observe<T>(
    dir: &Path,
    build: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let before = stamps(dir)?;
    let result = build.await;
    let earlier = recorded(dir, MADE);
    let mut made = stamps(dir)?;
    made.retain(|path, stamp| before.get(path) != Some(stamp) || earlier.get(path) == Some(stamp));
    record(dir, MADE, made)?;
    result
}

/// The files that are still as a build has left them.
pub(super) fn files(dir: &Path) -> BTreeSet<PathBuf> {
    unchanged(dir, MADE).into_keys().collect()
}

/// Adds the copies that earlier deployments have found, whose originals may be gone by now.
pub(super) fn with_earlier_copies(dir: &Path, found: BTreeSet<PathBuf>) -> BTreeSet<PathBuf> {
    let mut copies = unchanged(dir, COPIES);
    copies.extend(stamped(dir, found));
    let paths = copies.keys().cloned().collect();
    let _may_be_read_only = record(dir, COPIES, copies);
    paths
}

fn record(dir: &Path, name: &str, mut stamps: Stamps) -> Result<(), Failure> {
    // JSON has no other keys.
    stamps.retain(|path, _| path.to_str().is_some());
    if stamps == recorded(dir, name) {
        return Ok(());
    }
    let folder = dir.join(BUILD_DIR).join(FOLDER);
    let write = || fs::write(folder.join(name), serde_json::to_vec(&stamps)?);
    prepare(&folder).and_then(|()| write()).map_err(|why| cannot_write(&folder, &why))
}

fn unchanged(dir: &Path, name: &str) -> Stamps {
    let mut stamps = recorded(dir, name);
    stamps.retain(|path, stamp| Stamp::of(&dir.join(path)).as_ref() == Some(stamp));
    stamps
}

fn recorded(dir: &Path, name: &str) -> Stamps {
    let text = fs::read(dir.join(BUILD_DIR).join(FOLDER).join(name)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

fn stamps(dir: &Path) -> Result<Stamps, Failure> {
    Ok(stamped(dir, walk::sources(dir, &["node_modules"])?))
}

fn stamped(dir: &Path, files: impl IntoIterator<Item = PathBuf>) -> Stamps {
    files.into_iter().filter_map(|path| Stamp::of(&dir.join(&path)).map(|stamp| (path, stamp))).collect()
}
