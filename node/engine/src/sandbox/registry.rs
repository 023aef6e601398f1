//! Pulls images from registries into the store.

use std::io::{self, Seek};
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt;
use muster_core::functions::{ImageDigest, PinnedImage};
use muster_image::image_archive::{LAYERS_MAX, TEXT_MAX, uncompressed};
use muster_image::tarball::{UNPACKED_BYTES_MAX, UnpackedSize};
use oci_client::client::{ClientConfig, ClientProtocol};
use oci_client::manifest::OciDescriptor;
use oci_client::secrets::RegistryAuth;
use oci_client::{Client, Reference};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::steps::{blocking, refused};
use super::store::{Image, ImageStore, Key};
use crate::credentials;
use crate::error::EngineError;
use crate::images::{ImageRules, WantedImage};
use crate::instance::Progress;

const OPERATION: &str = "pull the image";
/// If a registry sends nothing for this long, it hangs.
const STALL_LIMIT: Duration = Duration::from_secs(60);

/// An image that was pulled before. A tag is always looked up in the registry, because it may have moved.
pub(super) fn find(
    store: &ImageStore,
    rules: &ImageRules,
    wanted: &WantedImage,
) -> Result<PinnedImage, EngineError> {
    let (reference, _) = permitted(rules, wanted)?;
    let own = repository_of(&reference);
    let pinned = |image: &Image| match image.key {
        Key::Pulled { ref repository, id, manifest } if *repository == own => {
            Some(PinnedImage { id, manifest: Some(manifest) })
        }
        _ => None,
    };
    let is_wanted = |found: PinnedImage| {
        wanted.pinned.map_or(found.manifest == wanted.image.digest(), |it| it.is_same(&found))
    };
    let found = store.find(|image| pinned(image).is_some_and(is_wanted));
    found
        .as_deref()
        .and_then(pinned)
        .ok_or_else(|| EngineError::NoSuchImage { image: wanted.image.to_string() })
}

pub(super) async fn pull(
    store: &Arc<ImageStore>,
    rules: &ImageRules,
    wanted: &WantedImage,
    on_progress: &(dyn Fn(Progress) + Send + Sync),
) -> Result<PinnedImage, EngineError> {
    let (name, failed) = (wanted.image.to_string(), refused(OPERATION));
    let (reference, auth_file) = permitted(rules, wanted)?;
    let repository = repository_of(&reference);
    let registry = Registry::connect(reference, auth_file).await.map_err(failed)?;
    let (manifest, config, blobs) = registry.describe().await.map_err(failed)?;
    let pinned = PinnedImage { id: ImageDigest(Sha256::digest(&config).into()), manifest: Some(manifest) };
    if wanted.pinned.is_some_and(|wanted| !wanted.is_same(&pinned)) {
        return Err(EngineError::OtherImage { image: name });
    }
    let image =
        Image::new(Key::Pulled { repository: repository.clone(), id: pinned.id, manifest }, &name, &config)?;
    let bad = |problem: String| EngineError::BadImage { image: name.clone(), problem };
    let mut progress = Progress { done: 0, all: blobs.iter().map(size_of).fold(0, u64::saturating_add) };
    if blobs.len() != image.layers.len() || blobs.len() > LAYERS_MAX || progress.all > UNPACKED_BYTES_MAX {
        return Err(bad(format!(
            "it must have at most {LAYERS_MAX} layers with 8 GiB, and a digest for each"
        )));
    }

    let _arriving = store.arriving.read().await;
    let mut total = UnpackedSize::default();
    for (blob, &layer) in blobs.iter().zip(&image.layers) {
        // Only from the same repository: the account may have no right to the others.
        let is_related =
            |known: &Image| matches!(&known.key, Key::Pulled { repository: from, .. } if *from == repository);
        if store.find(|known| is_related(known) && known.layers.contains(&layer)).is_some() {
            progress.done += size_of(blob);
            continue;
        }
        store
            .disk
            .room_for(size_of(blob))
            .map_err(|source| EngineError::NoRoom { image: name.clone(), source })?;
        let mut file = tokio::fs::File::from(tempfile::tempfile_in(&store.folder).map_err(failed)?);
        let arrived = |bytes| {
            progress.done += bytes;
            on_progress(progress);
        };
        registry.download(blob, &mut file, arrived).await.map_err(failed)?;
        let (store, mut file) = (Arc::clone(store), file.into_std().await);
        let unpack = move || {
            file.rewind()?;
            // Takes the lock again, because this continues if the pull is cancelled.
            let _arriving = store.arriving.blocking_read();
            uncompressed(file)
                .and_then(|tar| store.add_layer(tar, Some(layer), &mut total))
                .map_err(io::Error::other)?;
            Ok(total)
        };
        total = blocking(unpack).await.map_err(failed)?;
    }
    let adding = Arc::clone(store);
    blocking(move || adding.add(image)).await.map_err(failed)?;
    Ok(pinned)
}

