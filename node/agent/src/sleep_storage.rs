//! Sets up the swap for this node's sleepers, and tells the cluster about it.

use std::path::Path;

use muster_core::nodes::{LABELS_MAX, Profile};
use muster_core::sleep::STORAGE_LABEL;
use muster_engine::paging::swap::Storage;
use muster_engine::paging::zram::Device;

use crate::config::{Sleep, SleepStorage};

/// Sets up zram if the configuration asks for it, and adds the result to the node's profile. The node also runs without it.
pub async fn set_up(config: Sleep, data_dir: &Path, profile: &mut Profile) {
    let mut problem = "";
    if config.storage == SleepStorage::Zram {
        let size_mb =
            config.zram_mb.map_or(profile.capacity.memory_mb.saturating_mul(2), |mb| mb.get().into());
        let device = Device::of(data_dir);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || device.set_up(size_mb)).await {
            tracing::warn!("`sleep.storage`: zram cannot be set up: {error}");
            problem = "; zram failed, see the log";
        }
    } else {
        release(data_dir, false).await;
    }
    let storage = Storage::of_host();
    let is_restricted = storage == Storage::Plain && !config.secrets_in_plain_swap;
    let restriction = if is_restricted { "; only frozen with secrets" } else { "" };
    if profile.labels.len() < LABELS_MAX {
        profile.labels.insert(STORAGE_LABEL.to_owned(), format!("{storage}{restriction}{problem}"));
    }
}

/// Removes the node's zram device if nothing is in it, or in any case if the node `has_left` its cluster.
pub async fn release(data_dir: &Path, has_left: bool) {
    let device = Device::of(data_dir);
    if (has_left && device.exists() || device.is_unused())
        && let Ok(Err(error)) = tokio::task::spawn_blocking(move || device.remove()).await
    {
        tracing::warn!("the node's zram device cannot be removed: {error}");
    }
}
