//! A backup, checked against the state in it: which of the files that the state refers to it contains, which are in other
//! directories, and which are missing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader, Write};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use muster_archive::{FileKind, GapKind, Piece, Report};
use muster_backups::{Destination, Input};
use muster_consensus::{DecodedBackup, read_archive};
use muster_core::ClusterState;
use muster_core::ids::PackageDigest;
use muster_storage::blobs::{digest_of_file, path_in};
use sha2::{Digest, Sha256};

use super::missing::Missing;
use super::{counts, files_dir};
use crate::node::blocking;

type FileId = (FileKind, PackageDigest);

pub(super) struct BackupFile {
    /// Stays open, so that a newer backup with the same name does not replace it between two readings.
    file: Box<dyn Input>,
    /// Says which backup was chosen from a directory.
    choice: String,
    decoded: DecodedBackup,
    report: Report,
    /// The files in the backup whose content matches their digest.
    intact: BTreeSet<FileId>,
    /// Files that the backup lacks and another directory has.
    elsewhere: BTreeMap<FileId, PathBuf>,
    missing: Missing,
}

impl BackupFile {
    /// Reads and checks a backup, or the newest in a directory. Each of `other_dirs` is a data directory or its `packages`
    /// directory.
    pub(super) async fn open(archive: &Path, other_dirs: &[PathBuf]) -> anyhow::Result<Self> {
        let archive = archive.to_owned();
        let other_dirs = other_dirs.to_vec();
        blocking(move || BackupFile::read(&archive, &other_dirs)).await
    }

    fn read(archive: &Path, other_dirs: &[PathBuf]) -> anyhow::Result<Self> {
        let destination = Destination::new(archive)?;
        let newest = destination.newest().with_context(|| format!("cannot read {}", archive.display()))?;
        newest.ensure_one_cluster().with_context(|| format!("cannot use {}", archive.display()))?;
        let warning = newest.warning().map(|text| text + "\n").unwrap_or_default();
        let path = newest.path;
        let choice = if path == archive { String::new() } else { format!("{warning}{}: ", path.display()) };
        let is_pipe = fs::metadata(&path).is_ok_and(|found| found.file_type().is_fifo());
        ensure!(
            !is_pipe,
            "{} is a pipe, but a backup is read more than once: save it as a file",
            path.display()
        );
        let mut file = destination.open(&path).with_context(|| format!("cannot open {}", path.display()))?;
        let invalid = || format!("{} is not a valid backup", path.display());
        let decoded = read_archive(BufReader::new(&mut file)).with_context(invalid)?;
        let Checked { report, intact, manifests } =
            check_files(&mut *file, decoded.state()).with_context(invalid)?;
        let missing_with = |elsewhere: &BTreeMap<FileId, PathBuf>| {
            let is_present =
                |kind, digest| intact.contains(&(kind, digest)) || elsewhere.contains_key(&(kind, digest));
            let read = |digest| match elsewhere.get(&(FileKind::Package, digest)) {
                Some(path) => fs::read(path).ok(),
                None => manifests.get(&digest).cloned(),
            };
            Missing::of(decoded.state(), is_present, read)
        };
        let mut elsewhere = find_elsewhere(&missing_with(&BTreeMap::new()), other_dirs)?;
        // A manifest that was found elsewhere lists pieces, which may be missing too.
        elsewhere.append(&mut find_elsewhere(&missing_with(&elsewhere), other_dirs)?);
        let missing = missing_with(&elsewhere);
        if !other_dirs.is_empty() && elsewhere.is_empty() && missing.has_used_packages(decoded.state()) {
            bail!(
                "--packages names no directory with a file that the backup lacks{}",
                missing.describe(decoded.state(), "The backup")
            );
        }
        Ok(BackupFile { file, choice, decoded, report, intact, elsewhere, missing })
    }

    pub(super) fn state(&self) -> &ClusterState {
        self.decoded.state()
    }

    /// Whether nothing is missing, apart from packages that were left out on request.
    pub(super) fn is_complete(&self) -> bool {
        let lacks_packages = match self.report.inventory {
            Some(_) => !self.missing.packages.is_empty(),
            // Releases that wrote no inventory left out unused packages, which a cluster removes within an hour.
            None => self.missing.has_used_packages(self.state()),
        };
        let is_intended = self.report.is_without_packages() && self.elsewhere.is_empty();
        let lacks_writes = self.report.volume_gaps.iter().any(|gap| gap.kind == GapKind::Unsaved);
        !lacks_writes && self.missing.bodies.is_empty() && (!lacks_packages || is_intended)
    }

    pub(super) fn describe(&self) -> String {
        let about = &self.decoded.metadata;
        let state = self.state();
        let packages = &self.report.summary.packages;
        let mut text = format!(
            "{}backup of cluster {} up to log entry {} of term {}, taken {} by node {} of version {}: {}, {} async invocations, \
             {} of {} packages with {} bytes, {} of {} files of request and result bodies with {} bytes",
            self.choice,
            about.cluster,
            about.index,
            about.term,
            about.taken_at,
            about.node,
            about.version,
            counts(state),
            state.calls.len(),
            packages.len(),
            state.packages.len(),
            packages.iter().map(|package| package.bytes).sum::<u64>() + self.report.piece_bytes,
            self.report.bodies,
            state.calls.files().count(),
            self.report.body_bytes,
        );
        if !self.elsewhere.is_empty() {
            text += &format!("\n{} more files are in the directories of --packages", self.elsewhere.len());
        }
        for node in self.report.inventory.iter().flat_map(|inventory| &inventory.unsettled_nodes) {
            text += &format!(
                "\nnode {node} did not respond during the backup, so its latest usage may be missing"
            );
        }
        text
    }