/// The exact reference and the file with credentials, if the account may pull the image.
fn permitted<'r>(
    rules: &'r ImageRules,
    wanted: &WantedImage,
) -> Result<(Reference, Option<&'r Path>), EngineError> {
    let WantedImage { image, account, is_admin, pinned } = wanted;
    let exact = pinned
        .and_then(|pinned| pinned.manifest)
        .map_or_else(|| image.clone(), |manifest| image.at(manifest));
    let invalid = |_| EngineError::BadImageName { image: image.to_string(), rule: "no registry accepts it" };
    let reference: Reference = exact.to_string().parse().map_err(invalid)?;
    let plain = if is_default_registry(&reference) { image.in_default_registry() } else { image.clone() };
    // The rules and the client must agree on the registry.
    let is_same =
        plain.registry().map_or(is_default_registry(&reference), |named| named == reference.registry());
    let pull = rules.pull(&plain, account, *is_admin).filter(|_| is_same);
    let pull = pull
        .ok_or_else(|| EngineError::ImageNotAllowed { image: image.to_string(), account: account.clone() })?;
    Ok((reference, pull.auth_file))
}

fn is_default_registry(reference: &Reference) -> bool {
    "name".parse::<Reference>().is_ok_and(|default| default.registry() == reference.registry())
}

fn repository_of(reference: &Reference) -> String {
    format!("{}/{}", reference.registry(), reference.repository())
}

fn size_of(blob: &OciDescriptor) -> u64 {
    blob.size.unsigned_abs()
}

struct Registry {
    client: Client,
    reference: Reference,
    auth: RegistryAuth,
}

impl Registry {
    /// A new client for each pull, because it remembers tokens, which belong to the credentials of one account.
    async fn connect(reference: Reference, auth_file: Option<&Path>) -> io::Result<Registry> {
        let server = reference.resolve_registry();
        let entry =
            if is_default_registry(&reference) { format!("https://{server}/v1/") } else { server.to_owned() };
        let login = match auth_file {
            Some(file) => {
                credentials::find(file, &entry).await.map_err(io::Error::other)?.unwrap_or_default()
            }
            None => Default::default(),
        };
        if login.identitytoken.is_some() {
            return Err(io::Error::other(
                "the sandbox engine cannot use an identity token: log in with a password",
            ));
        }
        let auth = login
            .username
            .zip(login.password)
            .map_or(RegistryAuth::Anonymous, |(name, word)| RegistryAuth::Basic(name, word));
        let host = server.split(':').next().unwrap_or_default();
        let is_local = host == "localhost" || host.parse().is_ok_and(|ip: Ipv4Addr| ip.is_loopback());
        let config = ClientConfig {
            protocol: if is_local { ClientProtocol::Http } else { ClientProtocol::Https },
            connect_timeout: Some(STALL_LIMIT),
            read_timeout: Some(STALL_LIMIT),
            ..ClientConfig::default()
        };
        let _installed_before = rustls::crypto::ring::default_provider().install_default();
        Ok(Registry {
            client: blocking(|| config.try_into().map_err(io::Error::other)).await?,
            reference,
            auth,
        })
    }

    /// The digest of the manifest for all architectures, and the configuration and layers for this one.
    async fn describe(&self) -> io::Result<(ImageDigest, Vec<u8>, Vec<OciDescriptor>)> {
        let Registry { client, reference, auth } = self;
        let (_, digest) = client.pull_manifest(reference, auth).await.map_err(io::Error::other)?;
        let parsed = digest.parse().map_err(|_| io::Error::other("the manifest's digest is not SHA-256"))?;
        let (manifest, _) = client
            .pull_image_manifest(&reference.clone_with_digest(digest), auth)
            .await
            .map_err(io::Error::other)?;
        if size_of(&manifest.config) > TEXT_MAX {
            return Err(io::Error::other("the image's configuration is too large"));
        }
        let mut config = Vec::new();
        self.download(&manifest.config, &mut config, drop).await?;
        Ok((parsed, config, manifest.layers))
    }

    async fn download(
        &self,
        blob: &OciDescriptor,
        to: &mut (impl AsyncWrite + Unpin),
        mut arrived: impl FnMut(u64),
    ) -> io::Result<()> {
        // By its digest alone: the URLs in a descriptor could lead to the node's own network.
        let digest: ImageDigest =
            blob.digest.parse().map_err(|_| io::Error::other("a digest is not SHA-256"))?;
        let mut chunks = self
            .client
            .pull_blob_stream(&self.reference, digest.to_string().as_str())
            .await
            .map_err(io::Error::other)?;
        let mut left = size_of(blob);
        while let Some(chunk) = chunks.try_next().await? {
            let bytes = chunk.len() as u64;
            left = left
                .checked_sub(bytes)
                .ok_or_else(|| io::Error::other("a layer is larger than its manifest says"))?;
            to.write_all(&chunk).await?;
            arrived(bytes);
        }
        to.flush().await
    }
}
