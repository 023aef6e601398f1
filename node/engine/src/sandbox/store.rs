//! Images and packages on this host. Each layer is kept once, in a folder with the name of its digest.
//!
//! **Invariant.** A layer gets its name from the bytes that were unpacked, or one that no bytes have. So an image can neither replace a layer of another
//! image, nor get it by naming its digest.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use muster_core::functions::{ImageDigest, Source};
use muster_core::ids::PackageDigest;
use muster_image::image_archive::{Config, FILES_MAX, ImageArchive, Settings};
use muster_image::tarball::{PackageError, SizeCappedReader, UNPACKED_BYTES_MAX, UnpackedSize};
use muster_registry::{Downloads, Throttles};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::sync::RwLock;

use super::layer::{Owners, Unpacker};
use crate::disk::Disk;
use crate::error::EngineError;
use crate::instance::Launch;
use crate::package::parts::Parts;
use crate::package::{StoredPackage, change_times, repair, set_time};

/// The file with the id of the host's boot and all [`Image`]s. The number is the version of its format.
const INDEX: &str = "index-1.json";
/// What pulls leave for later pulls. Both are beside the store's folder.
const DOWNLOADS: &str = "downloads";
const THROTTLES: &str = "throttles-1.json";
/// Beside the store's folder.
const PARTS: &str = "parts";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Key {
    /// An image in a package, or the files of a package with a program.
    Packaged {
        package: PackageDigest,
        image: Option<String>,
    },
    Pulled {
        repository: String,
        id: ImageDigest,
        manifest: ImageDigest,
    },
}

