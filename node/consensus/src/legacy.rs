//! Reads the backups of release 36a0362.
//!
//! The state is converted to the layout of release d51ae4f, which is format 1 and stays readable. So later changes to the
//! state need no change here. One type describes both layouts: `skip_deserializing` marks a field that only d51ae4f has, and
//! `skip_serializing` one that it has elsewhere. Types that are the same in both releases come from `muster_core`, whose
//! enums have only gained variants at their ends.
//!
//! | cluster version of 36a0362 | snapshot format | content |
//! |---|---|---|
//! | 3 | 5 | format 4 in a Zstandard frame |
//! | 2 | 4 | the digest and the state |
//! | 1 | 3 | the same without the last two fields |

mod accounts;
mod functions;
mod instances;
mod ledger;
mod nodes;
mod packages;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read};

use muster_core::audit::Audit;
use muster_core::authority::AuthoritySeed;
use muster_core::calls::Calls;
use muster_core::certificates::Certificates;
use muster_core::idle_histogram::IdleHistories;
use muster_core::ids::{AccountName, ClusterId, Incarnation, NodeId, StoreId};
use muster_core::plans::Plans;
use muster_core::secrets::Secrets;
use muster_core::units::Timestamp;
use muster_core::version::Version;
use muster_storage::codec::{self, CodecError};
use serde::{Deserialize, Serialize};

use crate::clock;
use crate::digest::Digest;
use crate::snapshot::codec::Contents;

const WITHOUT_VERSION: u8 = 3;
const UNCOMPRESSED: u8 = 4;
const COMPRESSED: u8 = 5;
const FORMATS: [u8; 3] = [WITHOUT_VERSION, UNCOMPRESSED, COMPRESSED];
/// The format and layout of release d51ae4f.
const CONVERTED: u8 = 1;
const LAYOUT: Version = Version(1);

/// The largest window of 36a0362's Zstandard frames, as a power of two.
const WINDOW_LOG_MAX: u32 = 23;

/// Whether release 36a0362 wrote the snapshot data that begins with these bytes.
pub(crate) fn is_legacy(data: &[u8]) -> bool {
    data.first().is_some_and(|format| FORMATS.contains(format))
}

/// Decodes snapshot data of release 36a0362. The result has cluster version 1.
pub(crate) fn decode(mut data: impl BufRead) -> Result<Contents, CodecError> {
    convert(&mut data)
}

/// Not generic, so that the decoders are compiled once.
fn convert(data: &mut dyn BufRead) -> Result<Contents, CodecError> {
    let (digest, mut state): (Option<Digest>, State) = codec::decode_from(LAYOUT, &mut uncompressed(data)?)?;
    state.fill_new_fields();
    let mut converted = Vec::new();
    codec::encode_to(CONVERTED, LAYOUT, &state, &mut converted)?;
    drop(state);
    Ok(Contents { state: codec::decode_from(LAYOUT, &mut &converted[1..])?, digest })
}

/// The data as it is in format 4, after the format byte.
fn uncompressed<'a>(mut data: &'a mut dyn BufRead) -> Result<Box<dyn BufRead + 'a>, CodecError> {
    match codec::read_format::<State>(&FORMATS, &mut data)? {
        // No version and no packages are a zero each.
        WITHOUT_VERSION => Ok(Box::new(data.chain(&[0_u8, 0][..]))),
        UNCOMPRESSED => Ok(Box::new(data)),
        _ => {
            let mut frame = zstd::Decoder::with_buffer(data).map_err(CodecError::Source)?;
            frame.window_log_max(WINDOW_LOG_MAX).map_err(CodecError::Source)?;
            codec::read_format::<State>(&[UNCOMPRESSED], &mut frame)?;
            Ok(Box::new(BufReader::new(frame)))
        }
    }
}

/// An empty list or map, or `None`: all are encoded as one zero.
type Empty = Option<()>;

#[derive(Serialize, Deserialize)]
struct State {
    clock: Timestamp,
    cluster: Option<ClusterId>,
    proposals: BTreeMap<NodeId, (Incarnation, u64)>,
    functions: functions::Functions,
    accounts: accounts::Accounts,
    nodes: nodes::Nodes,
    instances: instances::Instances,
    ledger: ledger::Ledger,
    #[serde(skip_serializing)]
    stores: BTreeMap<NodeId, StoreId>,
    authority: Option<AuthoritySeed>,
    members: nodes::Members,
    #[serde(skip_serializing)]
    rollups: ledger::Rollups,
    idle_histories: IdleHistories,
    /// Cluster versions were numbered again after 36a0362. Version 1 includes all of its three.
    #[serde(skip_serializing)]
    _old_version: Option<Version>,
    #[serde(skip_deserializing, default = "converted_version")]
    version: Version,
    packages: packages::Packages,
    #[serde(skip_deserializing)]
    new_aggregates: (Secrets, Calls, Plans, Audit, Certificates),
}

impl State {
    /// Computes the indexes and totals that 36a0362 did not keep. `ClusterState::apply` relies on them.
    fn fill_new_fields(&mut self) {
        self.nodes.stores = std::mem::take(&mut self.stores);
        self.ledger.rollups = std::mem::take(&mut self.rollups);
        self.instances.fill_new_fields(&self.functions);
        self.functions.fill_new_fields(self.instances.that_were_ready());
        self.packages.fill_new_fields(&self.functions, self.clock.max(clock::now()));
        self.ledger.fill_new_fields(self.packages.bytes_by_owner(), self.clock);
    }
}

fn converted_version() -> Version {
    LAYOUT
}

/// The owner of what has no other. This account cannot be deleted.
fn root() -> AccountName {
    AccountName::new(muster_core::accounts::ROOT).expect("`root` is a valid name")
}
