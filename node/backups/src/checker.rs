//! Checks a backup as a stream: its frames, and the digest of each file in it.

use data_encoding::HEXLOWER;
use muster_archive::{Damage, Decoder, Metadata, Piece, Report};
use sha2::{Digest, Sha256};

#[derive(Debug, Default)]
pub struct Checker {
    decoder: Decoder,
    files: Files,
}

/// What a valid backup contains.
#[derive(Debug, PartialEq, Eq)]
pub struct Contents {
    pub report: Report,
    /// Files that were damaged before they were added, which the archive's checksums do not show.
    damaged_files: u64,
}

#[derive(Debug, Default)]
struct Files {
    announced_digest: Option<String>,
    hash: Sha256,
    damaged: u64,
}

impl Checker {
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), Damage> {
        self.decoder.push_all(bytes, |piece| match piece {
            Piece::File(_, file) => {
                self.files.end_file();
                self.files.announced_digest = Some(file.digest.clone());
            }
            Piece::Data(_, data) => self.files.hash.update(data),
            _ => {}
        })
    }

    pub fn finish(mut self) -> Result<Contents, Damage> {
        self.files.end_file();
        Ok(Contents { report: self.decoder.report()?, damaged_files: self.files.damaged })
    }

    pub(crate) fn metadata(&self) -> Option<&Metadata> {
        self.decoder.metadata()
    }

    pub(crate) fn package_bytes(&self) -> Option<u64> {
        self.decoder.inventory()?.package_bytes
    }
}

impl Files {
    fn end_file(&mut self) {
        let Some(announced) = self.announced_digest.take() else { return };
        let hash = std::mem::take(&mut self.hash).finalize();
        self.damaged += u64::from(announced != format!("sha256:{}", HEXLOWER.encode(&hash)));
    }
}

impl Contents {
    /// Says what the backup lacks, with a line for each volume. `None` if it is complete.
    pub fn lacking(&self) -> Option<String> {
        let gaps = self.report.volume_gaps.iter().filter(|gap| gap.kind.is_failure());
        let volumes: String = gaps.map(|gap| format!("\n  {gap}")).collect();
        let packages = if volumes.is_empty() { "packages" } else { "packages and snapshots" };
        let kinds = [
            (packages, self.report.missing_packages()),
            ("files with bodies of async invocations", self.report.missing_bodies()),
            ("files, whose digests are wrong", self.damaged_files),
        ];
        let missing = kinds.iter().filter(|(_, count)| *count > 0);
        let missing: Vec<String> = missing.map(|(kind, count)| format!("{count} of the {kind}")).collect();
        (!missing.is_empty()).then(|| format!("it lacks {}{volumes}", missing.join(" and ")))
    }
}
