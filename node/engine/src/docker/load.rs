//! Loads images from packages. They get names of the node's own, so that they neither replace other images on this host
//! nor are replaced by them.

use std::collections::BTreeSet;
use std::io::{self, Write};

use bollard::query_parameters::{
    ImportImageOptionsBuilder, ListImagesOptionsBuilder, RemoveImageOptionsBuilder,
};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use muster_core::functions::{NODES_REPOSITORY, Source};
use muster_core::ids::PackageDigest;
use muster_image::image_archive::ImageArchive;
use muster_image::program_image::ProgramImage;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::DockerEngine;
use super::api::{LOAD_DEADLINE, READ_DEADLINE, docker_status, reference, within};
use super::images::PULLED;
use crate::error::EngineError;
use crate::package::{PackageError, StoredPackage};

/// The most pieces that are buffered on their way to Docker.
const PIECES_AHEAD: usize = 8;
const PIECE_BYTES: usize = 128 << 10;

/// What is loaded from a package.
#[derive(Clone, Copy, Debug)]
pub(super) enum Content<'s> {
    /// An image with this name.
    Image(&'s str),
    /// A program. The image that is made for it depends on its interpreter, which is named here.
    Program(&'s str),
}

/// The package of a source, and what is loaded from it.
pub(super) fn packaged(source: &Source) -> Option<(PackageDigest, Content<'_>)> {
    let content = match (source.image(), source.command().and_then(<[String]>::first)) {
        (Some(image), _) => Content::Image(image),
        (None, Some(program)) if !program.contains('/') => Content::Program(program),
        // A program of the package needs no interpreter.
        (None, _) => Content::Program(""),
    };
    Some((source.package?, content))
}

impl Content<'_> {
    /// Identifies it among all that can be loaded from one package.
    fn key(self) -> Result<String, EngineError> {
        match self {
            Content::Image(image) => Ok(reference(image)?.to_string()),
            // No image has a name with a space.
            Content::Program(program) => Ok(format!("program {program}")),
        }
    }
}

impl DockerEngine {
    /// The name that an image of a package gets on this host. The tag is a hash of the content's key, which may be too long
    /// for a tag.
    fn own_name(&self, package: PackageDigest, key: &str) -> String {
        let hash = Sha256::digest(key);
        let tag: String = hash.iter().take(16).map(|byte| format!("{byte:02x}")).collect();
        format!("{}{}:{tag}", self.own_folder(), package.hex())
    }

    /// The prefix of all names that this node gives to images.
    pub(super) fn own_folder(&self) -> String {
        format!("{NODES_REPOSITORY}/{}-{}/", self.cluster, self.node)
    }

