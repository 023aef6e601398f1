//! The audit log: who changed functions, permissions, money and the members of the cluster, or read data or secrets, when, and
//! from where.
//!
//! The records form two chains, in which each record contains the hash of the one before. So a record that was changed or
//! removed later is found. Each chain keeps its newest records. Changes by accounts without an administrative role have
//! their own chain, so that they cannot evict the records about permissions.

mod disclosure;

use std::fmt::{self, Write};
use std::net::IpAddr;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

pub use self::disclosure::Disclosure;
use crate::accounts::Caller;
use crate::ids::FunctionName;
use crate::layout::Since;
use crate::references::Owner;
use crate::units::Timestamp;
use crate::version::Version;

/// From this cluster version on, the log has reads, records say whom they concern, and versions name the person who made them.
pub const CONCERNS_SINCE: Version = Version(19);
/// Records that each chain keeps. Every node has them in memory: about 400 bytes each, 40 MB for two full chains.
pub const RECORDS_MAX: usize = 50_000;
/// Records that are searched for an equal one. A request does that, so it must be quick.
const SEARCHED_MAX: usize = 1_000;
/// Bytes of a record's detail. A longer detail is truncated.
const DETAIL_MAX: usize = 500;
/// The hashed text of most records fits into this many bytes.
const TEXT_BYTES: usize = 256;

/// What was changed. It never contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The kind of object and what was done to it, such as `function.put`.
    pub action: Box<str>,
    /// The name of the object that was changed.
    pub object: Box<str>,
    /// More information about the change. May be empty.
    pub detail: Box<str>,
}

impl Change {
    pub(crate) fn new(action: &str, object: impl fmt::Display, detail: impl fmt::Display) -> Change {
        // One line, because the hash is that of a text with one field per line.
        let line = |text: String| {
            if text.contains(char::is_control) { text.replace(char::is_control, " ") } else { text }
        };
        let object = line(object.to_string());
        let mut detail = line(detail.to_string());
        detail.truncate(detail.floor_char_boundary(DETAIL_MAX));
        Change { action: action.into(), object: object.into(), detail: detail.into() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub at: Timestamp,
    /// The account and key that requested the change. `None`: a node did, or an operator on its host.
    pub by: Option<Caller>,
    /// The address of the client, if a client requested the change.
    pub from: Option<IpAddr>,
    pub change: Change,
    /// See [`hash`].
    pub hash: Hash,
    /// Who owned its object before and after the change. It is not hashed, because the hashed text is released.
    #[serde(with = "Since::<19>")]
    pub concerns: Vec<Concern>,
}

/// An account that may read a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Concern {
    pub owner: Owner,
    /// The function of that account which the record is about.
    pub function: Option<FunctionName>,
}

impl Record {
    /// Whether it concerns the account and the function. `None` stands for any.
    pub fn is_about(&self, owner: Option<&Owner>, function: Option<&FunctionName>) -> bool {
        if owner.is_none() && self.concerns.is_empty() {
            return function.is_none_or(|function| self.names_function(function));
        }
        self.concerns.iter().any(|concern| {
            owner.is_none_or(|owner| concern.owner == *owner)
                && (function.is_none() || concern.function.as_ref() == function)
        })
    }

    /// For the records from before [`CONCERNS_SINCE`].
    fn names_function(&self, function: &FunctionName) -> bool {
        let kinds = ["function.", "alias.", "version.", "schedule."];
        kinds.iter().any(|kind| self.change.action.starts_with(*kind))
            && self.change.object.split(':').next() == Some(function.as_str())
    }
}

/// A SHA-256 hash.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hash([u8; 32]);

impl fmt::Display for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // In one piece, because each change formats a hash on each node.
        f.write_str(HEXLOWER.encode_mut_str(&self.0, &mut [0; 64]))
    }
}

impl fmt::Debug for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The chain that a record belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChainName {
    /// Changes by accounts with a role in the administration, and by the cluster itself.
    #[default]
    Administration,
    /// Changes by all other accounts.
    Users,
}

