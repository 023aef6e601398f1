//! Pulls images from registries into the store. A pull tries the mirrors and then the registry.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use muster_core::functions::{ImageDigest, ImageRef, PinnedImage};
use muster_core::with_causes;
use muster_image::image_archive::{LAYERS_MAX, TEXT_MAX, uncompressed};
use muster_image::program_image::architecture;
use muster_image::tarball::{PackageError, UNPACKED_BYTES_MAX, UnpackedSize};
use muster_registry::hosts::{self, DEFAULT_REGISTRY, Endpoint};
use muster_registry::manifest::{self, Descriptor, Document, Manifests};
use muster_registry::{Arrived, RegistryError, Session, blob};

use super::steps::{blocking, refused};
use super::store::{Image, ImageStore, Key};
use crate::error::EngineError;
use crate::images::{Declared, ImageRules, WantedImage};
use crate::instance::Progress;

const OPERATION: &str = "pull the image";
/// The most documents on the way to an image: an index of indexes, an index, and a manifest.
const LEVELS_MAX: usize = 3;

/// An image that was pulled before. A tag is always looked up in the registry, because it may have moved.
pub(super) fn find(
    store: &ImageStore,
    rules: &ImageRules,
    wanted: &WantedImage,
) -> Result<PinnedImage, EngineError> {
    let repository = repository_of(&permitted(rules, wanted)?.0);
    let is_wanted = |found: PinnedImage| {
        wanted.pinned.map_or(found.manifest == wanted.image.digest(), |it| it.is_same(&found))
    };
    find_in(store, &repository, is_wanted)
        .ok_or_else(|| EngineError::NoSuchImage { image: wanted.image.to_string() })
}

pub(super) fn declared(store: &ImageStore, wanted: ImageDigest) -> Result<Declared, EngineError> {
    let found = store.find(|image| matches!(image.key, Key::Pulled { id, .. } if id == wanted));
    let image = found.ok_or_else(|| EngineError::NoSuchImage { image: wanted.to_string() })?;
    let settings = image.settings.clone();
    Ok(Declared {
        ports: settings.exposed_ports.unwrap_or_default().into_keys().collect(),
        volumes: settings.volumes.unwrap_or_default().into_keys().collect(),
        working_dir: settings.working_dir.unwrap_or_default(),
    })
}

pub(super) async fn pull(
    store: &Arc<ImageStore>,
    rules: &ImageRules,
    wanted: &WantedImage,
    on_progress: &(dyn Fn(Progress) + Send + Sync),
) -> Result<PinnedImage, EngineError> {
    let (exact, auth_file) = permitted(rules, wanted)?;
    let endpoints =
        hosts::endpoints(&rules.hosts, hosts::registry_of(&exact)).map_err(RegistryError::permanent)?;
    let pull = Pull { store, wanted, repository: repository_of(&exact), exact, auth_file, on_progress };
    let pulled = pull.try_each(endpoints).await;
    if pulled.is_err() {
        // What this pull leaves must be within the limits too.
        let store = Arc::clone(store);
        let _swept_later = blocking(move || store.downloads.sweep(0, SystemTime::now())).await;
    }
    pulled
}

/// Why a pull from one server has ended.
enum Stop {
    /// Another server may do better.
    Here(RegistryError),
    /// The fault is in the image or on this host.
    Everywhere(EngineError),
}

impl From<RegistryError> for Stop {
    fn from(error: RegistryError) -> Self {
        Stop::Here(error)
    }
}

impl From<EngineError> for Stop {
    fn from(error: EngineError) -> Self {
        Stop::Everywhere(error)
    }
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        Stop::Everywhere(refused(OPERATION)(error))
    }
}

struct Pull<'a> {
    store: &'a Arc<ImageStore>,
    wanted: &'a WantedImage,
    /// The wanted image, by its digest if that is known.
    exact: ImageRef,
    repository: String,
    auth_file: Option<&'a Path>,
    on_progress: &'a (dyn Fn(Progress) + Send + Sync),
}