impl Key {
    pub(super) fn of_package(source: &Source) -> Option<Key> {
        Some(Key::Packaged { package: source.package?, image: source.image().map(str::to_owned) })
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Image {
    pub(super) key: Key,
    /// Lowest first. A package with a program has its own, above that of its dependencies.
    pub(super) layers: Vec<ImageDigest>,
    pub(super) settings: Settings,
}

impl Image {
    /// Checks the configuration of an image. The caller must check that the layers are those that it names.
    pub(super) fn new(key: Key, name: &str, config: &[u8]) -> Result<Image, EngineError> {
        let bad = |problem: String| EngineError::BadImage { image: name.to_owned(), problem };
        let config: Config = serde_json::from_slice(config).map_err(|error| bad(error.to_string()))?;
        let image_platform = format!("{:.32}/{:.32}", config.os, config.architecture);
        let host_platform = format!("linux/{}", muster_image::program_image::architecture());
        if image_platform != host_platform {
            return Err(EngineError::WrongPlatform { image: name.to_owned(), image_platform, host_platform });
        }
        let settings = config.config.unwrap_or_default();
        crate::docker::check_image_settings(&settings).map_err(bad)?;
        let layers = config
            .rootfs
            .diff_ids
            .iter()
            .map(|id| id.parse().map_err(|_| bad("a layer's digest is invalid".into())));
        Ok(Image { key, layers: layers.collect::<Result<_, _>>()?, settings })
    }
}

#[derive(Debug)]
pub(super) struct ImageStore {
    pub(super) folder: PathBuf,
    pub(super) disk: Disk,
    pub(super) downloads: Downloads,
    pub(super) throttles: Throttles,
    parts: Parts,
    keeps_owners: bool,
    boot: String,
    images: Mutex<BTreeMap<Key, Arc<Image>>>,
    /// Held for reading while layers arrive that no image names yet.
    pub(super) arriving: RwLock<()>,
}

impl ImageStore {
    pub(super) fn open(folder: PathBuf, disk: &Disk, keeps_owners: bool) -> io::Result<ImageStore> {
        fs::create_dir_all(&folder)?;
        // The owners and modes of files in layers mean nothing on this host.
        fs::set_permissions(&folder, Permissions::from_mode(0o700))?;
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
        let (earlier, images): (String, Vec<Image>) =
            super::folder::read(&folder.join(INDEX)).unwrap_or_default();
        let is_same_boot = earlier == boot;
        let images =
            Mutex::new(images.into_iter().map(|image| (image.key.clone(), Arc::new(image))).collect());
        let store = ImageStore {
            disk: disk.of(&folder),
            downloads: Downloads::open(folder.with_file_name(DOWNLOADS), disk)?,
            throttles: Throttles::open(folder.with_file_name(THROTTLES)),
            parts: Parts::open(folder.with_file_name(PARTS), is_same_boot)?,
            folder,
            keeps_owners,
            boot,
            images,
            arriving: RwLock::default(),
        };
        // Packages are unpacked without a sync, so a power cut may have damaged them.
        store.retain(|key| is_same_boot || matches!(key, Key::Pulled { .. }))?;
        Ok(store)
    }

    pub(super) fn path(&self, layer: ImageDigest) -> PathBuf {
        self.folder.join(layer.hex())
    }

    pub(super) fn get(&self, key: &Key) -> Option<Arc<Image>> {
        self.images.lock().get(key).cloned()
    }

    pub(super) fn find(&self, matches: impl Fn(&Image) -> bool) -> Option<Arc<Image>> {
        self.images.lock().values().find(|image| matches(image)).cloned()
    }

    /// `None` for a program of the host.
    pub(super) fn for_launch(&self, launch: &Launch) -> Result<Option<Arc<Image>>, EngineError> {
        let source = &launch.spec.source;
        let Some(name) = source.needs() else { return Ok(None) };
        match Key::of_package(source) {
            Some(key) => self.get(&key).ok_or(EngineError::NoSuchPackage { package: name }),
            None => {
                let is_wanted =
                    |image: &Image| matches!(image.key, Key::Pulled { id, .. } if Some(id) == launch.image);
                self.find(is_wanted).ok_or(EngineError::NoSuchImage { image: name })
            }
        }
        .map(Some)
    }

    pub(super) fn of_package(&self, source: &Source) -> Result<Arc<Image>, EngineError> {
        let found = Key::of_package(source).and_then(|key| self.get(&key));
        found.ok_or_else(|| EngineError::NoSuchPackage { package: source.needs().unwrap_or_default() })
    }

    pub(super) fn take_package(&self, source: &Source, stored: &StoredPackage) -> Result<(), EngineError> {
        let wanted = source.package.zip(Key::of_package(source)).filter(|(_, key)| self.get(key).is_none());
        let Some((package, key)) = wanted else { return Ok(()) };
        let _arriving = self.arriving.blocking_read();
        self.unpack(package, key, source.image(), stored, false).map(drop)
    }

    /// Repairs the layer of a package with a program. Returns how many files were restored.
    pub(super) fn repair_package(
        &self,
        package: PackageDigest,
        stored: &StoredPackage,
    ) -> Result<usize, PackageError> {
        let image = self.get(&Key::Packaged { package, image: None });
        let Some(folder) = image.as_ref().and_then(|image| Some(self.path(*image.layers.last()?))) else {
            return Ok(0);
        };
        if repair::is_intact(stored, &folder)? {
            return Ok(0);
        }
        let _arriving = self.arriving.blocking_read();
        let fresh = tempfile::tempdir_in(&self.folder)?;
        self.unpack_files(&repair::dated_like(stored, &folder), fresh.path())?;
        self.parts.distrust(package)?;
        Ok(repair::restore(fresh.path(), &folder)?)
    }

    fn unpack_files(&self, stored: &StoredPackage, root: &Path) -> Result<(), PackageError> {
        let total = &mut UnpackedSize::default();
        let time = Some(stored.time);
        Unpacker { root, disk: &self.disk, total, time, owners: self.owners(true) }.unpack(stored.open()?)
    }

    /// Makes the layer of a package with a program.
    fn add_program(
        &self,
        package: PackageDigest,
        stored: &StoredPackage,
        is_dependency: bool,
    ) -> Result<ImageDigest, PackageError> {
        let Some(parts) = stored.parts() else {
            return self.add_dated(stored.open()?, None, Some(stored.time), &mut UnpackedSize::default());
        };
        let layer = layer_of_parts(package);
        let partial = tempfile::tempdir_in(&self.folder)?;
        let root = partial.path();
        self.parts.assemble(package, &parts, root, FILES_MAX, |part, to| self.unpack_files(part, to))?;
        if !is_dependency {
            change_times(root, 0, stored.time)?;
        }
        fs::set_permissions(root, Permissions::from_mode(0o755))
            .and_then(|()| set_time(root, stored.time))?;
        self.rename_to(root, layer)?;
        Ok(layer)
    }

    /// The layer may have arrived for another image meanwhile.
    fn rename_to(&self, partial: &Path, layer: ImageDigest) -> io::Result<()> {
        let path = self.path(layer);
        if path.exists() {
            Ok(())
        } else {
            fs::rename(partial, &path).or_else(|error| path.exists().then_some(()).ok_or(error))
        }
    }

    /// Returns the layers. The caller holds `arriving`.
    fn unpack(
        &self,
        package: PackageDigest,
        key: Key,
        image: Option<&str>,
        stored: &StoredPackage,
        is_dependency: bool,
    ) -> Result<Vec<ImageDigest>, EngineError> {
        if let Some(known) = self.get(&key) {
            return Ok(known.layers.clone());
        }
        let file = &stored.file;
        let bad = |source| EngineError::BadPackage { package, source };
        let mut total = UnpackedSize::default();
        let image = match image {
            None => {
                let mut layers = match &stored.dependencies {
                    Some((digest, stored)) => self.unpack(
                        *digest,
                        Key::Packaged { package: *digest, image: None },
                        None,
                        stored,
                        true,
                    )?,
                    None => Vec::new(),
                };
                layers.push(self.add_program(package, stored, is_dependency).map_err(bad)?);
                Image { key, layers, settings: Settings::default() }
            }
            Some(name) => {
                let wanted = name
                    .parse()
                    .map_err(|rule| EngineError::BadImageName { image: name.to_owned(), rule })?;
                let selected =
                    ImageArchive::open(file).and_then(|archive| archive.select(&wanted)).map_err(bad)?;
                let selected =
                    selected.ok_or_else(|| EngineError::NotInPackage { package, image: name.to_owned() })?;
                let mut image = Image::new(key, name, selected.config())?;
                let add = |position: usize, tar: &mut dyn Read| {
                    self.add_layer(tar, Some(image.layers[position]), &mut total)
                };
                image.layers = selected.map_layers(add).map_err(bad)?;
                image
            }
        };
        let layers = image.layers.clone();
        self.add(image).map(|()| layers).map_err(|error| bad(error.into()))
    }

    /// Unpacks an uncompressed layer, unless the `expected` one is here. Returns its digest.
    pub(super) fn add_layer(
        &self,
        tar: impl Read,
        expected: Option<ImageDigest>,
        total: &mut UnpackedSize,
    ) -> Result<ImageDigest, PackageError> {
        self.add_dated(tar, expected, None, total)
    }

    fn owners(&self, is_package: bool) -> Owners {
        match (is_package, self.keeps_owners) {
            (false, true) => Owners::Kept,
            (true, false) if nix::unistd::geteuid().is_root() => Owners::Everybody,
            _ => Owners::Node,
        }
    }

    /// `time`: for the files of a package that have none of their own. `None` for an image.
    fn add_dated(
        &self,
        tar: impl Read,
        expected: Option<ImageDigest>,
        time: Option<u64>,
        total: &mut UnpackedSize,
    ) -> Result<ImageDigest, PackageError> {
        let mut tar =
            DigestReader { inner: SizeCappedReader::new(tar, UNPACKED_BYTES_MAX), hash: Sha256::new() };
        let partial = tempfile::tempdir_in(&self.folder)?;
        let is_new = expected.is_none_or(|digest| !self.path(digest).exists());
        if is_new {
            Unpacker {
                root: partial.path(),
                disk: &self.disk,
                total,
                time,
                owners: self.owners(time.is_some()),
            }
            .unpack(&mut tar)?;
        }
        io::copy(&mut tar, &mut io::sink())?;
        let digest = ImageDigest(tar.hash.finalize().into());
        if let Some(expected) = expected.filter(|expected| *expected != digest) {
            return Err(PackageError::Malformed(format!("the layer {expected} has the digest {digest}")));
        }
        if is_new {
            self.rename_to(partial.path(), digest)?;
        }
        Ok(digest)
    }

    pub(super) fn add(&self, image: Image) -> io::Result<()> {
        if matches!(image.key, Key::Pulled { .. }) {
            // Pulled images must survive a power cut, because the registry may be unreachable afterwards.
            nix::unistd::syncfs(File::open(&self.folder)?)?;
        }
        let mut images = self.images.lock();
        images.entry(image.key.clone()).or_insert(Arc::new(image));
        self.save(&images)
    }

    /// Removes the other images, the layers that no image needs, and old downloads. Does nothing while layers arrive.
    pub(super) fn retain(&self, is_wanted: impl Fn(&Key) -> bool) -> io::Result<()> {
        let Ok(_alone) = self.arriving.try_write() else { return Ok(()) };
        let mut images = self.images.lock();
        let before = images.len();
        images.retain(|key, image| Arc::strong_count(image) > 1 || is_wanted(key));
        if images.len() < before {
            self.save(&images)?;
        }
        let needed: BTreeSet<PathBuf> =
            images.values().flat_map(|image| &image.layers).map(|it| self.path(*it)).collect();
        drop(images);
        for path in
            fs::read_dir(&self.folder)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?
        {
            if path.is_dir() && !needed.contains(&path) {
                // Renamed first, so that a partly removed layer is never mistaken for a complete one.
                let removed = path.with_extension("removed");
                fs::rename(path, &removed).and_then(|()| fs::remove_dir_all(removed))?;
            }
        }
        self.parts.retain(|package| needed.contains(&self.path(layer_of_parts(package))))?;
        self.downloads.sweep(0, SystemTime::now())
    }

    fn save(&self, images: &BTreeMap<Key, Arc<Image>>) -> io::Result<()> {
        let partial = self.folder.join("index.partial");
        fs::write(&partial, json!([self.boot, images.values().collect::<Vec<_>>()]).to_string())?;
        fs::rename(partial, self.folder.join(INDEX))
    }
}

/// Not the package's digest, which an image could name with the text of the manifest as a layer.
fn layer_of_parts(package: PackageDigest) -> ImageDigest {
    ImageDigest(package.0.map(|byte| !byte))
}

struct DigestReader<R> {
    inner: R,
    hash: Sha256,
}

impl<R: Read> Read for DigestReader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(into)?;
        self.hash.update(&into[..count]);
        Ok(count)
    }
}
