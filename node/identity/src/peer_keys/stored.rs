//! The authorities that a node knows, its passes, and the files with them.
//!
//! There are two copies. One is in the data directory, and moves with it. The other is beside the key for secrets, and outlasts
//! a data directory that is wiped or rolled back. `peer.secret_file` belongs to the operator, and is never written.

use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use data_encoding::HEXLOWER;
use muster_core::accounts::{KeyHash, SECRET_BYTES};
use muster_core::authority::AuthoritySeed;
use muster_core::rotation::{SeedId, Trust};
use muster_core::with_causes;
use muster_files::atomic;
use muster_tls::{Authority, Fingerprint};
use muster_util::random;
use serde::{Deserialize, Serialize};

/// The first byte of a file. The BLAKE3 hash of the rest follows, and then a [`Record`] in JSON.
const FORMAT: u8 = 1;
/// Earlier passes are kept, because the cluster may not have learned of the later ones.
pub(super) const PASSES_MAX: usize = 16;

#[derive(Clone)]
pub struct PeerKeys {
    /// The copy in the data directory comes first.
    files: Vec<PathBuf>,
    record: Record,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot write the peer key {}", path.display())]
pub struct NotSaved {
    path: PathBuf,
    source: io::Error,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Record {
    /// What `peer.secret_file` contained when this was written.
    configured: Option<SeedId>,
    /// `None` while a new node has only a certificate.
    trust: Option<Trust>,
    /// The newest first.
    passes: Vec<String>,
}

impl PeerKeys {
    /// Reads the copies in `dir` and beside `key_file`. `configured` is the seed from `peer.secret_file`. It counts if there
    /// is no copy, or if the operator has written a new secret since.
    pub fn load(dir: &Path, key_file: Option<&Path>, configured: Option<AuthoritySeed>) -> Self {
        let outside = key_file.map(|file| file.with_file_name(outside_name(dir)));
        let files: Vec<PathBuf> = [dir.join("peer.key")].into_iter().chain(outside).collect();
        let stored = files.iter().filter_map(|file| read(file)).reduce(Record::merge);
        let mut record = stored
            .filter(|stored| configured.is_none_or(|seed| stored.has_seen(seed)))
            .unwrap_or_else(|| Record { trust: configured.map(Trust::only), ..Record::default() });
        record.configured = configured.map(|seed| seed.id()).or(record.configured);
        PeerKeys { files, record }
    }

    pub fn trust(&self) -> Option<&Trust> {
        self.record.trust.as_ref()
    }

    /// The seed that issues this node's certificate.
    pub fn seed(&self) -> Option<AuthoritySeed> {
        self.trust().map(|trust| trust.own)
    }

    pub fn authority(&self) -> Option<Fingerprint> {
        fingerprint(self.seed()?)
    }

    /// Records that a member has given this node a certificate. It counts more than a seed of another authority, which is
    /// from a replaced secret or from the host's previous cluster.
    pub fn defer_to(mut self, authority: Fingerprint) -> Result<(), NotSaved> {
        if self.authority().is_none_or(|own| own == authority) {
            return Ok(());
        }
        self.record.trust = None;
        self.record.passes = Vec::new();
        self.save()
    }

    /// Takes over what the cluster trusts. A change also replaces the pass, which may have leaked with the old seed.
    pub fn set(&mut self, trust: Trust) {
        if self.trust() != Some(&trust) || self.record.passes.is_empty() {
            self.record.passes.insert(0, HEXLOWER.encode(&random::bytes::<SECRET_BYTES>()));
            self.record.passes.truncate(PASSES_MAX);
            self.record.trust = Some(trust);
        }
    }

    /// Writes both copies. Blocks.
    ///
    /// # Errors
    /// If neither can be written.
    pub fn save(&self) -> Result<(), NotSaved> {
        let json = serde_json::to_vec(&self.record).expect("a record is plain data");
        let bytes = [&[FORMAT][..], blake3::hash(&json).as_bytes(), &json].concat();
        let write = |path: &PathBuf| {
            let source = atomic::write(path, &bytes, atomic::PRIVATE).err()?;
            Some(NotSaved { path: path.clone(), source })
        };
        let mut failures: Vec<NotSaved> = self.files.iter().filter_map(write).collect();
        if failures.len() == self.files.len() {
            return Err(failures.remove(0));
        }
        for failure in failures {
            tracing::warn!("this node keeps only one copy of its peer key: {}", with_causes(&failure));
        }
        Ok(())
    }

