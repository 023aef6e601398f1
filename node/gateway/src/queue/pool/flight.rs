//! Measures an attempt for balancing, from the choice of its target until its response head.

use http::Response;
use muster_api::InvocationState;
use muster_core::ids::{InstanceId, NodeId};
use muster_core::load::balance::{Gauge, Tier};
use tokio::time::Instant;

use super::state::{Member, State};
use super::{Pool, Slot};
use crate::error::InvocationError;
use crate::remote::hints::{Hint, Room};

#[derive(Clone, Copy)]
pub(super) enum Target {
    Instance(InstanceId),
    Node(NodeId),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    /// It says nothing about the target's health, as when the client has left.
    Abandoned,
    Served,
    Failed,
    /// The host had no free slot.
    Refused,
    /// The host did not respond before the request was sent.
    Unreachable,
}

/// Counts as pending on its target until it is dropped.
pub(crate) struct Flight<'a> {
    pool: &'a Pool,
    /// `None` if it is gone.
    target: Option<Target>,
    began_us: u64,
    pub(crate) ahead: u32,
    /// The worst tier that another host may use. `None` if there is no choice, so that its load does not matter either.
    pub(crate) accepts: Option<Tier>,
    pub(crate) hint: Option<Hint>,
    pub(crate) room: Option<Room>,
    pub(crate) ending: Ending,
}

impl Pool {
    /// Begins an attempt on a slot that was granted, not chosen.
    pub(crate) fn track(&self, slot: &Slot) -> Flight<'_> {
        let target = match slot {
            Slot::Local(slot) => Target::Instance(slot.instance.id),
            Slot::Remote(slot) => Target::Node(slot.node),
            Slot::AtHost(node) => Target::Node(*node),
        };
        Flight::begin(self, &mut self.state.lock(), target, Tier::Ejected, Instant::now())
    }

    /// Begins an attempt of another node on a slot that was promised to it.
    pub(crate) fn track_promised(&self, instance: InstanceId) -> Flight<'_> {
        Flight::begin(self, &mut self.state.lock(), Target::Instance(instance), Tier::Ejected, Instant::now())
    }
}

impl<'a> Flight<'a> {
    /// The result must not be dropped while `state` is locked.
    pub(super) fn begin(pool: &'a Pool, state: &mut State, target: Target, tier: Tier, now: Instant) -> Self {
        state.balance.requests += 1;
        let now = state.balance.moment(now);
        let has_choice = state.has_choice();
        let ahead = match target {
            Target::Node(node) => state.balance.hosts.others.get_mut(&node).map(|host| host.begin(now)),
            Target::Instance(id) => state.member_by_id(id).map(|member| {
                member.failures.begin(now.us);
                member.gauge.begin(now);
                member.gauge.pending() - 1
            }),
        };
        Flight {
            pool,
            target: ahead.map(|_| target),
            began_us: now.us,
            ahead: ahead.unwrap_or(0),
            accepts: has_choice.then_some(tier.max(Tier::Awake)),
            hint: None,
            room: None,
            ending: Ending::Abandoned,
        }
    }

    pub(crate) fn end<B>(mut self, result: &Result<Response<B>, InvocationError>) {
        self.ending = match result {
            _ if self.ending == Ending::Refused => Ending::Refused,
            Ok(response) if !response.status().is_server_error() => Ending::Served,
            Err(error) if error.kind.status().is_client_error() => Ending::Abandoned,
            // The instance was busy, or has been [avoided](super::SlotGuard::avoid_instance) already.
            Err(error)
                if error.state == InvocationState::NotStarted
                    && matches!(self.target, Some(Target::Instance(_))) =>
            {
                Ending::Abandoned
            }
            _ => Ending::Failed,
        };
    }
}

impl Drop for Flight<'_> {
    fn drop(&mut self) {
        let Some(target) = self.target else { return };
        let mut state = self.pool.state.lock();
        let now = state.balance.moment(Instant::now());
        let waited_us = self.room.map_or(0, |room| u64::from(room.waited_us));
        let took_us = now.us.saturating_sub(self.began_us + waited_us);
        let Some(gauge) = state.gauge(target) else { return };
        if self.ending == Ending::Served {
            let ahead = self.hint.map_or(self.ahead, |hint| hint.ahead);
            gauge.succeed(now, took_us, ahead);
            state.balance.crowding.record(took_us, ahead);
        } else {
            gauge.fail(now);
        }
        if let Target::Instance(id) = target
            && let Some(member) = state.member_by_id(id)
        {
            match self.ending {
                Ending::Served => member.failures.succeed(),
                Ending::Failed => member.failures.fail(now.us),
                Ending::Abandoned | Ending::Refused | Ending::Unreachable => {}
            }
        } else if let Target::Node(node) = target
            && let Some(host) = state.balance.hosts.others.get_mut(&node)
        {
            let places = self.room.map(|room| room.places);
            let is_full = self.ending == Ending::Refused || places == Some(0);
            match (self.ending, self.hint) {
                (Ending::Abandoned, None) => {}
                (Ending::Unreachable, _) => host.mark_unreachable(now.us),
                (Ending::Failed, None) => host.suspect(now.us),
                (_, hint) if is_full => host.hear(now.us, hint, self.accepts.or(Some(Tier::Ejected))),
                (_, hint) => host.hear(now.us, hint, None),
            }
            if let Some(places) = places
                && host.health(now.us) == Tier::Awake
            {
                self.pool.grant_places(state, node, places);
            }
        }
    }
}

impl State {
    fn member_by_id(&mut self, id: InstanceId) -> Option<&mut Member> {
        self.members.iter_mut().find(|member| member.instance.id == id)
    }

    fn gauge(&mut self, target: Target) -> Option<&mut Gauge> {
        Some(match target {
            Target::Instance(id) => &mut self.member_by_id(id)?.gauge,
            Target::Node(node) => &mut self.balance.hosts.others.get_mut(&node)?.gauge,
        })
    }
}
