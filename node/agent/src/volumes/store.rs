//! Keeps snapshots among the files of packages, and on a majority of the voters before any is committed.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::sync::Arc;

use muster_blobs::{Blob, Hold};
use muster_block::Checkpoint;
use muster_core::ids::{PackageDigest, VolumeId};
use muster_core::volumes::Content;
use muster_pieces::{Manifest, Piece};
use muster_volume::{Draft, Snapshot, Store};
use tokio::runtime::Handle;

use super::{HostVolumes, VolumeError, Volumes, blocking};
use crate::packages::{PackageError, Packages, blob_of};

/// A snapshot that is on a majority. It must live until the command with its content was proposed, or the nodes remove its pieces.
#[derive(Debug)]
pub struct Upload {
    pub content: Content,
    _hold: Hold,
}

/// Reads and writes the pieces of snapshots among this node's packages. It blocks, also to fetch a missing piece.
pub(super) struct PieceStore {
    packages: Packages,
    runtime: Handle,
    /// Has the written pieces.
    pub(super) hold: Hold,
}

/// A snapshot whose root was read.
pub(super) enum Stored {
    Files(Snapshot),
    Blocks(Checkpoint),
}

impl PieceStore {
    pub(super) fn new(packages: &Packages) -> PieceStore {
        PieceStore { packages: packages.clone(), runtime: Handle::current(), hold: packages.blobs.hold() }
    }
}

impl Store for PieceStore {
    fn read(&mut self, piece: Piece) -> io::Result<Vec<u8>> {
        let files = self.packages.blobs.files().map_err(io::Error::other)?;
        if let Some(file) = files.read(piece.digest)? {
            return Ok(file);
        }
        if !files.is_on_disk() {
            return Err(io::ErrorKind::NotFound.into());
        }
        self.runtime.block_on(self.packages.blobs.read(blob_of(&piece))).map_err(io::Error::other)
    }

    fn write(&mut self, digest: PackageDigest, file: &[u8]) -> io::Result<()> {
        self.hold.write(digest, file)
    }
}

/// Recovers a [`PackageError`] that [`PieceStore`] has wrapped, because it says whether a retry may help.
pub(super) fn unwrapped(error: io::Error) -> VolumeError {
    error.downcast::<PackageError>().map_or_else(VolumeError::Files, VolumeError::Pieces)
}

impl Volumes {
    /// Stores an archive as a snapshot for a volume. Also returns notes for the user on how it was read.
    ///
    /// # Errors
    /// [`VolumeError::Files`] with [`io::ErrorKind::InvalidData`] if the archive is at fault.
    pub async fn import(
        &self,
        id: VolumeId,
        archive: impl Read + Send + 'static,
    ) -> Result<(Upload, Vec<String>), VolumeError> {
        let host = &self.0;
        let directory = host.own_directory()?.to_owned();
        let disk = host.disk.clone();
        let volume = host.volume(id)?;
        let size_bytes = volume.size_bytes();
        let path = host.consensus.with_state(|state| Some(state.spec_of_volume(&volume)?.clean_path()));
        let mut names = vec![volume.name.to_string()];
        names.extend(path.as_deref().and_then(|path| path.rsplit('/').next()).map(str::to_owned));
        let read = move || muster_volume::import_upload(archive, &names, size_bytes, &directory, &disk);
        let (draft, notes) = blocking(read).await?;
        let file =
            host.consensus.with_state(|state| state.spec_of_volume(state.volumes.get(id)?)?.file_name());
        if let Some(file) = file.filter(|file| !draft.has(file)) {
            let why = format!("the volume is the SQLite file `{file}`, which they lack");
            return Err(io::Error::new(io::ErrorKind::InvalidData, why).into());
        }
        let upload = host.upload(id, draft, None).await?.ok_or(VolumeError::Busy("nothing was stored"))?;
        Ok((upload, notes))
    }

