//! The ports at which this host has [found](muster_engine::server_search) the servers of versions, one file for each. They save
//! later instances the wait, and lead to a sleeping instance after a restart of the node.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use muster_core::ids::ChangeId;
use muster_core::instances::Instance;

use super::context::Context;

const DIRECTORY: &str = "ports";

pub(super) fn get(context: &Context, instance: &Instance) -> Option<u16> {
    fs::read_to_string(file(context, instance)?).ok()?.parse().ok()
}

/// Also forgets the versions that were deleted.
pub(super) async fn set(context: &Context, instance: &Instance, port: u16) {
    let Some(file) = file(context, instance) else { return };
    let kept: BTreeSet<ChangeId> = context.consensus.with_state(|state| {
        state.functions.iter().flat_map(|(_, function)| function.versions()).map(|it| it.change).collect()
    });
    let directory = context.data_dir.join(DIRECTORY);
    let write = move || prepare(&directory, &kept).and_then(|()| fs::write(file, port.to_string()));
    if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
        tracing::warn!(function = %instance.function, %error, "the port of a version cannot be recorded");
    }
}

fn file(context: &Context, instance: &Instance) -> Option<PathBuf> {
    let change = context.consensus.with_state(|state| {
        Some(state.functions.get(instance.function.as_str())?.version(instance.version)?.change)
    })?;
    Some(context.data_dir.join(DIRECTORY).join(change.to_string()))
}

fn prepare(directory: &Path, kept: &BTreeSet<ChangeId>) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    for entry in fs::read_dir(directory)?.flatten() {
        let change = entry.file_name().to_string_lossy().parse::<ChangeId>();
        if change.is_ok_and(|change| !kept.contains(&change)) {
            let _removed_by_another_launch = fs::remove_file(entry.path());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_deleted_versions_are_forgotten() {
        let directory = tempfile::tempdir().unwrap();
        let files = [1, 2].map(|id| directory.path().join(ChangeId(id).to_string()));
        files.iter().for_each(|file| fs::write(file, "80").unwrap());
        prepare(directory.path(), &[ChangeId(2)].into()).unwrap();
        assert_eq!(files.map(|file| file.exists()), [false, true]);
    }
}
