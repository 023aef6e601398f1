//! Image archives, as `docker save` writes them or in the OCI layout.
//! They are not trusted, so Docker never gets one as it is. Instead, a
//! new archive is written for the wanted image, with one manifest, the image's layers, and the few settings that Muster
//! uses.

mod oci_layout;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use muster_core::functions::ImageRef;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;
use tar::{Builder, Entry, EntryType, Header};

use crate::compression::{decompressed, format_of, peek};
use crate::tar_reader;
use crate::tarball::{self, LimitedReader, PackageError, SizeCappedReader, UnpackedSize};

const MANIFEST: &str = "manifest.json";
const CONFIG: &str = "config.json";
/// Docker's storage driver supports 128 layers, and a container needs one of its own.
pub const LAYERS_MAX: usize = 127;
/// The most images in one archive.
const IMAGES_MAX: usize = 64;
/// The most bytes of the manifest and of an image's configuration. Those of large images have some tens of kilobytes.
pub const TEXT_MAX: u64 = 1 << 20;
/// The most files in all layers of an image. Each takes an inode on every host. Large images have 200,000.
pub const FILES_MAX: u64 = 500_000;
/// The most exposed ports that are kept. `EXPOSE` with a range names each port of it.
const PORTS_MAX: usize = 256;
/// The most links to follow. `docker save` only makes links to files.
const LINKS_MAX: usize = 4;
/// The memory for reading a Zstandard layer, as a power of two: 16 MiB.
const WINDOW_LOG_MAX: u32 = 24;

/// An archive whose manifest was read.
#[derive(Debug)]
pub struct ImageArchive {
    file: PathBuf,
    /// The most bytes that the archive and its layers may unpack to.
    bytes_max: u64,
    /// Its size when it is unpacked as a plain folder.
    folder: UnpackedSize,
    images: Vec<Image>,
    /// `docker save` writes a repeated layer as a link to the first.
    links: BTreeMap<String, String>,
}

/// One image of the manifest.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Image {
    config: String,
    repo_tags: Option<Vec<String>>,
    /// The only image of an OCI layout, which often has no name or only a tag.
    #[serde(skip)]
    has_any_name: bool,
    layers: Vec<String>,
}