    /// Returns a blocking function that writes a snapshot as a tar. No node removes its pieces until that is dropped.
    ///
    /// # Errors
    /// If the snapshot cannot be read.
    pub async fn export(
        &self,
        id: VolumeId,
        content: Content,
    ) -> Result<impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + use<>, VolumeError> {
        let (stored, mut store) = self.0.read_held(content).await?;
        let _still_exists = self.0.volume(id)?;
        let host = Arc::clone(&self.0);
        if let Stored::Blocks(checkpoint) = &stored {
            host.room_to_unpack(checkpoint)?;
        }
        Ok(move |out: &mut dyn Write| match stored {
            Stored::Files(snapshot) => snapshot.export(&mut store, out),
            Stored::Blocks(checkpoint) => host.unpack(&checkpoint, &mut store)?.export(out),
        })
    }
}

impl HostVolumes {
    pub(super) fn store(&self) -> PieceStore {
        PieceStore::new(&self.packages)
    }

    /// The files of a snapshot. Those of a checkpoint are stored anew on this node, and stay while the returned store lives.
    pub(super) async fn read_files(
        self: &Arc<Self>,
        id: VolumeId,
        content: Content,
    ) -> Result<(Snapshot, PieceStore), VolumeError> {
        let (checkpoint, mut store) = match self.read_held(content).await? {
            (Stored::Files(snapshot), store) => return Ok((snapshot, store)),
            (Stored::Blocks(checkpoint), store) => (checkpoint, store),
        };
        let host = Arc::clone(self);
        let convert = move || {
            let draft = host.unpack(&checkpoint, &mut store)?;
            let files = draft.store(id, None, &mut store)?.ok_or(io::ErrorKind::NotFound)?.content;
            Ok((Snapshot::read(&read_manifest(files, &mut store)?, &mut store)?, store))
        };
        blocking(convert).await.map_err(unwrapped)
    }

    /// No node removes the pieces of the snapshot while the returned store lives.
    async fn read_held(&self, content: Content) -> Result<(Stored, PieceStore), VolumeError> {
        let store = self.store();
        store.hold.add([manifest_of(content)]);
        store.hold.add(self.pieces_of(content).await?);
        Ok((self.read_stored(content).await?, store))
    }

    /// Blocks.
    fn unpack(&self, checkpoint: &Checkpoint, store: &mut PieceStore) -> io::Result<Draft> {
        self.room_to_unpack(checkpoint)?;
        let scratch = self.own_directory()?;
        let image = tempfile::tempfile_in(scratch)?;
        checkpoint.write_to(&image, store)?;
        muster_volume::served::files_of(&image, scratch, &self.disk)
    }

    /// For the image, and for the files in it.
    fn room_to_unpack(&self, checkpoint: &Checkpoint) -> io::Result<()> {
        Ok(self.disk.of(self.own_directory()?).room_for(2 * checkpoint.data_bytes())?)
    }

    /// A snapshot on which one of files can build. A checkpoint has nothing for that.
    pub(super) async fn read(&self, content: Content) -> Result<Snapshot, VolumeError> {
        Ok(match self.read_stored(content).await? {
            Stored::Files(snapshot) => snapshot,
            Stored::Blocks(_) => Snapshot::default(),
        })
    }

    pub(super) async fn read_stored(&self, content: Content) -> Result<Stored, VolumeError> {
        // The clock of a simulation stands still while a thread blocks, so that thread cannot wait for a fetch.
        if self.is_simulated() {
            for piece in self.packages.blobs.lacking(self.pieces_of(content).await?).await? {
                self.packages.blobs.obtain(piece).await?;
            }
        }
        let mut store = self.store();
        let read = move || {
            let manifest = read_manifest(content, &mut store)?;
            match Checkpoint::read(&manifest, &mut store)? {
                Some(checkpoint) => Ok(Stored::Blocks(checkpoint)),
                None => Snapshot::read(&manifest, &mut store).map(Stored::Files),
            }
        };
        blocking(read).await.map_err(unwrapped)
    }

