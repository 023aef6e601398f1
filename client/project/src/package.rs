//! Packages on this machine, before their upload.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::path::Path;

use flate2::read::GzDecoder;
use serde::Deserialize;
use sha2::{Digest, Sha256};

use crate::failure::Failure;
use crate::layer::Pieced;

const PIECE_BYTES: usize = 128 << 10;
pub(crate) const MANIFEST: &str = "manifest.json";
const MANIFEST_MAX: u64 = 4 << 20;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// A package that is ready for its upload.
#[derive(Debug)]
pub enum Upload {
    File(PackageFile),
    Pieces(Pieced),
}

impl Upload {
    /// The digest and the size of the archive or the manifest.
    pub fn measure(&mut self) -> Result<(String, u64), Failure> {
        match self {
            Upload::File(file) => file.measure(),
            Upload::Pieces(package) => {
                let manifest = package.parts.manifest.to_bytes();
                Ok((muster_pieces::digest_of(&manifest).to_string(), manifest.len() as u64))
            }
        }
    }
}

/// A package in a file on this machine.
#[derive(Debug)]
pub struct PackageFile {
    pub file: File,
    /// Its path, for messages.
    pub shown: String,
    /// `None`: it is computed.
    digest: Option<String>,
}

impl PackageFile {
    /// Opens a file. `-` is standard input, which is copied to a temporary file first: its digest must be known before
    /// the upload.
    pub fn open(path: &Path) -> Result<Self, Failure> {
        let is_stdin = path == Path::new("-");
        let shown = if is_stdin { "standard input".to_owned() } else { path.display().to_string() };
        let opened = if is_stdin {
            tempfile::tempfile().and_then(|mut file| {
                io::copy(&mut io::stdin().lock(), &mut file)?;
                file.rewind()?;
                Ok(file)
            })
        } else {
            File::open(path)
        };
        let file = opened.map_err(|error| unreadable(&shown, &error))?;
        Ok(PackageFile { file, shown, digest: None })
    }

    pub fn new(file: File, shown: String) -> Self {
        PackageFile { file, shown, digest: None }
    }

    /// The digest and the size of the file.
    pub fn measure(&mut self) -> Result<(String, u64), Failure> {
        let measured = match self.digest.take() {
            Some(digest) => self.file.metadata().map(|found| (digest, found.len())),
            None => self.file.rewind().and_then(|()| digest_of(&mut self.file)),
        };
        let (digest, bytes) = measured.map_err(|error| unreadable(&self.shown, &error))?;
        self.digest = Some(digest.clone());
        Ok((digest, bytes))
    }

    /// The names of the images in an archive from `docker save`. `None` for an OCI layout, in which the nodes look.
    pub fn images(&mut self) -> Result<Option<BTreeSet<String>>, Failure> {
        #[derive(Deserialize)]
        struct Image {
            #[serde(rename = "RepoTags")]
            names: Option<Vec<String>>,
        }
        let bad = |why: String| Failure::Usage(format!("{} is not an image archive: {why}", self.shown));
        let mut read = |name| entry(&mut self.file, name).map_err(|error| bad(error.to_string()));
        let manifest = read(MANIFEST)?;
        if manifest.is_none() && read("oci-layout")?.is_some() {
            return Ok(None);
        }
        let manifest =
            manifest.ok_or_else(|| bad(format!("it has no `{MANIFEST}` (create it with `docker save`)")))?;
        let images: Vec<Image> =
            serde_json::from_slice(&manifest).map_err(|error| bad(format!("its `{MANIFEST}`: {error}")))?;
        Ok(Some(images.into_iter().flat_map(|image| image.names.unwrap_or_default()).collect()))
    }
}

pub(crate) fn unreadable(shown: &str, error: &io::Error) -> Failure {
    Failure::Usage(format!("cannot read {shown}: {error}"))
}

pub(super) fn digest_of(file: &mut File) -> io::Result<(String, u64)> {
    let mut hash = Sha256::new();
    let mut bytes = 0;
    let mut piece = vec![0; PIECE_BYTES];
    loop {
        let count = file.read(&mut piece)?;
        if count == 0 {
            break;
        }
        hash.update(&piece[..count]);
        bytes += count as u64;
    }
    let digits: String = hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
    Ok((format!("sha256:{digits}"), bytes))
}

/// A tar, plain or gzip.
pub(crate) fn open_tar<'a>(input: impl Read + 'a) -> io::Result<tar::Archive<Box<dyn Read + 'a>>> {
    let mut input = BufReader::with_capacity(PIECE_BYTES, input);
    let is_gzip = input.fill_buf()?.starts_with(&GZIP_MAGIC);
    let plain: Box<dyn Read + 'a> = if is_gzip { Box::new(GzDecoder::new(input)) } else { Box::new(input) };
    Ok(tar::Archive::new(plain))
}

/// The content of a small file in an archive.
pub(crate) fn entry(file: &mut File, name: &str) -> io::Result<Option<Vec<u8>>> {
    file.rewind()?;
    for entry in open_tar(file)?.entries()? {
        let entry = entry?;
        if [Path::new(name), &Path::new(".").join(name)].contains(&&*entry.path()?) {
            let mut text = Vec::new();
            entry.take(MANIFEST_MAX).read_to_end(&mut text)?;
            return Ok(Some(text));
        }
    }
    Ok(None)
}