/// The used part of an image's configuration.
#[derive(Debug, Serialize, Deserialize)]
pub struct Config {
    pub architecture: String,
    pub os: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    variant: Option<String>,
    #[serde(default)]
    pub config: Option<Settings>,
    pub rootfs: RootFs,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Settings {
    pub user: Option<String>,
    pub env: Option<Vec<String>>,
    pub entrypoint: Option<Vec<String>>,
    pub cmd: Option<Vec<String>>,
    pub working_dir: Option<String>,
    /// Folders that the program may write to.
    pub volumes: Option<BTreeMap<String, Volume>>,
    /// With keys such as `80/tcp`.
    #[serde(default, deserialize_with = "first_ports", skip_serializing_if = "Option::is_none")]
    pub exposed_ports: Option<BTreeMap<String, Volume>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_signal: Option<String>,
}

fn first_ports<'de, D: Deserializer<'de>>(from: D) -> Result<Option<BTreeMap<String, Volume>>, D::Error> {
    let all = Option::<BTreeMap<String, Volume>>::deserialize(from)?;
    Ok(all.map(|all| all.into_iter().take(PORTS_MAX).collect()))
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Volume {}

#[derive(Debug, Serialize, Deserialize)]
pub struct RootFs {
    #[serde(rename = "type")]
    kind: String,
    pub diff_ids: Vec<String>,
}

/// The parts of images, by their names in the archive.
#[derive(Default)]
struct Parts {
    configs: BTreeMap<String, Vec<u8>>,
    layers: BTreeMap<String, Layer>,
}

#[derive(Clone, Copy, Debug)]
struct Layer {
    /// The size of its tar without compression.
    tar_bytes: u64,
    unpacked: UnpackedSize,
}

/// The size of a package when it is unpacked as a folder or loaded into Docker, whichever is larger.
///
/// # Errors
/// If it is not a tar, or larger than a host accepts.
pub fn measure(file: &Path) -> Result<UnpackedSize, PackageError> {
    let archive = ImageArchive::open(file)?;
    let images = archive.images_unpacked()?;
    Ok(if images.bytes > archive.folder.bytes { images } else { archive.folder })
}

impl ImageArchive {
    /// Reads the manifest. A tar without one has no images.
    pub fn open(file: &Path) -> Result<ImageArchive, PackageError> {
        let bytes_max = tarball::unpacked_max(file)?;
        let mut archive = ImageArchive {
            file: file.to_owned(),
            bytes_max,
            folder: UnpackedSize::default(),
            images: Vec::new(),
            links: BTreeMap::new(),
        };
        let mut manifest = None;
        let mut is_oci = false;
        let mut links = BTreeMap::new();
        let mut folder = UnpackedSize::default();
        archive.each_entry(|name, entry| {
            refuse_sparse(entry)?;
            folder.count(entry.size());
            is_oci |= name == oci_layout::MARKER;
            match entry.header().entry_type() {
                EntryType::Symlink | EntryType::Link => {
                    let target = entry.link_name_bytes().unwrap_or_default();
                    let symbolic = entry.header().entry_type() == EntryType::Symlink;
                    if let Some(target) = resolve_link(name, &String::from_utf8_lossy(&target), symbolic) {
                        links.insert(name.to_owned(), target);
                    }
                }
                _ if name == MANIFEST && manifest.is_none() && entry.size() <= TEXT_MAX => {
                    manifest = Some(text_of(entry)?);
                }
                _ => {}
            }
            Ok(())
        })?;
        // In a package that is not an image archive, the file may be something else.
        archive.images =
            manifest.and_then(|manifest| serde_json::from_slice(&manifest).ok()).unwrap_or_default();
        archive.links = links;
        archive.folder = folder;
        if is_oci && archive.images.is_empty() {
            archive.images = oci_layout::images(&archive)?;
        }
        if archive.images.len() > IMAGES_MAX {
            return Err(PackageError::TooMuch { max: IMAGES_MAX as u64, what: "images" });
        }
        if archive.images.iter().any(|image| image.layers.len() > LAYERS_MAX) {
            return Err(PackageError::TooMuch { max: LAYERS_MAX as u64, what: "layers in an image" });
        }
        Ok(archive)
    }

    /// The size of all images once they are loaded. Docker stores a layer again if other layers are below it.
    fn images_unpacked(&self) -> Result<UnpackedSize, PackageError> {
        let parts = self.parts(&self.images.iter().collect::<Vec<_>>())?;
        let mut sum = UnpackedSize::default();
        let mut stacks = BTreeMap::new();
        for image in &self.images {
            let mut below = 0;
            for layer in &image.layers {
                let name = self.target(layer);
                let next = stacks.len() + 1;
                let stack = *stacks.entry((below, name)).or_insert(next);
                if stack == next {
                    // An image with a missing layer cannot be loaded.
                    let Some(layer) = parts.layers.get(name) else { break };
                    sum.add(layer.unpacked, self.bytes_max, FILES_MAX)?;
                }
                below = stack;
            }
        }
        Ok(sum)
    }

    /// Selects one image and checks it. `None` if there is no such image.
    pub fn select(self, wanted: &ImageRef) -> Result<Option<SelectedImage>, PackageError> {
        if self.images.is_empty() {
            let problem = format!(
                "it is not an image archive, since it has no `{MANIFEST}`: make it with `docker save`"
            );
            return Err(PackageError::Malformed(problem));
        }
        let is_wanted = |tag: &String| tag.parse::<ImageRef>().is_ok_and(|tag| tag == *wanted);
        let mut images = self.images.iter();
        let image =
            images.find(|image| image.has_any_name || image.repo_tags.iter().flatten().any(is_wanted));
        // Podman puts a host before every name: `shop` is saved as `localhost/shop`.
        let is_qualified =
            |tag: &String| tag.parse::<ImageRef>().is_ok_and(|tag| tag.in_default_registry() == *wanted);
        let mut qualified =
            self.images.iter().filter(|image| image.repo_tags.iter().flatten().any(is_qualified));
        let image = image.or_else(|| {
            let only = qualified.next()?;
            qualified.next().is_none().then_some(only)
        });
        let Some(image) = image else { return Ok(None) };
        let parts = self.parts(&[image])?;
        let config = parts.configs.get(self.target(&image.config)).ok_or_else(|| missing(&image.config))?;
        let config = reduce_config(config, image.layers.len())?;
        let mut sum = UnpackedSize::default();
        let mut files = BTreeMap::new();
        let mut layers = Vec::new();
        for layer in &image.layers {
            let name = self.target(layer);
            let found = parts.layers.get(name).ok_or_else(|| missing(layer))?;
            sum.add(found.unpacked, self.bytes_max, FILES_MAX)?;
            let next = files.len();
            let (number, _) = *files.entry(name.to_owned()).or_insert((next, found.tar_bytes));
            layers.push(layer_name(number));
        }
        Ok(Some(SelectedImage { config, layers, files, unpacked_bytes: sum.bytes, archive: self }))
    }

    /// Reads the configurations and measures the layers of some images. If several entries have the same name, the
    /// first one counts.
    fn parts(&self, images: &[&Image]) -> Result<Parts, PackageError> {
        let configs: BTreeSet<&str> = images.iter().map(|image| self.target(&image.config)).collect();
        let layers = images.iter().flat_map(|image| &image.layers);
        let layers: BTreeSet<&str> = layers.map(|layer| self.target(layer)).collect();
        let mut parts = Parts::default();
        let mut sum = UnpackedSize::default();
        self.each_entry(|name, entry| {
            if !is_file(entry) {
                return Ok(());
            }
            if configs.contains(name) && !parts.configs.contains_key(name) {
                parts.configs.insert(name.to_owned(), text_of(entry)?);
            } else if layers.contains(name) && !parts.layers.contains_key(name) {
                let layer = measure_layer(entry, self.bytes_max - sum.bytes)?;
                sum.add(layer.unpacked, self.bytes_max, FILES_MAX)?;
                parts.layers.insert(name.to_owned(), layer);
            }
            Ok(())
        })?;
        Ok(parts)
    }

    fn each_entry(
        &self,
        mut visit: impl FnMut(
            &str,
            &mut Entry<'_, LimitedReader<Box<dyn Read + Send>>>,
        ) -> Result<(), PackageError>,
    ) -> Result<(), PackageError> {
        let mut count = 0;
        tarball::each_entry(tarball::open(&self.file, self.bytes_max)?, |entry| {
            count += 1;
            if count > tarball::ENTRIES_MAX {
                return Err(PackageError::TooMuch { max: tarball::ENTRIES_MAX as u64, what: "entries" });
            }
            let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            visit(name.trim_start_matches("./"), entry)
        })
    }

    /// Follows links from a name in the manifest to a file.
    fn target<'a>(&'a self, name: &'a str) -> &'a str {
        let mut name = name.trim_start_matches("./");
        for _step in 0..LINKS_MAX {
            let Some(next) = self.links.get(name) else { break };
            name = next;
        }
        name
    }
}

/// A checked image that can be loaded.
#[derive(Debug)]
pub struct SelectedImage {
    archive: ImageArchive,
    config: Vec<u8>,
    /// The names of the layers in the new archive.
    layers: Vec<String>,
    /// The number and size of each layer's tar, by its name in the original archive.
    files: BTreeMap<String, (usize, u64)>,
    unpacked_bytes: u64,
}

impl SelectedImage {
    /// The image's configuration in JSON.
    pub fn config(&self) -> &[u8] {
        &self.config
    }

    /// Gives `read` each different layer once, uncompressed and with its position. Returns its results for all positions.
    pub fn map_layers<T: Clone>(
        mut self,
        mut read: impl FnMut(usize, &mut dyn Read) -> Result<T, PackageError>,
    ) -> Result<Vec<T>, PackageError> {
        let mut results = BTreeMap::new();
        self.archive.each_entry(|name, entry| {
            if is_file(entry)
                && let Some((number, bytes)) = self.files.remove(name)
                && let Some(position) = self.layers.iter().position(|layer| *layer == layer_name(number))
            {
                results.insert(layer_name(number), read(position, &mut uncompressed(entry)?.take(bytes))?);
            }
            Ok(())
        })?;
        self.layers.iter().map(|layer| results.get(layer).cloned().ok_or_else(|| missing(layer))).collect()
    }

    /// The disk space that Docker needs to load the image. Docker writes all tars to a temporary folder before it
    /// unpacks them.
    pub fn bytes_to_load(&self) -> u64 {
        self.unpacked_bytes + self.files.values().map(|(_, bytes)| bytes).sum::<u64>()
    }

    /// Writes a new archive, in which the image has the name `name`.
    pub fn write(mut self, name: &str, to: impl Write) -> Result<(), PackageError> {
        let mut out = Builder::new(to);
        let manifest = json!([{ "Config": CONFIG, "RepoTags": [name], "Layers": self.layers }]);
        append(&mut out, MANIFEST, manifest.to_string().as_bytes())?;
        append(&mut out, CONFIG, &self.config)?;
        self.archive.each_entry(|name, entry| {
            if is_file(entry)
                && let Some((number, bytes)) = self.files.remove(name)
            {
                let content = uncompressed(entry)?.take(bytes);
                out.append_data(&mut file_header(bytes), layer_name(number), content)?;
            }
            Ok(())
        })?;
        out.into_inner()?.flush()?;
        Ok(())
    }
}

fn missing(name: &str) -> PackageError {
    PackageError::Malformed(format!("its `{MANIFEST}` names `{name}`, which is not a file in it"))
}

fn is_file(entry: &Entry<'_, impl Read>) -> bool {
    matches!(entry.header().entry_type(), EntryType::Regular | EntryType::Continuous)
}

fn text_of(entry: &mut Entry<'_, impl Read>) -> Result<Vec<u8>, PackageError> {
    if entry.size() > TEXT_MAX {
        return Err(PackageError::TooMuch { max: TEXT_MAX, what: "bytes in a manifest or configuration" });
    }
    let mut text = Vec::new();
    entry.read_to_end(&mut text)?;
    Ok(text)
}

/// The path of a link's target in the archive. `None` if it is outside.
fn resolve_link(link: &str, target: &str, symbolic: bool) -> Option<String> {
    let mut parts: Vec<&str> = if symbolic { link.split('/').collect() } else { Vec::new() };
    parts.pop();
    for part in target.split('/') {
        match part {
            "." => {}
            ".." => drop(parts.pop()?),
            part => parts.push(part),
        }
    }
    Some(parts.join("/"))
}

/// Removes labels, health checks and all other unused settings from a configuration.
fn reduce_config(config: &[u8], layers: usize) -> Result<Vec<u8>, PackageError> {
    let malformed = |problem: String| PackageError::Malformed(format!("an image's configuration: {problem}"));
    let config: Config = serde_json::from_slice(config).map_err(|error| malformed(error.to_string()))?;
    let count = config.rootfs.diff_ids.len();
    if count != layers {
        return Err(malformed(format!("it has {count} layers, and the manifest {layers}")));
    }
    serde_json::to_vec(&config).map_err(|error| malformed(error.to_string()))
}

/// Measures an uncompressed layer.
fn measure_layer(layer: impl Read, bytes_max: u64) -> Result<Layer, PackageError> {
    let mut plain = SizeCappedReader::new(uncompressed(layer)?, bytes_max);
    let mut unpacked = UnpackedSize::default();
    tar_reader::read(&mut plain, |entry| {
        unpacked.count(entry.layout.bytes);
        if unpacked.entries > FILES_MAX {
            return Err(PackageError::TooMuch { max: FILES_MAX, what: "files in an image" });
        }
        Ok(())
    })?;
    // Docker's temporary copy also contains what follows the last entry.
    io::copy(&mut plain, &mut io::sink())?;
    Ok(Layer { tar_bytes: plain.count(), unpacked })
}

/// Refuses the sparse files of pax. They can unpack to terabytes of zeros, and the `tar` crate gives them another name and content.
fn refuse_sparse(entry: &mut Entry<'_, impl Read>) -> Result<(), PackageError> {
    // If the entry is itself an extended header, the library would read all of it into memory.
    if !is_file(entry) {
        return Ok(());
    }
    let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
    let mut extensions = entry.pax_extensions()?.into_iter().flatten().flatten();
    if extensions.any(|extension| extension.key_bytes().starts_with(b"GNU.sparse.")) {
        let problem = "is a sparse file; make the archive without them";
        return Err(PackageError::Refused { path, problem });
    }
    Ok(())
}

/// Uncompresses a layer. Docker gets no compressed layers, since it would unpack them without a limit, whatever their names are.
pub fn uncompressed<'a>(layer: impl Read + 'a) -> Result<Box<dyn Read + 'a>, PackageError> {
    let (start, plain) = peek(decompressed(layer, WINDOW_LOG_MAX)?)?;
    if format_of(&start).is_some() {
        let problem = "is compressed twice, or in a format other than gzip or Zstandard";
        return Err(PackageError::Refused { path: "a layer".to_owned(), problem });
    }
    Ok(Box::new(plain))
}

fn layer_name(number: usize) -> String {
    format!("layer-{number}.tar")
}

fn file_header(bytes: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_size(bytes);
    header.set_mode(0o600);
    header
}

fn append(out: &mut Builder<impl Write>, name: &str, content: &[u8]) -> io::Result<()> {
    out.append_data(&mut file_header(content.len() as u64), name, content)
}

#[cfg(test)]
mod tests;