    /// The pieces of a snapshot on which a new one must not build, because this node has no intact copy and cannot fetch one.
    /// If that is so for the manifest, only its digest. A piece is read only if its file has changed since it was last read.
    pub(super) async fn lost_pieces(&self, content: Content) -> Result<BTreeSet<PackageDigest>, VolumeError> {
        match self.pieces_of(content).await {
            Err(PackageError::Lost(_) | PackageError::NotFetched { .. }) => Ok([content.manifest].into()),
            pieces => self.lost_among(pieces?).await,
        }
    }

    pub(super) async fn lost_among(&self, pieces: Vec<Blob>) -> Result<BTreeSet<PackageDigest>, VolumeError> {
        let blobs = &self.packages.blobs;
        let mut lost = BTreeSet::new();
        for piece in blobs.lacking(pieces).await? {
            match blobs.obtain(piece).await {
                Ok(_held) => {}
                Err(PackageError::Lost(_) | PackageError::NotFetched { .. }) => {
                    lost.insert(piece.digest);
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(lost)
    }

    /// Stores a draft, and returns once a majority of the voters has all of its pieces, also the reused ones. After a failure,
    /// the nodes remove what was written for it.
    ///
    /// Returns `None` if nothing differs from `base`. The volume's latest snapshot is then on a majority.
    pub(super) async fn upload(
        &self,
        id: VolumeId,
        draft: Draft,
        base: Option<Arc<Snapshot>>,
    ) -> Result<Option<Upload>, VolumeError> {
        let mut store = self.store();
        let storing = blocking(move || Ok((draft.store(id, base.as_deref(), &mut store)?, store.hold)));
        let (stored, hold) = storing.await.map_err(unwrapped)?;
        let new = stored.map(|stored| stored.content);
        let latest = self.volume(id)?.history.latest().map(|latest| latest.content);
        let Some(content) = new.or(latest) else { return Ok(None) };
        let upload = self.secure(content, hold).await?;
        Ok(new.is_some().then_some(upload))
    }

    /// Returns once a majority of the voters has all pieces of a snapshot. `hold` has the new ones.
    pub(super) async fn secure(&self, content: Content, hold: Hold) -> Result<Upload, VolumeError> {
        hold.add([manifest_of(content)]);
        hold.add(self.pieces_of(content).await?);
        hold.store_quickly().await?;
        Ok(Upload { content, _hold: hold })
    }

    async fn pieces_of(&self, content: Content) -> Result<Vec<Blob>, PackageError> {
        let manifest = self.packages.read_manifest(manifest_of(content)).await?;
        Ok(manifest.distinct().values().map(blob_of).collect())
    }
}

impl Volumes {
    /// Reads and verifies every piece of a snapshot, and fetches those that this node lacks.
    ///
    /// # Errors
    /// If the snapshot cannot be read. A retry does not help if a piece is lost.
    pub async fn check_readable(&self, content: Content) -> Result<(), VolumeError> {
        let packages = &self.0.packages;
        let manifest = packages.read_manifest(manifest_of(content)).await?;
        packages.obtain_pieces(manifest.distinct().into_values().collect()).await?;
        self.0.read(content).await.map(drop)
    }

    /// Whether a snapshot has a piece of which no reachable node has an intact copy.
    pub async fn is_damaged(&self, content: Content) -> bool {
        self.0.lost_pieces(content).await.is_ok_and(|lost| !lost.is_empty())
    }
}

fn read_manifest(content: Content, store: &mut PieceStore) -> io::Result<Manifest> {
    let bytes = content.manifest_bytes;
    let text = store.read(Piece { digest: content.manifest, bytes, unpacked_bytes: bytes })?;
    Manifest::parse_stored(&text).map_err(io::Error::other)
}

fn manifest_of(content: Content) -> Blob {
    Blob { digest: content.manifest, bytes: content.manifest_bytes }
}