    /// Says which files the backup lacks, and what to do about it. Empty if it lacks none.
    pub(super) fn describe_missing(&self) -> String {
        let mut text = self.missing.describe(self.state(), "The backup");
        if !self.missing.bodies.is_empty() {
            text += "\nA restore turns unfinished invocations without their request into dead letters";
        }
        if !text.is_empty() {
            text += "\n`muster-node restore --packages DIR` takes missing files from the data directory of an old node";
        }
        // Lost snapshots are listed above, unless another directory has them.
        for gap in self.report.volume_gaps.iter().filter(|gap| gap.kind != GapKind::Lost) {
            text += &format!("\nIn this backup, {gap}");
        }
        text
    }

    /// Writes the files to a data directory, durably. Returns the state, without references to missing bodies and to missing
    /// packages that nothing uses.
    pub(super) fn unpack(mut self, data_dir: &Path) -> anyhow::Result<DecodedBackup> {
        for kind in [FileKind::Package, FileKind::Bodies] {
            fs::create_dir_all(files_dir(data_dir, kind))?;
        }
        let create = |(kind, digest): FileId| File::create(path_in(&files_dir(data_dir, kind), digest));
        let mut out = None;
        let mut written = Ok(());
        read_again(&mut *self.file, |piece| match piece {
            _ if written.is_err() => {}
            Piece::File(kind, file) => {
                let id = file.digest.parse().ok().map(|digest| (kind, digest));
                let created = id.and_then(|id| self.intact.take(&id)).map(create).transpose();
                written = created.map(|file| out = file);
            }
            Piece::Data(_, data) => written = out.as_mut().map_or(Ok(()), |file| file.write_all(data)),
            _ => {}
        })?;
        written?;
        for (id, path) in &self.elsewhere {
            let copied = File::open(path).and_then(|mut from| io::copy(&mut from, &mut create(*id)?));
            copied.with_context(|| format!("cannot copy {}", path.display()))?;
        }
        // One sync covers all files: there may be a million files, and no node starts before the restore is finished.
        nix::unistd::syncfs(File::open(data_dir)?)?;
        let state = self.decoded.state_mut();
        if !self.missing.bodies.is_empty() {
            state.calls.lose_files(|digest| self.missing.bodies.contains(&digest), state.clock);
        }
        state.close_volumes();
        state.lose_unused_packages(|digest| self.missing.packages.contains(&digest));
        Ok(self.decoded)
    }
}

fn read_again(file: &mut dyn Input, content: impl FnMut(Piece<'_>)) -> anyhow::Result<Report> {
    file.rewind()?;
    Ok(muster_archive::read_all(file, content)?)
}

struct Checked {
    report: Report,
    intact: BTreeSet<FileId>,
    manifests: BTreeMap<PackageDigest, Vec<u8>>,
}

/// The file of a backup that [`check_files`] is reading.
struct OpenFile {
    kind: FileKind,
    announced_digest: String,
    hash: Sha256,
    /// The content so far, if the file is the manifest of a package.
    manifest: Option<Vec<u8>>,
}

/// Finds the files of a backup that match their digests. The archive's own checksums do not cover a file that was damaged
/// before it was added.
fn check_files(archive: &mut dyn Input, state: &ClusterState) -> anyhow::Result<Checked> {
    let mut intact = BTreeSet::new();
    let mut manifests = BTreeMap::new();
    let mut finish = |file: Option<OpenFile>| {
        let Some(file) = file else { return };
        let digest = PackageDigest(file.hash.finalize().into());
        if digest.to_string() == file.announced_digest {
            intact.insert((file.kind, digest));
            if let Some(manifest) = file.manifest {
                manifests.insert(digest, manifest);
            }
        }
    };
    let mut current: Option<OpenFile> = None;
    let report = read_again(archive, |piece| match piece {
        Piece::File(kind, file) => {
            let known = file.digest.parse().ok().and_then(|digest| state.packages.get(digest));
            let manifest = known.is_some_and(|known| known.has_pieces()).then(Vec::new);
            let next =
                OpenFile { kind, announced_digest: file.digest.clone(), hash: Sha256::new(), manifest };
            finish(current.replace(next));
        }
        Piece::Data(_, data) => {
            let Some(file) = &mut current else { return };
            file.hash.update(data);
            if let Some(manifest) = &mut file.manifest {
                manifest.extend_from_slice(data);
            }
        }
        _ => {}
    })?;
    finish(current);
    Ok(Checked { report, intact, manifests })
}

/// Looks for intact copies of the files in `dirs`, which are only read.
fn find_elsewhere(lacking: &Missing, dirs: &[PathBuf]) -> anyhow::Result<BTreeMap<FileId, PathBuf>> {
    for dir in dirs {
        fs::read_dir(dir).with_context(|| format!("cannot read --packages {}", dir.display()))?;
    }
    let mut found = BTreeMap::new();
    for (kind, digest) in lacking.files() {
        let places = dirs.iter().flat_map(|dir| [files_dir(dir, kind), dir.clone()]);
        let mut problem = None;
        for path in places.map(|dir| path_in(&dir, digest)) {
            match digest_of_file(&path) {
                Ok(actual) if actual == digest => {
                    found.insert((kind, digest), path);
                    break;
                }
                Ok(actual) => {
                    problem = Some(format!("{} is damaged: its digest is {actual}", path.display()))
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => problem = Some(format!("cannot read {}: {error}", path.display())),
            }
        }
        if let Some(problem) = problem {
            ensure!(
                found.contains_key(&(kind, digest)),
                "{problem}. Add the data directory of another node with --packages, or move the file away"
            );
        }
    }
    Ok(found)
}