impl Pull<'_> {
    async fn try_each(&self, endpoints: Vec<Endpoint>) -> Result<PinnedImage, EngineError> {
        let mut failures = Vec::new();
        for endpoint in endpoints {
            let is_mirror = endpoint.mirror_of.is_some();
            match self.run(endpoint).await {
                Ok(pinned) => return Ok(pinned),
                Err(Stop::Everywhere(error)) => return Err(error),
                Err(Stop::Here(error)) => {
                    if is_mirror {
                        tracing::info!(image = %self.wanted.image, why = error.message, "a registry mirror has failed");
                    }
                    failures.push(error);
                }
            }
        }
        Err(failures
            .into_iter()
            .reduce(RegistryError::and)
            .expect("the registry itself is an endpoint")
            .into())
    }

    async fn run(&self, endpoint: Endpoint) -> Result<PinnedImage, Stop> {
        let path = self.exact.path();
        let mut session = Session::open(endpoint, path, self.auth_file, &self.store.throttles).await?;
        let manifests = Manifests { downloads: &self.store.downloads, repository: &self.repository };
        // After the path come `:` and the tag, or `@` and the digest.
        let manifest = manifests.resolve(&mut session, &self.exact.image_path()[path.len() + 1..]).await?;
        if let Some(found) = find_in(self.store, &self.repository, |found| found.manifest == Some(manifest)) {
            return Ok(self.if_wanted(found)?);
        }

        let (config, blobs) = self.describe(&mut session, &manifests, manifest).await?;
        if config.size > TEXT_MAX {
            return Err(self.bad("its configuration is too large".to_owned()).into());
        }
        let pinned = self.if_wanted(PinnedImage { id: config.digest()?, manifest: Some(manifest) })?;
        let config = self.fetch(&mut session, &config, &drop).await?;
        let key = Key::Pulled { repository: self.repository.clone(), id: pinned.id, manifest };
        let image = Image::new(key, &self.wanted.image.to_string(), &config.read()?)?;
        let all = blobs.iter().map(|blob| blob.size).fold(0, u64::saturating_add);
        if blobs.len() != image.layers.len() || blobs.len() > LAYERS_MAX || all > UNPACKED_BYTES_MAX {
            let problem =
                format!("it must have at most {LAYERS_MAX} layers with 8 GiB, and a digest for each");
            return Err(self.bad(problem).into());
        }

        // The store keeps the images that are held here, and so their layers.
        let mut related = Vec::new();
        let mut layers = Vec::new();
        let mut done = 0;
        for (blob, &layer) in blobs.iter().zip(&image.layers) {
            // Only from the same repository: the account may have no right to the others.
            let has_it =
                |known: &Image| pinned_in(known, &self.repository).is_some() && known.layers.contains(&layer);
            if let Some(known) = self.store.find(has_it) {
                related.push(known);
            } else {
                let on_progress = move |bytes| (self.on_progress)(Progress { done: done + bytes, all });
                layers.push((layer, self.fetch(&mut session, blob, &on_progress).await?));
            }
            done += blob.size;
        }
        session.close();

        let store = Arc::clone(self.store);
        let adding = blocking(move || {
            let _related = related;
            Ok(add(&store, image, config, layers))
        });
        match adding.await? {
            Ok(()) => Ok(pinned),
            Err(PackageError::Io(error)) if is_of_this_host(&error) => Err(error.into()),
            Err(error) => Err(self.bad(with_causes(&error)).into()),
        }
    }

    /// The configuration and the layers for this host's platform.
    async fn describe(
        &self,
        session: &mut Session<'_>,
        manifests: &Manifests<'_>,
        mut digest: ImageDigest,
    ) -> Result<(Descriptor, Vec<Descriptor>), Stop> {
        for _ in 0..LEVELS_MAX {
            match manifests.read(session, digest).await? {
                Document { config: Some(config), layers, .. } => {
                    return Ok((config, layers.unwrap_or_default()));
                }
                Document { manifests: Some(index), .. } => {
                    let entry = manifest::for_this_host(&index).map_err(|image_platform| {
                        let image = self.wanted.image.to_string();
                        let host_platform = format!("linux/{}", architecture());
                        EngineError::WrongPlatform { image, image_platform, host_platform }
                    });
                    digest = entry?.digest()?;
                }
                _ => break,
            }
        }
        Err(self.bad("its manifest is neither in the OCI format nor in Docker's schema 2".to_owned()).into())
    }

    async fn fetch(
        &self,
        session: &mut Session<'_>,
        blob: &Descriptor,
        on_progress: &(dyn Fn(u64) + Sync),
    ) -> Result<Arrived, Stop> {
        let mut download = self.store.downloads.begin(&self.repository, blob.digest()?).await?;
        let store = Arc::clone(self.store);
        let missing = blob.size.saturating_sub(download.bytes());
        let room = blocking(move || Ok(store.downloads.make_room(missing))).await?;
        room.map_err(|source| EngineError::NoRoom { image: self.wanted.image.to_string(), source })?;
        blob::fetch(session, &mut download, blob.size, on_progress).await?;
        on_progress(blob.size);
        Ok(download.finish().await)
    }

    fn if_wanted(&self, found: PinnedImage) -> Result<PinnedImage, EngineError> {
        match self.wanted.pinned {
            Some(pinned) if !pinned.is_same(&found) => {
                Err(EngineError::OtherImage { image: self.wanted.image.to_string() })
            }
            _ => Ok(found),
        }
    }

    fn bad(&self, problem: String) -> EngineError {
        EngineError::BadImage { image: self.wanted.image.to_string(), problem }
    }
}