    pub(crate) fn pass(&self) -> Option<KeyHash> {
        self.record.passes.first().map(|pass| KeyHash::of(pass))
    }

    pub(super) fn passes(&self) -> &[String] {
        &self.record.passes
    }
}

impl fmt::Debug for PeerKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerKeys").field("files", &self.files).finish_non_exhaustive()
    }
}

impl Record {
    fn has_seen(&self, seed: AuthoritySeed) -> bool {
        self.configured == Some(seed.id()) || self.trust.as_ref().is_some_and(|trust| trust.knows(seed))
    }

    /// The newer of two copies, with the passes of both.
    fn merge(self, other: Record) -> Record {
        let is_older =
            other.trust.as_ref().zip(self.trust.as_ref()).is_some_and(|(other, own)| other.succeeds(own));
        let (mut newer, mut older) = if is_older { (other, self) } else { (self, other) };
        older.passes.retain(|pass| !newer.passes.contains(pass));
        newer.passes.append(&mut older.passes);
        newer
    }
}

pub(super) fn fingerprint(seed: AuthoritySeed) -> Option<Fingerprint> {
    Some(Authority::from_seed(seed.0).ok()?.fingerprint())
}

/// Nodes on one host may share the directory of the key for secrets.
fn outside_name(dir: &Path) -> String {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    format!("peer-{}.key", &blake3::hash(dir.as_os_str().as_encoded_bytes()).to_hex()[..8])
}

fn read(path: &Path) -> Option<Record> {
    let record = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        bytes => bytes.and_then(|bytes| decode(&bytes).ok_or_else(|| io::ErrorKind::InvalidData.into())),
    };
    record
        .inspect_err(|error| tracing::warn!(path = %path.display(), %error, "a peer key cannot be read"))
        .ok()
}

fn decode(bytes: &[u8]) -> Option<Record> {
    let (hash, json) = bytes.strip_prefix(&[FORMAT])?.split_first_chunk::<32>()?;
    if blake3::hash(json) == *hash { serde_json::from_slice(json).ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: AuthoritySeed = AuthoritySeed([1; 32]);
    const NEW: AuthoritySeed = AuthoritySeed([2; 32]);
    const OTHER: AuthoritySeed = AuthoritySeed([3; 32]);

    #[test]
    fn which_seed_a_node_starts_with() {
        let dir = tempfile::tempdir().unwrap();
        let load = |configured| PeerKeys::load(dir.path(), Some(&dir.path().join("secrets.key")), configured);
        let mut keys = load(Some(OLD));
        let [before, after] =
            [Trust::only(OLD), Trust { former: vec![OLD], ..Trust::only(NEW) }].map(|trust| {
                keys.set(trust);
                keys.save().unwrap();
                fs::read(&keys.files[0]).unwrap()
            });
        let mut damaged = after.clone();
        damaged[1] ^= 1;
        for (why, copies, configured, want) in [
            ("unchanged", [&after, &after], Some(OLD), Some(NEW)),
            ("no secret", [&after, &after], None, Some(NEW)),
            ("a new secret", [&after, &after], Some(OTHER), Some(OTHER)),
            ("rolled back", [&before, &after], Some(OLD), Some(NEW)),
            ("written halfway", [&after, &before], Some(OLD), Some(NEW)),
            ("one is damaged", [&damaged, &after], Some(OLD), Some(NEW)),
            ("both are damaged", [&damaged, &damaged], None, None),
        ] {
            keys.files.iter().zip(copies).for_each(|(file, copy)| fs::write(file, copy).unwrap());
            assert_eq!(load(configured).seed(), want, "{why}");
        }
        keys.defer_to(fingerprint(OTHER).unwrap()).unwrap();
        assert_eq!(load(Some(OLD)).seed(), None, "the node has joined another cluster");
    }

    #[test]
    fn the_file_keeps_its_format() {
        let trust = format!(r#"{{"own":{:?},"also":{:?},"former":[{:?}]}}"#, NEW.0, OTHER.0, OLD.0);
        let json = format!(r#"{{"configured":7,"trust":{trust},"passes":["p"]}}"#).into_bytes();
        let record = decode(&[&[1][..], blake3::hash(&json).as_bytes(), &json].concat()).unwrap();
        assert_eq!((record.configured, record.passes), (Some(SeedId(7)), vec!["p".to_owned()]));
        assert_eq!(record.trust, Some(Trust { own: NEW, also: Some(OTHER), former: vec![OLD] }));
    }
}
