//! What a follower does with the records that it receives.

use std::io;

use muster_core::ids::CopyId;
use muster_core::mutant;
use serde::{Deserialize, Serialize};

use super::Epoch;
use crate::Position;
use crate::record::Records;

/// Whole records from the host of an epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Append {
    pub epoch: CopyId,
    /// A committed checkpoint has the records before this position.
    pub checkpoint: Position,
    pub start: Position,
    #[serde(with = "serde_bytes")]
    pub records: Vec<u8>,
}

/// A member's part of one log. After an error, it must be opened anew.
#[expect(clippy::missing_errors_doc, reason = "each error is that of the disk")]
pub trait Storage {
    fn end(&self) -> Position;
    /// Drops all records. The next one has this position.
    fn skip_to(&mut self, position: Position) -> io::Result<()>;
    fn append(&mut self, records: &[u8]) -> io::Result<()>;
    fn sync(&mut self) -> io::Result<()>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The epoch is sealed or has ended, or this node has not heard of it yet.
    NotCurrent,
    Damaged,
}

/// Stores the records, and returns the position up to which all is durable here or in a checkpoint. If that is before their start,
/// the host must send what lies between.
///
/// `known`: the volume's epoch in this node's state. That state must be at least as new as the start of this process, because
/// an earlier process may have responded to a seal. No such response may be given during the call.
///
/// # Errors
/// If the storage fails.
pub fn take(
    known: Option<&Epoch>,
    storage: &mut impl Storage,
    append: &Append,
) -> io::Result<Result<Position, Refusal>> {
    let is_current =
        |known: &Epoch| known.id == append.epoch && (!known.is_sealed || mutant!("log-not-sealed"));
    if !known.is_some_and(is_current) {
        return Ok(Err(Refusal::NotCurrent));
    }
    let end = append.start + append.records.len() as u64;
    if Records::new(append.epoch, append.start, &append.records).end() != end {
        return Ok(Err(Refusal::Damaged));
    }
    let is_covered = append.start <= append.checkpoint || mutant!("log-skips-beyond-checkpoint");
    if storage.end() < append.start && is_covered {
        storage.skip_to(append.start)?;
    }
    if (append.start..end).contains(&storage.end()) {
        let present = usize::try_from(storage.end() - append.start).expect("it is within the records");
        storage.append(&append.records[present..])?;
    }
    if !mutant!("log-acknowledged-before-sync") {
        storage.sync()?;
    }
    Ok(Ok(storage.end()))
}
