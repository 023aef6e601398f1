//! `muster cluster backup`: write or verify a backup.

pub(crate) mod input;

use std::ffi::OsString;
use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use muster_backups::{Checker, Contents, Destination, Draft, Error, is_url};
use muster_client::archive::{GapKind, INCOMPLETE, Metadata, Report, Summary};
use muster_core::with_causes;
use tokio::runtime::{Handle, Runtime};
use tokio::task::block_in_place;
use tokio::time::timeout;

use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::bytes;
use super::interrupt::{self, abort_if_interrupted, unless_interrupted};
use super::output::{Output, Table, note};
use super::packages;

const DOING: &str = "back up the cluster";
/// The longest pause between two parts of the backup. The node may fetch a package of gigabytes from another one first.
const STALL_LIMIT: Duration = Duration::from_secs(600);

#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The file to write, its directory, `s3://BUCKET/KEY` or `s3://BUCKET/PREFIX/`; `-` for standard output [default: muster-CLUSTER-INDEX.backup]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Verify this file or S3 object, or the newest in a directory or prefix, instead of writing a backup; needs no cluster
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    pub(super) verify: Option<PathBuf>,
    /// Leave out the files of packages and volumes. After a restore, functions must be uploaded again
    #[arg(long)]
    no_packages: bool,
    /// Afterwards, delete all but the newest N backups of this cluster in the directory or prefix FILE
    #[arg(long, value_name = "N", requires = "file", conflicts_with = "verify", value_parser = at_least_one)]
    keep: Option<NonZeroUsize>,
}

fn at_least_one(text: &str) -> Result<NonZeroUsize, &'static str> {
    text.parse().map_err(|_| "must be a number of at least 1")
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Arguments { file, verify: checked, no_packages, keep } = arguments;
    if let Some(file) = checked {
        return block_in_place(|| verify(&context.output, &file));
    }
    let target = file.unwrap_or_default();
    let is_stdout = target == Path::new("-");
    if keep.is_some() && (is_stdout || !(target.is_dir() || is_url(&target))) {
        return Err(Failure::Usage(format!("--keep needs a directory, and {} is none", target.display())));
    }
    if is_stdout {
        let contents = block_in_place(|| print(context, !no_packages))?;
        let Metadata { cluster, index, .. } = &contents.report.summary.metadata;
        note(&format!("backup of cluster {cluster} up to log entry {index}"));
        note_gaps(context, &contents.report).await;
        return must_be_complete("the backup", &contents);
    }
    let destination =
        if keep.is_some() { Destination::directory(&target) } else { Destination::new(&target) };
    let destination = destination.map_err(unusable)?;
    abort_if_interrupted()?;
    // Backups without packages get another extension, so that `--keep` counts them separately and they displace no full backup.
    let extension = if no_packages && keep.is_some() { "no-packages.backup" } else { "backup" };
    let (file, contents) = block_in_place(|| {
        let failed = |error: Error| cannot("write the backup to", &target, &error);
        let mut draft = Draft::begin(&destination, "muster.backup", extension).map_err(failed)?;
        receive(context, !no_packages, |chunk| draft.write_all(chunk).map_err(|error| failed(error.into())))?;
        // An object that is not read back would be deleted, and may already have replaced an older backup.
        let progress = || if is_url(&target) { Ok(()) } else { interrupt::check() };
        draft.finish(&progress).map_err(failed)
    })?;
    note(&format!("backup written to {}", file.display()));
    note_gaps(context, &contents.report).await;
    if let Some(keep) = keep {
        let pruned = block_in_place(|| destination.prune(&file, keep));
        let deleted = pruned.map_err(|error| cannot("delete old backups in", &target, &error))?;
        deleted.iter().for_each(|old| note(&format!("deleted {}", old.display())));
    }
    must_be_complete(&file.display().to_string(), &contents)?;
    context.output.show(&contents.report, || describe(&contents.report))
}

/// Verifies a backup and shows what it contains.
pub(super) fn verify(output: &Output, given: &Path) -> Result<(), Failure> {
    let runtime = Runtime::new().map_err(|error| Failure::failed(format!("cannot start: {error}")))?;
    let _for_buckets = runtime.enter();
    let (destination, choice) = input::find(given)?;
    input::note_choice(given, &choice);
    for other in &choice.of_other_clusters {
        note(&format!("warning: {} is of another cluster, and is not verified", other.display()));
    }
    let file = choice.path;
    let shown = file.display();
    let contents = destination.check(&file, &|| Ok(())).map_err(|error| match error {
        Error::Damaged(damage) => {
            Failure::failed(format!("{shown} is not a valid backup: {}", with_causes(&damage)))
        }
        other => cannot("read", &file, &other),
    })?;
    let report = &contents.report;
    note_harmless_gaps(report);
    must_be_complete(&shown.to_string(), &contents)?;
    if report.inventory.is_none() {
        verify_with_node(&file)?;
    }
    if report.is_without_packages() {
        note("the backup was taken without packages");
    }
    output.show(report, || describe(report))
}

