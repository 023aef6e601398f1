//! Says what a deployment means for an app's files.

use muster_client::Client;
use muster_client::api::{FunctionSpec, UnsavedPath};

use super::keep::Kept;
use crate::human::size;
use crate::output::{escaped, note};

/// Says what a new version has written while it started. No deployment is refused for that, so nothing else would tell.
pub(crate) async fn note_files_outside(client: &Client, name: &str, spec: &FunctionSpec) {
    if spec.disposable_files {
        return;
    }
    let listed = client.unsaved_files(name).await.unwrap_or_default().sizes;
    let shown =
        |UnsavedPath { path, bytes, .. }: &UnsavedPath| format!("{} ({})", escaped(path), size(*bytes));
    if !listed.is_empty() {
        note(&format!(
            "`{name}` has written {} outside of volumes. `muster up --keep PATH` makes a directory or an SQLite file a volume",
            listed.iter().map(shown).collect::<Vec<_>>().join(", ")
        ));
    }
}

pub(crate) fn after_failure(name: &str, spec: &FunctionSpec, kept: &Kept) {
    if !kept.is_empty() {
        note(&format!(
            "`muster volume list {name}` shows whether the kept files are stored. The previous version does not get them, so \
             until a new version starts, it may serve with the files of its package"
        ));
    }
    for volume in spec.volumes.iter().filter(|volume| !volume.shared && spec.release.is_some()) {
        note(&format!(
            "what `release` has written stays, unless the volume is new: `muster volume list {name}/{}` shows the snapshot from before it",
            volume.name
        ));
    }
}
