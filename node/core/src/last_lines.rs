//! The last lines that the instances wrote for each dead letter. Logs are shorter-lived, and do not say whose a line is.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ClusterState;
use crate::calls::{CallId, Phase};
use crate::ids::{FunctionName, InstanceId, NodeId, TenantId};
use crate::maps::Map;
use crate::units::Timestamp;

/// Of one dead letter.
pub const LINES_MAX: usize = 30;
pub const BYTES_MAX: usize = 4096;
/// The newest dead letters have them.
const CALLS_MAX: usize = 1_000;
const CALLS_PER_FUNCTION_MAX: usize = 100;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    Keep {
        call: CallId,
        kept: Kept,
    },
    /// Drops those that are [outdated](ClusterState::outdated_last_lines).
    Sweep,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    pub function: FunctionName,
    /// When the function was created.
    pub born: Timestamp,
    pub tenant: Option<TenantId>,
    pub lines: Vec<Line>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    pub node: NodeId,
    pub instance: InstanceId,
    pub at_ns: u64,
    pub stream: Stream,
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stream {
    Stdout,
    Stderr,
    Muster,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastLines(Map<CallId, Arc<Kept>>);

impl ClusterState {
    pub fn last_lines_of(&self, function: &FunctionName) -> impl Iterator<Item = (CallId, &Kept)> {
        let all = self.last_lines.0.iter().map(|(id, kept)| (*id, &**kept));
        all.filter(move |(id, kept)| kept.function == *function && self.still_has(*id, kept))
    }

    /// The calls that are no dead letters any more, or whose function or tenant was deleted.
    pub fn outdated_last_lines(&self) -> impl Iterator<Item = CallId> {
        self.last_lines.0.iter().filter(|(id, kept)| !self.still_has(**id, kept)).map(|(id, _)| *id)
    }

    fn still_has(&self, id: CallId, kept: &Kept) -> bool {
        self.functions.get(kept.function.as_str()).is_some_and(|function| function.created_at == kept.born)
            && self
                .calls
                .get(id)
                .is_some_and(|call| call.phase == Phase::Dead && !self.is_of_deleted_tenant(&call))
    }

    pub(crate) fn last_lines_command(&mut self, command: &Command) {
        match command {
            Command::Keep { call, kept } => {
                let all = &mut self.last_lines.0;
                all.insert(*call, Arc::new(kept.clone()));
                let of_function = all.iter().rev().filter(|(_, other)| other.function == kept.function);
                let surplus = of_function.map(|(id, _)| id).nth(CALLS_PER_FUNCTION_MAX);
                if let Some(oldest) = surplus.or_else(|| all.keys().rev().nth(CALLS_MAX)).copied() {
                    all.remove(&oldest);
                }
            }
            Command::Sweep => {
                for call in self.outdated_last_lines().collect::<Vec<_>>() {
                    self.last_lines.0.remove(&call);
                }
            }
        }
    }
}