    /// The id of an image that was loaded from a package. `None` if it is not loaded.
    pub(super) async fn loaded(
        &self,
        package: PackageDigest,
        content: Content<'_>,
    ) -> Result<Option<String>, EngineError> {
        let name = self.own_name(package, &content.key()?);
        match super::api::inspect_image(&self.docker, &name).await {
            Ok(found) => Ok(found.id),
            Err(error) if docker_status(&error) == Some(404) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Loads an image of a package into Docker.
    pub(super) async fn load(
        &self,
        package: PackageDigest,
        content: Content<'_>,
        stored: &StoredPackage,
    ) -> Result<(), EngineError> {
        let name = self.own_name(package, &content.key()?);
        let image = match content {
            Content::Image(image) => image,
            Content::Program(program) => return self.load_program(package, program, stored, name).await,
        };
        let wanted = reference(image)?;
        let file = stored.file.clone();
        let checking = move || ImageArchive::open(&file)?.select(&wanted);
        let checked = spawn_blocking(checking).await.expect("the check does not panic");
        let checked = checked.map_err(|source| EngineError::BadPackage { package, source })?;
        let missing = || EngineError::NotInPackage { package, image: image.to_owned() };
        let selected = checked.ok_or_else(missing)?;
        self.check_disk(image, selected.bytes_to_load())?;
        self.load_archive(package, move |to| selected.write(&name, to)).await
    }

    /// Makes an image of a package with a program, and loads it into Docker.
    async fn load_program(
        &self,
        package: PackageDigest,
        program: &str,
        stored: &StoredPackage,
        name: String,
    ) -> Result<(), EngineError> {
        let program = program.to_owned();
        let stored = stored.clone();
        let adapter = self.adapter.clone();
        let making = spawn_blocking(move || ProgramImage::new(&program, &stored, &adapter));
        let made = making.await.expect("the image is made without a panic");
        let made = made.map_err(|source| EngineError::BadPackage { package, source })?;
        self.check_disk(&name, 2 * made.bytes())?;
        self.load_archive(package, move |to| made.write(&name, to)).await
    }

    /// Sends an image archive to Docker while `write` writes it.
    async fn load_archive(
        &self,
        package: PackageDigest,
        write: impl FnOnce(PieceSender) -> Result<(), PackageError> + Send + 'static,
    ) -> Result<(), EngineError> {
        const OPERATION: &str = "load the package's image";
        let (pieces, arriving) = mpsc::channel(PIECES_AHEAD);
        let writing = spawn_blocking(move || {
            let done = write(PieceSender { piece: Vec::new(), pieces: pieces.clone() });
            if done.is_err() {
                // An error ends the request, so that Docker does not load an incomplete archive.
                let _gone = pieces.blocking_send(Err(io::Error::other("the package could not be read")));
            }
            done
        });
        let body = stream::unfold(arriving, |mut arriving| async {
            let piece: io::Result<Bytes> = arriving.recv().await?;
            Some((piece, arriving))
        });
        let options = ImportImageOptionsBuilder::new().quiet(true).build();
        let mut answers = Box::pin(self.docker.import_image_stream(options, body, None));
        let loading = async {
            let mut outcome = Ok(());
            while let Some(answer) = answers.next().await {
                match answer {
                    Ok(info) => {
                        if let Some(detail) = info.error_detail {
                            let problem = detail.message.unwrap_or_default();
                            outcome = Err(EngineError::Unexpected { operation: OPERATION, problem });
                        }
                    }
                    Err(error) => outcome = Err(EngineError::docker(OPERATION, error)),
                }
            }
            outcome
        };
        let loaded = timeout(LOAD_DEADLINE, loading).await;
        drop(answers);
        // An error in the package is the cause of Docker's error.
        match writing.await {
            Ok(Err(source)) if !is_closed(&source) => Err(EngineError::BadPackage { package, source }),
            _ => loaded.unwrap_or(Err(EngineError::Deadline { operation: OPERATION })),
        }
    }

    /// Removes the images of packages that are not in `keep`, unless a container uses them.
    pub(super) async fn unload_all_but(&self, keep: &BTreeSet<PackageDigest>) -> Result<(), EngineError> {
        let is_kept = |rest: &str| {
            let digest = rest.split(':').next().and_then(PackageDigest::from_hex);
            rest.starts_with(PULLED) || digest.is_some_and(|digest| keep.contains(&digest))
        };
        self.remove_own(&self.own_folder(), is_kept).await
    }

    /// Removes the images whose names begin with `prefix`, unless a container uses them or `is_kept` returns true for
    /// the rest of the name.
    pub(super) async fn remove_own(
        &self,
        prefix: &str,
        is_kept: impl Fn(&str) -> bool,
    ) -> Result<(), EngineError> {
        let options = ListImagesOptionsBuilder::new().build();
        let images = within("list the images", READ_DEADLINE, self.docker.list_images(Some(options))).await?;
        for name in images.iter().flat_map(|image| &image.repo_tags) {
            if name.strip_prefix(prefix).is_none_or(&is_kept) {
                continue;
            }
            let options = RemoveImageOptionsBuilder::new().force(false).build();
            let removal = self.docker.remove_image(name, Some(options), None);
            match within("remove the image", READ_DEADLINE, removal).await {
                Ok(_) => tracing::info!(image = name, "removed an image that no function needs"),
                // A container uses it, or it is gone.
                Err(error) if matches!(docker_status(&error), Some(404 | 409)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

fn is_closed(error: &PackageError) -> bool {
    matches!(error, PackageError::Io(error) if error.kind() == io::ErrorKind::BrokenPipe)
}

/// Sends written bytes in pieces of similar size.
struct PieceSender {
    piece: Vec<u8>,
    pieces: mpsc::Sender<io::Result<Bytes>>,
}

impl Write for PieceSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.piece.extend_from_slice(bytes);
        if self.piece.len() >= PIECE_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let piece = Bytes::from(std::mem::take(&mut self.piece));
        self.pieces.blocking_send(Ok(piece)).map_err(|_gone| io::ErrorKind::BrokenPipe.into())
    }
}
