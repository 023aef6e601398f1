//! Writes the cluster state to a backup, and reads it. A backup contains the same data as a snapshot, in the archive format
//! of `muster_archive`.

use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};

use muster_archive::{
    Counts, Damage, Decoder, Inventory, Metadata, Package, Piece, Report, VolumeGap, Writer,
};
use muster_core::ClusterState;
use muster_core::ids::PackageDigest;
use muster_core::version::{SUPPORTED, Unsupported};
use muster_storage::codec::CodecError;

use crate::applied_state::AppliedState;
use crate::legacy;
use crate::snapshot::codec::Contents;

/// The contents of a backup.
#[derive(Debug)]
pub struct DecodedBackup {
    pub metadata: Metadata,
    /// The packages whose files the backup contains.
    pub packages: Vec<Package>,
    pub volume_gaps: Vec<VolumeGap>,
    pub(crate) contents: Contents,
}

#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("the backup was made by a release that is not compatible with this one")]
    Version(#[source] Unsupported),
    #[error("the backup is damaged")]
    Damaged(#[source] Damage),
    #[error("this version of muster-node cannot decode the contents of the backup")]
    Contents(#[source] CodecError),
    #[error("the metadata of the backup does not match its contents: {0}")]
    Contradiction(String),
}

impl DecodedBackup {
    pub fn state(&self) -> &ClusterState {
        &self.contents.state
    }

    /// Lets a restore remove the references to files that the backup lacks.
    pub fn state_mut(&mut self) -> &mut ClusterState {
        &mut self.contents.state
    }
}

/// The number of objects of each kind. The backup's metadata contains them, so that it can be checked.
pub(crate) fn counts(state: &ClusterState) -> Counts {
    Counts {
        functions: state.functions.iter().count() as u64,
        accounts: state.accounts.iter().count() as u64,
        nodes: state.nodes.iter().count() as u64,
        instances: state.instances.live().count() as u64,
        ledger_rows: (state.ledger.usage().len() + state.ledger.instance_time().len()) as u64,
        packages: packages_in_use(state).count() as u64,
    }
}

/// The packages that versions of functions or live instances need, with the sizes of their files.
pub fn packages_in_use(state: &ClusterState) -> impl Iterator<Item = (PackageDigest, u64)> {
    let used = state.packages.iter().filter(|(_, package)| package.unused_since().is_none());
    used.map(|(digest, package)| (digest, package.sizes.bytes))
}

/// Begins a backup, as a stream, and writes the state to it. The caller adds the files of the inventory, and finishes it.
///
/// `taken_at` is the time of the state's clock as text. `node` and `version` identify the node and release that write it.
///
/// # Errors
/// If the state belongs to no cluster, or `out` fails.
pub fn begin_archive<W: Write>(
    applied: &AppliedState,
    taken_at: String,
    node: u64,
    version: &str,
    inventory: Inventory,
    out: W,
) -> io::Result<Writer<W>> {
    let state = &applied.state;
    let cluster = state.cluster.ok_or_else(|| io::Error::other("there is no cluster yet"))?;
    let metadata = Metadata {
        cluster: cluster.to_string(),
        index: applied.applied_index(),
        term: applied.applied_term(),
        taken_at,
        node,
        version: version.to_owned(),
        counts: counts(state),
    };
    let mut writer = Writer::with_inventory(out, &metadata, Some(inventory))?;
    // The seed of the certificate authority would allow a reader to impersonate any node. A restored cluster gets a new one.
    let mut state = ClusterState::clone(state);
    state.authority = None;
    state.rotation = state.rotation.for_backup();
    let contents = Contents { state, digest: applied.digest };
    contents.encode(|slice| writer.write_all(&slice)).map_err(io::Error::other)?;
    Ok(writer)
}

/// Reads and checks a backup.
///
/// # Errors
/// If the backup is damaged, inconsistent, or not compatible with this release.
pub fn read_archive(mut from: impl Read + Seek) -> Result<DecodedBackup, ArchiveError> {
    let unreadable = |error| ArchiveError::Damaged(Damage::Read(error));
    // The backup is read twice, first to check and then to decode it, so that it need not be in memory as a whole.
    let start = from.stream_position().map_err(unreadable)?;
    let Report { summary, volume_gaps, .. } =
        muster_archive::read_all(&mut from, |_| ()).map_err(ArchiveError::Damaged)?;
    from.seek(SeekFrom::Start(start)).map_err(unreadable)?;
    let mut data = BufReader::new(ContentReader::new(from));
    let is_legacy = legacy::is_legacy(data.fill_buf().map_err(unreadable)?);
    let contents = if is_legacy { legacy::decode(data) } else { Contents::decode(data) };
    let contents = contents.map_err(ArchiveError::Contents)?;
    SUPPORTED.check(contents.state.version).map_err(ArchiveError::Version)?;
    let metadata = summary.metadata;
    let found = contents.state.cluster.map(|id| id.to_string());
    if found.as_ref() != Some(&metadata.cluster) {
        let found = found.unwrap_or_else(|| "none".to_owned());
        let difference = format!("the metadata names cluster {}, the contents {found}", metadata.cluster);
        return Err(ArchiveError::Contradiction(difference));
    }
    let mut found = counts(&contents.state);
    if is_legacy {
        // The release that wrote the legacy format did not count packages.
        found.packages = 0;
    }
    if found != metadata.counts {
        let difference = format!("the metadata counts {:?}, the contents have {found:?}", metadata.counts);
        return Err(ArchiveError::Contradiction(difference));
    }
    Ok(DecodedBackup { metadata, packages: summary.packages, volume_gaps, contents })
}

/// Reads the state in an archive without its framing.
struct ContentReader<R> {
    from: R,
    decoder: Decoder,
    decoded: Vec<u8>,
    /// How many bytes of `decoded` were read.
    position: usize,
}

impl<R> ContentReader<R> {
    fn new(from: R) -> Self {
        ContentReader { from, decoder: Decoder::default(), decoded: Vec::new(), position: 0 }
    }
}

impl<R: Read> Read for ContentReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.position == self.decoded.len() {
            self.decoded.clear();
            self.position = 0;
            let mut piece = [0; 8 << 10];
            let bytes = self.from.read(&mut piece)?;
            if bytes == 0 {
                return Ok(0);
            }
            let decoded = &mut self.decoded;
            let mut ended = false;
            let pushed = self.decoder.push_all(&piece[..bytes], |piece| match piece {
                Piece::State(content) => decoded.extend_from_slice(content),
                _ => ended = true,
            });
            pushed.map_err(io::Error::other)?;
            if ended && decoded.is_empty() {
                return Ok(0);
            }
        }
        let bytes = buffer.len().min(self.decoded.len() - self.position);
        buffer[..bytes].copy_from_slice(&self.decoded[self.position..self.position + bytes]);
        self.position += bytes;
        Ok(bytes)
    }
}