/// Has `muster-node` check a backup without an inventory: only the state says which files it needs.
fn verify_with_node(file: &Path) -> Result<(), Failure> {
    #[cfg(target_os = "linux")]
    let node = muster_local::find_program("muster-node").ok();
    #[cfg(not(target_os = "linux"))]
    let node = None::<PathBuf>;
    let mut archive = OsString::from("--archive=");
    archive.push(file);
    // `muster-node` needs a regular file, because a pipe cannot be read a second time.
    let ran = match node {
        Some(node) if file.is_file() => Command::new(node).arg("verify").arg(archive).output().ok(),
        _ => None,
    };
    if let Some(ran) = ran {
        let error = String::from_utf8_lossy(&ran.stderr);
        if ran.status.success() {
            return Ok(());
        } else if error.contains(&format!("{} {INCOMPLETE}", file.display())) {
            return Err(Failure::failed(error.trim().trim_start_matches("Error: ")));
        }
    }
    note("an older release wrote this backup: only `muster-node verify` can tell whether it lacks files");
    Ok(())
}

fn must_be_complete(name: &str, contents: &Contents) -> Result<(), Failure> {
    let Some(lacking) = contents.lacking() else { return Ok(()) };
    Err(Failure::failed(format!(
        "{name} {INCOMPLETE}: {lacking}\n  `muster-node verify --archive FILE` lists all that is missing, and \
         `muster-node restore` restores the rest"
    )))
}

/// Copies a backup to standard output, and verifies it.
fn print(context: &Context, packages: bool) -> Result<Contents, Failure> {
    let damaged =
        |damage| Failure::failed(format!("cannot {DOING}: {}", with_causes(&Error::Damaged(damage))));
    let mut checker = Checker::default();
    let mut out = io::stdout().lock();
    receive(context, packages, |chunk| {
        checker.push(chunk).map_err(damaged)?;
        out.write_all(chunk).map_err(cut_short)
    })?;
    out.flush().map_err(cut_short)?;
    checker.finish().map_err(damaged)
}

/// For errors of writing an archive. Unlike with a listing, a closed pipe is a failure: a part of an archive is of no use.
pub(crate) fn cut_short(error: io::Error) -> Failure {
    Failure::failed(format!("cannot write the whole archive: {error}"))
}

/// Passes a backup to `take` while it arrives. Blocks the thread.
fn receive(
    context: &Context,
    packages: bool,
    mut take: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let runtime = Handle::current();
    let requested = unless_interrupted(DOING, context.client.lenient_backup(packages));
    let mut body = runtime.block_on(requested)?.doing(DOING)?;
    let stalled = |_elapsed| {
        Failure::failed(format!("cannot {DOING}: the node sent nothing for {} s", STALL_LIMIT.as_secs()))
    };
    loop {
        let arriving = unless_interrupted(DOING, timeout(STALL_LIMIT, body.chunk()));
        let chunk = runtime.block_on(arriving)?.map_err(stalled)?;
        let Some(chunk) = chunk.doing(DOING)? else { return Ok(()) };
        take(&chunk)?;
    }
}

fn note_harmless_gaps(report: &Report) {
    let harmless = report.volume_gaps.iter().filter(|gap| !gap.kind.is_failure());
    harmless.for_each(|gap| note(&gap.to_string()));
}

/// Says whose usage and which packages the backup lacks, and how to upload them again.
async fn note_gaps(context: &Context, report: &Report) {
    note_harmless_gaps(report);
    for node in report.inventory.iter().flat_map(|inventory| &inventory.unsettled_nodes) {
        note(&format!("node {node} did not respond, so its latest usage may be missing from the backup"));
    }
    let summary = &report.summary;
    let omits_used_packages = report.is_without_packages() && summary.metadata.counts.packages > 0;
    // Each of these counts as a missing package.
    let unsaved = report.volume_gaps.iter().filter(|gap| gap.kind == GapKind::Unsaved).count() as u64;
    if !omits_used_packages && report.missing_packages() <= unsaved {
        return;
    }
    // A failed request is ignored, because `muster-node restore` lists the missing packages too.
    let known = context.client.packages().await.unwrap_or_default();
    let contains = |digest: &str| summary.packages.iter().any(|package| package.digest == digest);
    let missing: Vec<_> = known.iter().filter(|known| !contains(&known.digest)).collect();
    if missing.is_empty() {
        return;
    }
    note("these packages are not in the backup:");
    for package in missing {
        let functions = if package.functions.is_empty() {
            "no function".to_owned()
        } else {
            package.functions.join(", ")
        };
        note(&format!("  {}, {}, of {functions}", packages::short(&package.digest), bytes(package.bytes)));
    }
    note("after a restore, upload them again: `muster deploy` with --image-archive or --package");
}

fn cannot(what: &str, path: &Path, error: &Error) -> Failure {
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    Failure::failed(format!("cannot {what} {}: {}", path.display(), with_causes(error)))
}

/// Does not quote the URL, because a wrong one may contain a password.
fn unusable(error: Error) -> Failure {
    Failure::failed(error.to_string())
}

fn describe(report: &Report) -> String {
    let Summary { metadata: about, state_bytes, packages } = &report.summary;
    let counts = &about.counts;
    let all_packages = report.inventory.as_ref().map_or(counts.packages, |inventory| inventory.packages);
    let package_bytes = packages.iter().map(|package| package.bytes).sum::<u64>() + report.piece_bytes;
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
        ("Packages", format!("{} of {}, {}", packages.len(), all_packages, bytes(package_bytes))),
        ("Bodies", format!("{} files, {}", report.bodies, bytes(report.body_bytes))),
    ])
}
