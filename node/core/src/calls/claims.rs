//! Jobs that a host takes for itself, and those that it gives back without having started them (ADR 141).
//!
//! A host with quick jobs holds more of them than it has slots, so that no slot waits for a commit.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::blocks::NEXT_LENGTH;
use super::{Call, CallId, CallKind, Calls, LaneKey, Phase, Worker};
use crate::ids::NodeId;
use crate::units::Timestamp;
use crate::version::Version;

/// The cluster version that allows [`Claim`](super::Command::Claim) and [`Release`](super::Command::Release).
pub const CLAIMS_SINCE: Version = Version(10);
/// The most jobs of one function that a host may ask to hold.
pub const AHEAD_MAX: u32 = 128;
/// A larger request is not assigned ahead, because it would wait in its host's memory.
const AHEAD_MAX_BYTES: u64 = 16 << 10;

/// How a node has got the present attempt of a call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Assignment {
    /// Nothing tells when the job starts, so the attempt counts from its assignment.
    #[default]
    Untracked,
    /// Within the slots of its function.
    Slot,
    /// It waits on its host for a slot that nothing else needs.
    Ahead,
    /// Like `Slot`, for all attempts after a node went down with the job unstarted. The job may have been the cause.
    AfterLoss,
}

/// How many more jobs of a lane a host may get.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    pub(crate) in_slots: u32,
    pub(crate) ahead: u32,
}

impl Call {
    /// Whether a node holds this job and has not recorded its start.
    pub fn is_unstarted(&self) -> bool {
        matches!(self.phase, Phase::Running { .. })
            && self.assignment != Assignment::Untracked
            && !self.is_sent
    }

    /// Whether it is assigned, but still queued as far as users are concerned.
    pub fn is_ahead(&self) -> bool {
        self.is_unstarted() && self.assignment == Assignment::Ahead
    }

    pub(crate) fn was_lost(&self) -> bool {
        self.assignment == Assignment::AfterLoss
    }

    /// A job that was given back or refused next waits for a slot on any host. Pausing a schedule cancels only the runs that
    /// no node holds.
    pub(crate) fn may_go_ahead(&self) -> bool {
        self.refused == 0
            && !self.runs_alone
            && self.request.bytes() <= AHEAD_MAX_BYTES
            && !matches!(self.kind, CallKind::Schedule { .. })
    }
}

impl Calls {
    pub(crate) fn track_starts(&mut self) {
        self.assignment = Assignment::Slot;
    }

    /// The calls of a lane that nodes hold.
    pub(crate) fn held(&self, lane: &LaneKey) -> u32 {
        self.lanes.get(lane).map_or(0, |lane| lane.running)
    }

    /// The part of [`Calls::held`] that is assigned ahead.
    pub(crate) fn held_ahead(&self, lane: &LaneKey) -> u32 {
        self.lanes.get(lane).map_or(0, |lane| lane.ahead)
    }

    /// The jobs of a lane that one node holds.
    pub(crate) fn held_by(&self, lane: &LaneKey, node: NodeId) -> u32 {
        self.lanes.get(lane).and_then(|lane| lane.workers.counts.get(&node)).copied().unwrap_or_default()
    }

    /// The calls of all lanes that one node holds.
    pub(crate) fn count_on(&self, node: NodeId) -> usize {
        self.running.range((node, CallId(0))..=(node, CallId(u128::MAX))).count()
    }

    /// The lanes with jobs that are assigned ahead, and with others that wait.
    pub(crate) fn lanes_ahead(&self) -> impl Iterator<Item = &LaneKey> {
        self.lanes.iter().filter(|(_, lane)| lane.ahead > 0 && lane.open > lane.running).map(|(key, _)| key)
    }

    /// The next jobs of a lane. They end before the first that the allowance does not cover, so that none is overtaken.
    pub(crate) fn claimable(
        &self,
        lane: &LaneKey,
        allowance: Allowance,
        now: Timestamp,
    ) -> Vec<(CallId, Assignment)> {
        let Some(lane) = self.lanes.get(lane) else { return Vec::new() };
        let assignment = |(id, taken)| {
            if taken < allowance.ahead && self.all.plain(id)?.may_go_ahead() {
                return Some((id, Assignment::Ahead));
            }
            (taken < allowance.in_slots).then_some((id, Assignment::Slot))
        };
        lane.startable(now, u32::MAX).take(NEXT_LENGTH).zip(0_u32..).map_while(assignment).collect()
    }

    /// Assigns what [`Calls::claimable`] has returned.
    pub(crate) fn claim(&mut self, to: Worker, jobs: Vec<(CallId, Assignment)>, now: Timestamp) {
        for (id, assignment) in jobs {
            let Some(mut call) = self.get(id).map(Arc::unwrap_or_clone) else { continue };
            call.begin(to, assignment, now);
            self.replace(id, Some(call));
        }
    }

    /// Returns an unstarted job to the front of its queue.
    pub(crate) fn release(&mut self, id: CallId, mut call: Call, is_lost: bool) {
        call.refund_attempt();
        if is_lost {
            call.assignment = Assignment::AfterLoss;
        }
        call.phase = Phase::Waiting { due: call.accepted_at.max(call.not_before) };
        self.hold_back(id, &mut call);
        self.replace(id, Some(call));
    }
}
