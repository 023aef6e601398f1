//! `muster cluster backup`: write or verify a backup.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_client::archive::{self, Damage, Decoder, Metadata, Summary};
use tokio::time::timeout;

use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::bytes;
use super::output::{Output, Table, note};
use super::packages;

const DOING: &str = "back up the cluster";
/// The longest pause between two parts of the backup. The node may fetch a package of gigabytes from another one first.
const STALL_LIMIT: Duration = Duration::from_secs(600);

/// Verifies a backup file and shows what it contains.
pub(super) fn verify(output: &Output, file: &Path) -> Result<(), Failure> {
    let shown = file.display();
    let opened = File::open(file).map_err(|e| Failure::failed(format!("cannot open {shown}: {e}")))?;
    let checked = archive::read(BufReader::new(opened), |_content| ());
    let summary = checked.map_err(|damage| {
        Failure::failed(format!("{shown} is not a valid backup: {}", with_cause(&damage)))
    })?;
    output.show(&summary, || describe(&summary))
}

/// Writes a backup to `file`, with the packages if `packages` is set. The file gets its name only after the backup is
/// complete and valid.
pub(super) async fn write(context: &Context, file: Option<&Path>, packages: bool) -> Result<(), Failure> {
    if file == Some(Path::new("-")) {
        let summary = receive(context, packages, &mut io::stdout().lock()).await?;
        let Metadata { cluster, index, .. } = &summary.metadata;
        note(&format!("backup of cluster {cluster} up to log entry {index}"));
        note_missing(context, &summary).await;
        return Ok(());
    }
    let partial = partial(file.unwrap_or(Path::new("muster.backup")));
    let cannot = |what: &str, error: io::Error| Failure::failed(format!("cannot {what}: {error}"));
    // A leftover of an earlier attempt may be readable by others, or a symbolic link.
    match fs::remove_file(&partial) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(cannot(&format!("remove {}", partial.display()), error));
        }
        _ => {}
    }
    let made = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial);
    let mut out = made.map_err(|error| cannot(&format!("write {}", partial.display()), error))?;
    let received = async {
        let summary = receive(context, packages, &mut out).await?;
        let own = format!("muster-{}-{}.backup", summary.metadata.cluster, summary.metadata.index);
        let file = file.map_or_else(|| PathBuf::from(own), Path::to_owned);
        out.sync_all().map_err(|error| cannot(&format!("write {}", partial.display()), error))?;
        let keep = fs::rename(&partial, &file).and_then(|()| sync_folder_of(&file));
        keep.map_err(|error| cannot(&format!("rename the backup to {}", file.display()), error))?;
        Ok((file, summary))
    };
    match received.await {
        Ok((file, summary)) => {
            note(&format!("backup written to {}", file.display()));
            note_missing(context, &summary).await;
            context.output.show(&summary, || describe(&summary))
        }
        Err(failure) => {
            // Ignored: the failure of the backup matters more.
            let _left = fs::remove_file(&partial);
            Err(failure)
        }
    }
}

/// Copies a backup to `out` while it arrives, and verifies it.
async fn receive(context: &Context, packages: bool, out: &mut impl Write) -> Result<Summary, Failure> {
    let damaged = |damage: Damage| {
        Failure::failed(format!("cannot {DOING}: the data from the node is damaged: {}", with_cause(&damage)))
    };
    let mut body = context.client.backup(packages).await.doing(DOING)?;
    let mut decoder = Decoder::default();
    loop {
        let chunk = timeout(STALL_LIMIT, body.chunk()).await.map_err(|_elapsed| {
            Failure::failed(format!("cannot {DOING}: the node sent nothing for {} s", STALL_LIMIT.as_secs()))
        })?;
        let Some(chunk) = chunk.doing(DOING)? else { break };
        decoder.push(&chunk, |_content| ()).map_err(damaged)?;
        out.write_all(&chunk)?;
    }
    out.flush()?;
    decoder.finish().map_err(damaged)
}

/// Says which packages the backup lacks, and how to upload them again.
async fn note_missing(context: &Context, summary: &Summary) {
    if summary.packages.len() as u64 >= summary.metadata.counts.packages {
        return;
    }
    // Best effort: the backup is complete without it. `muster-node restore` lists them, too.
    let known = context.client.packages().await.unwrap_or_default();
    let contains = |digest: &str| summary.packages.iter().any(|package| package.digest == digest);
    note("these packages are not in the backup:");
    for package in known.iter().filter(|known| !known.functions.is_empty() && !contains(&known.digest)) {
        let functions = package.functions.join(", ");
        note(&format!("  {}, {}, of {functions}", packages::short(&package.digest), bytes(package.bytes)));
    }
    note("after a restore, upload them again: `muster deploy` with --image-archive or --package");
}

fn partial(file: &Path) -> PathBuf {
    let mut name = OsString::from(file);
    name.push(".partial");
    name.into()
}

fn sync_folder_of(file: &Path) -> io::Result<()> {
    let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty());
    File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
}

fn with_cause(damage: &Damage) -> String {
    match std::error::Error::source(damage) {
        Some(cause) => format!("{damage}: {cause}"),
        None => damage.to_string(),
    }
}

fn describe(summary: &Summary) -> String {
    let Summary { metadata: about, state_bytes, packages } = summary;
    let counts = &about.counts;
    let package_bytes = packages.iter().map(|package| package.bytes).sum();
    Table::of_fields(&[
        ("Cluster", about.cluster.clone()),
        ("Log entry", format!("{} of term {}", about.index, about.term)),
        ("Taken", format!("{} by node {} of version {}", about.taken_at, about.node, about.version)),
        ("Functions", counts.functions.to_string()),
        ("Accounts", counts.accounts.to_string()),
        ("Nodes", counts.nodes.to_string()),
        ("Instances", counts.instances.to_string()),
        ("Ledger rows", counts.ledger_rows.to_string()),
        ("State", bytes(*state_bytes)),
        ("Packages", format!("{} of {}, {}", packages.len(), counts.packages, bytes(package_bytes))),
    ])
}
