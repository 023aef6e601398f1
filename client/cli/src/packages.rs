//! `muster packages`, and the upload of packages for `muster deploy`.

mod pieces;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use flate2::read::GzDecoder;
use futures_util::{Stream, stream};
use muster_client::api::Package;
use muster_client::{Client, List};
use serde::Deserialize;
use sha2::{Digest, Sha256};
use tokio::sync::Mutex;

use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::{bytes, moment};
use super::nouns;
use super::output::{Table, note};
use super::paging::Paging;
use super::progress::Progress;
use super::project::layer::Pieced;

const PIECE_BYTES: usize = 128 << 10;
const MANIFEST: &str = "manifest.json";
const MANIFEST_MAX: u64 = 4 << 20;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// List the stored packages: image archives and directories of code
#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    paging: Paging,
}

#[derive(clap::Subcommand)]
enum Command {
    /// List packages
    List(Paging),
    /// Show a package
    Show {
        /// Its digest, or the beginning of it
        digest: String,
    },
    #[command(hide = true)]
    Delete(nouns::Ignored),
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Context { client, output, .. } = context;
    match arguments.command.unwrap_or(Command::List(arguments.paging)) {
        Command::List(paging) => {
            let packages = paging.read(client, List::packages()).await.doing("list packages")?;
            output.list(&packages, "packages", || table(&packages))
        }
        Command::Show { digest } => {
            let mut packages = client.packages().await.doing(format_args!("show package `{digest}`"))?;
            let start = format!("sha256:{}", digest.trim_start_matches("sha256:"));
            packages.retain(|package| package.digest.starts_with(&start));
            match &packages[..] {
                [package] => output.show(package, || table(&packages).only_row()),
                [] => Err(Failure::failed(format!("there is no package `{digest}`"))),
                _ => Err(Failure::failed(format!("several digests begin with `{digest}`: give more of it"))),
            }
        }
        Command::Delete(_) => Err(Failure::Usage(
            "the cluster deletes a package itself when no version uses it: delete the function or its versions".into(),
        )),
    }
}

fn table(packages: &[Package]) -> Table {
    let mut table = Table::new(&["DIGEST", ">SIZE", "STORED", "FUNCTIONS"]);
    for package in packages {
        table.row([
            short(&package.digest),
            bytes(package.bytes),
            moment(&package.stored_at),
            package.functions.join(", "),
        ]);
    }
    table
}

/// A digest as it fits in a table: unique in practice.
pub(super) fn short(digest: &str) -> String {
    digest.chars().take("sha256:".len() + 12).collect()
}

/// Uploads the package in `path`, unless the cluster has it. Returns its digest.
pub(super) async fn upload(client: &Client, path: &Path) -> Result<String, Failure> {
    PackageFile::open(path)?.upload(client).await
}

/// The file from its beginning. Each stream keeps its own position, because that of a failed attempt may still be read.
pub(super) fn content(file: Arc<Mutex<File>>, bytes: u64) -> impl Stream<Item = io::Result<Bytes>> {
    stream::try_unfold((file, 0, Progress::new("uploading", bytes)), |(shared, sent, progress)| async move {
        let mut piece = vec![0; PIECE_BYTES];
        // Blocking, but the file is in the page cache since its digest was computed.
        let mut file = shared.lock().await;
        file.seek(io::SeekFrom::Start(sent))?;
        let count = file.read(&mut piece)?;
        drop(file);
        piece.truncate(count);
        progress.add(count as u64);
        Ok((count > 0).then(|| (Bytes::from(piece), (shared, sent + count as u64, progress))))
    })
}

/// A package that is ready for its upload.
pub(super) enum Upload {
    File(PackageFile),
    Pieces(Pieced),
}

impl Upload {
    /// The digest and the size of the archive or the manifest.
    pub(super) fn measure(&mut self) -> Result<(String, u64), Failure> {
        match self {
            Upload::File(file) => file.measure(),
            Upload::Pieces(package) => {
                let manifest = package.parts.manifest.to_bytes();
                Ok((muster_pieces::digest_of(&manifest).to_string(), manifest.len() as u64))
            }
        }
    }