impl ChainName {
    pub fn as_str(self) -> &'static str {
        match self {
            ChainName::Administration => "administration",
            ChainName::Users => "users",
        }
    }
}

/// The hash of a record: that of a text with ten fields, one per line, so that it can be checked with any tool. The
/// fields are the hash of the previous record, the chain, the record's number, the time in milliseconds since 1970, the
/// account, the key, the address, the action, the object and the detail. Fields without a value are empty lines.
fn hash(previous: Hash, chain: ChainName, number: u64, record: &Record) -> Hash {
    let Record { at, by, from, change: Change { action, object, detail }, hash: _, concerns: _ } = record;
    let mut text = String::with_capacity(TEXT_BYTES);
    write!(text, "{previous}\n{}\n{number}\n{}\n", chain.as_str(), at.0)
        .expect("writing to a String cannot fail");
    let written = match by {
        Some(Caller { account, key }) => write!(text, "{account}\n{key}\n"),
        None => write!(text, "\n\n"),
    };
    written.expect("writing to a String cannot fail");
    let from = from.map(|address| address.to_string()).unwrap_or_default();
    write!(text, "{from}\n{action}\n{object}\n{detail}").expect("writing to a String cannot fail");
    Hash(Sha256::digest(text.as_bytes()).into())
}

/// The newest records of one chain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Chain {
    /// The number of records so far. They are numbered from 1.
    count: u64,
    /// The hash of the last record that is not kept any more.
    dropped: Hash,
    #[serde(deserialize_with = "crate::maps::map")]
    records: OrdMap<u64, Arc<Record>>,
}

impl Chain {
    fn newest(&self) -> Option<&Record> {
        self.records.get_max().map(|(_, record)| &**record)
    }

    fn push(&mut self, name: ChainName, record: Record, max: usize) {
        let previous = self.newest().map_or(self.dropped, |last| last.hash);
        self.count += 1;
        let hash = hash(previous, name, self.count, &record);
        self.records.insert(self.count, Arc::new(Record { hash, ..record }));
        while self.records.len() > max {
            let oldest = self.records.get_min().map(|(number, record)| (*number, record.hash));
            let Some((number, hash)) = oldest else { return };
            self.records.remove(&number);
            self.dropped = hash;
        }
    }
}

/// A record with its position in its chain.
#[derive(Clone, Debug)]
pub struct AuditEntry {
    pub chain: ChainName,
    /// The place in the chain, from 1.
    pub number: u64,
    /// The hash of the previous record in the chain. That of the first one is all zeros.
    pub previous: Hash,
    pub record: Arc<Record>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Audit {
    administration: Chain,
    users: Chain,
    /// The chain with the last record.
    last: ChainName,
}

impl Audit {
    /// Appends a record, and sets its hash.
    pub(crate) fn append(&mut self, chain: ChainName, record: Record) {
        let of = match chain {
            ChainName::Administration => &mut self.administration,
            ChainName::Users => &mut self.users,
        };
        self.last = chain;
        of.push(chain, record, RECORDS_MAX);
    }

    /// Like [`append`](Self::append), unless the last record is of the same change. That has no effect then, and may be the retry of
    /// a client that missed the answer. Returns whether it was appended.
    pub(crate) fn append_once(&mut self, chain: ChainName, record: Record) -> bool {
        let repeats = |last: &Record| (&last.by, &last.change) == (&record.by, &record.change);
        let is_new = self.last != chain || !self.chain(chain).newest().is_some_and(repeats);
        if is_new {
            self.append(chain, record);
        }
        is_new
    }

    /// The last records of a chain, the newest first.
    pub(crate) fn latest(&self, chain: ChainName) -> impl Iterator<Item = &Arc<Record>> {
        self.all(chain).rev().take(SEARCHED_MAX)
    }

    /// Oldest first.
    pub(crate) fn all(&self, chain: ChainName) -> impl DoubleEndedIterator<Item = &Arc<Record>> {
        self.chain(chain).records.values()
    }

