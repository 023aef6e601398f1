//! Volumes and their snapshots.

use std::io;

use bytes::Bytes;
use futures_util::Stream;
use muster_api::{RestoreVolume, SnapshotVolume, UnsavedFiles, Volume};

use crate::{Body, Client, Error, List, ResponseBody};

impl Client {
    /// Those of one app and of deleted apps with its name, or all that the caller may see.
    pub async fn volumes(&self, function: Option<&str>) -> Result<Vec<Volume>, Error> {
        self.whole(List::volumes(function)).await
    }

    pub async fn volumes_of_tenant(&self, function: &str, tenant: &str) -> Result<Vec<Volume>, Error> {
        self.whole(List::volumes_of_tenant(function, tenant)).await
    }

    pub async fn volume(&self, id: &str) -> Result<Volume, Error> {
        self.get(&["v1", "volumes", id], &[]).await
    }

    /// Asks for a snapshot. It is stored once [`Volume::snapshot_due`] is false.
    pub async fn snapshot_volume(&self, id: &str, request: &SnapshotVolume) -> Result<Volume, Error> {
        self.post(&["v1", "volumes", id, "snapshots"], request).await
    }

    /// Begins a restore. It has ended once [`Volume::state`] is no longer `restoring`, and has failed if
    /// [`Volume::not_replaced`] is then set.
    pub async fn restore_volume(&self, id: &str, request: &RestoreVolume) -> Result<Volume, Error> {
        self.post(&["v1", "volumes", id, "restore"], request).await
    }

    /// A snapshot as a tar. `None`: the latest one.
    pub async fn export_volume(&self, id: &str, snapshot: Option<u64>) -> Result<ResponseBody, Error> {
        let number = snapshot.map(|number| number.to_string());
        let query: Vec<_> = number.as_deref().map(|number| ("snapshot", number)).into_iter().collect();
        self.download(&["v1", "volumes", id, "content"], &query).await
    }

    /// Uploads a tar of `bytes` bytes, and begins to restore the volume from it.
    pub async fn import_volume(
        &self,
        id: &str,
        bytes: u64,
        archive: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
    ) -> Result<Volume, Error> {
        self.upload(&["v1", "volumes", id, "content"], bytes, Body::stream(archive)).await?.json()
    }

    /// Deletes a volume with its snapshots. It can be [brought back](Self::undelete) for a week.
    pub async fn delete_volume(&self, id: &str) -> Result<(), Error> {
        self.delete(&["v1", "volumes", id], &[]).await
    }

    /// What the instances of a function have written outside of a volume.
    pub async fn unsaved_files(&self, function: &str) -> Result<UnsavedFiles, Error> {
        self.get(&["v1", "functions", function, "unsaved-files"], &[]).await
    }

    /// As [`Client::unsaved_files`], if the files at `paths` become new volumes. Fails with 409 if they cannot be taken.
    pub async fn check_keep(&self, function: &str, paths: &[String]) -> Result<UnsavedFiles, Error> {
        self.get(&["v1", "functions", function, "unsaved-files"], &[("keep", paths.join("\n").as_str())])
            .await
    }
}