    pub(super) async fn upload(self, client: &Client) -> Result<(), Failure> {
        match self {
            Upload::File(file) => file.upload(client).await.map(drop),
            Upload::Pieces(package) => pieces::upload(client, package).await,
        }
    }
}

/// A package in a file on this machine.
pub(super) struct PackageFile {
    file: File,
    /// Its path, for messages.
    pub(super) shown: String,
    /// `None`: it is computed.
    digest: Option<String>,
}

impl PackageFile {
    /// Opens a file. `-` is standard input, which is copied to a temporary file first: its digest must be known before
    /// the upload.
    pub(super) fn open(path: &Path) -> Result<Self, Failure> {
        let is_stdin = path == Path::new("-");
        let shown = if is_stdin { "standard input".to_owned() } else { path.display().to_string() };
        let opened = match is_stdin {
            true => tempfile::tempfile().and_then(|mut file| {
                io::copy(&mut io::stdin().lock(), &mut file)?;
                file.rewind()?;
                Ok(file)
            }),
            false => File::open(path),
        };
        let file = opened.map_err(|error| unreadable(&shown, &error))?;
        Ok(PackageFile { file, shown, digest: None })
    }

    pub(super) fn new(file: File, shown: String) -> Self {
        PackageFile { file, shown, digest: None }
    }

    /// The digest and the size of the file.
    pub(super) fn measure(&mut self) -> Result<(String, u64), Failure> {
        let measured = match self.digest.take() {
            Some(digest) => self.file.metadata().map(|found| (digest, found.len())),
            None => self.file.rewind().and_then(|()| digest_of(&mut self.file)),
        };
        let (digest, bytes) = measured.map_err(|error| unreadable(&self.shown, &error))?;
        self.digest = Some(digest.clone());
        Ok((digest, bytes))
    }

    /// Uploads the package, unless the cluster has it. Returns its digest.
    pub(super) async fn upload(mut self, client: &Client) -> Result<String, Failure> {
        let (digest, bytes) = self.measure()?;
        let shown = &self.shown;
        if client.package(&digest).await.doing(format_args!("look for {shown}"))?.is_some() {
            note(&format!("the cluster already has {shown}"));
            return Ok(digest);
        }
        let file = Arc::new(Mutex::new(self.file));
        let stored = client.put_package_with(&digest, bytes, move || content(Arc::clone(&file), bytes)).await;
        stored.changing(format_args!("store {shown}"))?;
        note(&format!("stored {shown}, {bytes} bytes, as {digest}"));
        Ok(digest)
    }

    /// The names of the images in an archive from `docker save`. `None` for an OCI layout, in which the nodes look.
    pub(super) fn images(&mut self) -> Result<Option<BTreeSet<String>>, Failure> {
        #[derive(Deserialize)]
        struct Image {
            #[serde(rename = "RepoTags")]
            names: Option<Vec<String>>,
        }
        let bad = |why: String| Failure::Usage(format!("{} is not an image archive: {why}", self.shown));
        let mut read = |name| {
            let found = entry(&mut self.file, name).and_then(|found| self.file.rewind().map(|()| found));
            found.map_err(|error| bad(error.to_string()))
        };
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

fn unreadable(shown: &str, error: &io::Error) -> Failure {
    Failure::Usage(format!("cannot read {shown}: {error}"))
}

fn digest_of(file: &mut File) -> io::Result<(String, u64)> {
    let (mut hash, mut bytes, mut piece) = (Sha256::new(), 0, vec![0; PIECE_BYTES]);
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

fn entry(file: &mut File, name: &str) -> io::Result<Option<Vec<u8>>> {
    let mut magic = Vec::new();
    Read::by_ref(file).take(GZIP_MAGIC.len() as u64).read_to_end(&mut magic)?;
    file.rewind()?;
    let file = BufReader::new(file);
    let plain: Box<dyn Read> =
        if magic == GZIP_MAGIC { Box::new(GzDecoder::new(file)) } else { Box::new(file) };
    for entry in tar::Archive::new(plain).entries()? {
        let entry = entry?;
        if [Path::new(name), &Path::new(".").join(name)].contains(&&*entry.path()?) {
            let mut text = Vec::new();
            entry.take(MANIFEST_MAX).read_to_end(&mut text)?;
            return Ok(Some(text));
        }
    }
    Ok(None)
}