    fn chain(&self, name: ChainName) -> &Chain {
        match name {
            ChainName::Administration => &self.administration,
            ChainName::Users => &self.users,
        }
    }

    /// The records from `from` on and before `to`, by time.
    pub fn list(&self, from: Timestamp, to: Timestamp) -> Vec<AuditEntry> {
        let mut listed = Vec::new();
        for (chain, of) in
            [(ChainName::Administration, &self.administration), (ChainName::Users, &self.users)]
        {
            let mut previous = of.dropped;
            for (number, record) in &of.records {
                if (from..to).contains(&record.at) {
                    listed.push(AuditEntry { chain, number: *number, previous, record: Arc::clone(record) });
                }
                previous = record.hash;
            }
        }
        // Stable, so that the records of a chain stay in their order.
        listed.sort_by_key(|listed| listed.record.at);
        listed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(object: u64) -> Record {
        let change = Change::new("function.put", object, "version 1");
        Record {
            at: Timestamp(object),
            by: None,
            from: None,
            change,
            hash: Hash::default(),
            concerns: Vec::new(),
        }
    }

    #[test]
    fn a_chain_keeps_its_newest_records_and_the_hash_before_them() {
        let mut chain = Chain::default();
        let mut hashes = vec![Hash::default()];
        for object in 1..=5 {
            chain.push(ChainName::Users, record(object), 3);
            hashes.push(chain.records.get_max().unwrap().1.hash);
        }
        assert_eq!(chain.records.keys().copied().collect::<Vec<_>>(), [3, 4, 5]);
        assert_eq!((chain.count, chain.dropped), (5, hashes[2]));
        let audit = Audit { users: chain, ..Audit::default() };
        let listed = audit.list(Timestamp(4), Timestamp(5));
        assert_eq!(listed.len(), 1);
        assert_eq!((listed[0].number, listed[0].previous, listed[0].record.hash), (4, hashes[3], hashes[4]));
    }

    #[test]
    fn a_change_that_is_repeated_at_once_is_recorded_once() {
        let mut audit = Audit::default();
        for (chain, object, count) in [
            (ChainName::Users, 1, 1),
            (ChainName::Users, 1, 1),
            (ChainName::Users, 2, 2),
            (ChainName::Users, 1, 3),
            // Another account may have undone it.
            (ChainName::Administration, 1, 4),
            (ChainName::Users, 1, 5),
        ] {
            audit.append_once(chain, Record { at: Timestamp(1), ..record(object) });
            assert_eq!(audit.list(Timestamp(0), Timestamp(2)).len(), count);
        }
    }

    #[test]
    fn the_hash_is_that_of_a_text_with_one_field_per_line() {
        let mut chain = Chain::default();
        chain.push(ChainName::Users, record(7), 3);
        // printf '%064d\nusers\n1\n7\n\n\n\nfunction.put\n7\nversion 1' 0 | sha256sum
        let hash = chain.records.get_min().unwrap().1.hash;
        assert_eq!(hash.to_string(), "5f0bda216ae9b0d08f6947ba832df72cc660c690f78d393667d4342a35dd2701");
    }

    #[test]
    fn a_record_of_an_earlier_release_is_found_by_its_function_but_by_no_account() {
        let owner = Owner { account: "shop".parse().unwrap(), created_at: Timestamp(0) };
        let name: FunctionName = "7".parse().unwrap();
        assert!(record(7).is_about(None, None) && record(7).is_about(None, Some(&name)));
        assert!(!record(8).is_about(None, Some(&name)) && !record(7).is_about(Some(&owner), None));
    }

    #[test]
    fn a_detail_is_one_line_of_limited_length() {
        let change = Change::new("a", "b", format!("x\ny{}", "é".repeat(DETAIL_MAX)));
        assert!(change.detail.starts_with("x yé") && change.detail.len() <= DETAIL_MAX, "{}", change.detail);
    }
}
