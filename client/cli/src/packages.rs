//! `muster packages`, and the upload of packages for `muster deploy`.

mod pieces;

use std::fs::File;
use std::io::{self, Read, Seek};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, stream};
use muster_client::api::Package;
use muster_client::{Client, List};
use muster_project::package::{PackageFile, Upload};
use muster_project::progress::Progress;
use tokio::sync::Mutex;

use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::{bytes, moment};
use super::nouns;
use super::output::{Table, note};
use super::paging::Paging;

const PIECE_BYTES: usize = 128 << 10;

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

pub(super) async fn upload(client: &Client, package: Upload) -> Result<(), Failure> {
    match package {
        Upload::File(file) => upload_file(client, file).await,
        Upload::Pieces(package) => pieces::upload(client, package).await,
    }
}

/// Uploads a package, unless the cluster has it.
async fn upload_file(client: &Client, mut package: PackageFile) -> Result<(), Failure> {
    let (digest, bytes) = package.measure()?;
    let shown = &package.shown;
    if client.package(&digest).await.doing(format_args!("look for {shown}"))?.is_some() {
        note(&format!("the cluster already has {shown}"));
        return Ok(());
    }
    let file = Arc::new(Mutex::new(package.file));
    let stored = client.put_package_with(&digest, bytes, move || content(Arc::clone(&file), bytes)).await;
    stored.changing(format_args!("store {shown}"))?;
    note(&format!("stored {shown}, {bytes} bytes, as {digest}"));
    Ok(())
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
