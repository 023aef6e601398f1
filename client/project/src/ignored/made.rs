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
const RECORD: &str = "made.json";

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
    let earlier = recorded(dir);
    let mut made = stamps(dir)?;
    made.retain(|path, stamp| before.get(path) != Some(stamp) || earlier.get(path) == Some(stamp));
    // JSON has no other keys.
    made.retain(|path, _| path.to_str().is_some());
    if made != earlier {
        let folder = dir.join(BUILD_DIR).join(FOLDER);
        let write = || fs::write(folder.join(RECORD), serde_json::to_vec(&made)?);
        prepare(&folder).and_then(|()| write()).map_err(|why| cannot_write(&folder, &why))?;
    }
    result
}

/// The files that are still as a build has left them.
pub(super) fn files(dir: &Path) -> BTreeSet<PathBuf> {
    let mut made = recorded(dir);
    made.retain(|path, stamp| Stamp::of(&dir.join(path)).as_ref() == Some(stamp));
    made.into_keys().collect()
}

fn recorded(dir: &Path) -> Stamps {
    let text = fs::read(dir.join(BUILD_DIR).join(FOLDER).join(RECORD)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

fn stamps(dir: &Path) -> Result<Stamps, Failure> {
    let files = walk::sources(dir, &["node_modules"])?;
    Ok(files.into_iter().filter_map(|path| Stamp::of(&dir.join(&path)).map(|stamp| (path, stamp))).collect())
}