/// Unpacks the layers and adds the image. The downloads stay if this fails, so that the next attempt needs none.
fn add(
    store: &ImageStore,
    image: Image,
    config: Arrived,
    layers: Vec<(ImageDigest, Arrived)>,
) -> Result<(), PackageError> {
    let _arriving = store.arriving.blocking_read();
    let mut total = UnpackedSize::default();
    for (layer, blob) in &layers {
        store.add_layer(uncompressed(blob.reader()?)?, Some(*layer), &mut total)?;
    }
    store.add(image)?;
    layers.into_iter().map(|(_, blob)| blob).chain([config]).for_each(|blob| store.downloads.discard(blob));
    Ok(())
}

/// Whether an error comes from the disk rather than from the content of a layer.
fn is_of_this_host(error: &io::Error) -> bool {
    error.raw_os_error().is_some() || error.kind() == io::ErrorKind::StorageFull
}

/// The exact reference and the file with credentials, if the account may pull the image.
fn permitted<'r>(
    rules: &'r ImageRules,
    wanted: &WantedImage,
) -> Result<(ImageRef, Option<&'r Path>), EngineError> {
    let WantedImage { image, account, is_admin, pinned } = wanted;
    let registry = hosts::registry_of(image);
    if !registry.contains(['.', ':']) && registry != "localhost" {
        return Err(EngineError::BadImageName { image: image.to_string(), rule: "no registry accepts it" });
    }
    let plain = if registry == DEFAULT_REGISTRY { image.in_default_registry() } else { image.clone() };
    let pull = rules
        .pull(&plain, account, *is_admin)
        .ok_or_else(|| EngineError::ImageNotAllowed { image: image.to_string(), account: account.clone() })?;
    let exact = pinned.and_then(|pinned| pinned.manifest).map(|manifest| plain.at(manifest));
    Ok((exact.unwrap_or(plain), pull.auth_file))
}

fn repository_of(image: &ImageRef) -> String {
    format!("{}/{}", hosts::registry_of(image), image.path())
}

fn find_in(
    store: &ImageStore,
    repository: &str,
    is_wanted: impl Fn(PinnedImage) -> bool,
) -> Option<PinnedImage> {
    let found = store.find(|image| pinned_in(image, repository).is_some_and(&is_wanted))?;
    pinned_in(&found, repository)
}

fn pinned_in(image: &Image, wanted: &str) -> Option<PinnedImage> {
    match image.key {
        Key::Pulled { ref repository, id, manifest } if repository == wanted => {
            Some(PinnedImage { id, manifest: Some(manifest) })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The store's index has these names.
    #[test]
    fn all_spellings_of_the_default_registry_are_one_repository() {
        for (name, repository) in [
            ("alpha", Some("docker.io/library/alpha")),
            ("docker.io/alpha:1", Some("docker.io/library/alpha")),
            ("index.docker.io/team/alpha", Some("docker.io/team/alpha")),
            ("localhost:5000/alpha", Some("localhost:5000/alpha")),
            ("Team/alpha", None),
        ] {
            let image = name.parse().unwrap();
            let account = "root".parse().unwrap();
            let rules = ImageRules::default();
            let wanted = WantedImage { image, account, is_admin: true, pinned: None };
            let found = permitted(&rules, &wanted).ok().map(|(exact, _)| repository_of(&exact));
            assert_eq!(found.as_deref(), repository, "{name}");
        }
    }
}
