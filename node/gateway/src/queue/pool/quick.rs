//! Chooses between two instances on this node without the pool's lock, while requests are short and none is queued.
//!
//! Every so often a worker takes the lock and compares all targets, as for any other request. That finds those that are due for a
//! trial or a wake, measures [crowding](Crowding), and renews the worker's [`View`].

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use muster_core::ids::Generation;
use muster_core::load::balance::{self, Crowding, Policy, Tier};
use muster_net::shards::{Local, PerWorker};
use tokio::time::Instant;

use super::choice::{Clock, Recipient};
use super::flight::Flight;
use super::member::Member;
use super::state::State;
use super::{Pool, SlotGuard};
use crate::instance::Instance;

/// A view lasts for this many requests, or for this long.
const USES_MAX: u64 = 63;
const AGE_MAX: Duration = Duration::from_millis(250);

/// What a worker knows of a pool.
pub(super) struct View {
    instances: Arc<[Arc<Instance>]>,
    policy: Policy,
    /// That of all its instances, so that the first among equals wins, as in a full comparison.
    order: Option<Generation>,
    crowding: Crowding,
    clock: Clock,
    until: Instant,
    uses: u64,
    /// The index of the instance that was chosen last.
    favorite: usize,
}

impl Pool {
    /// `None` if all targets must be compared.
    pub(super) fn choose_quickly(pool: &Local<Pool>) -> Option<(SlotGuard, Flight<'_>)> {
        if pool.has_waiters.load(Relaxed) {
            return None;
        }
        let mut view = pool.views.get()?.local();
        let now = Instant::now();
        let view = view.as_mut().filter(|view| view.uses < USES_MAX && now < view.until)?;
        let View { instances, policy, crowding, .. } = &*view;
        let moment = view.clock.moment(now);
        let is_harmless = |member: Member<'_>| {
            member.tier(moment.us) == Tier::Awake
                && member.has_free_slot(now)
                && crowding.is_harmless(member.gauge.pending())
        };
        let packs = *policy == Policy::Pack && instances.len() > 1;
        let oldest = packs.then(|| instances.iter().map(Member::lock).position(is_harmless)).flatten();
        let mut index = oldest.unwrap_or(view.favorite);
        if let Some(step) = moment.requests.checked_rem(instances.len() as u64 - 1) {
            let other = (index + 1 + usize::try_from(step).ok()?) % instances.len();
            let pair = [index.min(other), index.max(other)].map(|index| {
                let member = Member::lock(&instances[index]);
                member.candidate(index, view.order, member.gauge.pending(), moment, now)
            });
            let Recipient::Member(better) =
                balance::choose(pair.iter().flatten().copied(), *policy, crowding)?.target
            else {
                return None;
            };
            index = better;
        }
        let mut member = Member::lock(&instances[index]);
        if member.tier(moment.us) != Tier::Awake || !member.gauge.is_unrivaled(moment.us) {
            return None;
        }
        let taken = member.take(now)?;
        let flight = Flight::quick(pool, &mut member, view.clock, now);
        drop(member);
        view.favorite = index;
        view.uses += 1;
        view.clock.requests += 1;
        Some((SlotGuard::new(pool.clone(), taken), flight))
    }

    /// After all targets were compared. `chosen` is set if an instance here has won, and is quick.
    pub(super) fn renew_view(&self, state: &mut State, chosen: Option<usize>, now: Instant) {
        if chosen.is_none() && self.views.get().is_none() {
            return;
        }
        let mut view = self.views.get_or_init(PerWorker::default).local();
        state.balance.clock.requests += view.as_ref().map_or(0, |view| view.uses);
        *view = chosen.map(|favorite| View {
            instances: Arc::clone(&state.instances),
            policy: state.balance.policy(),
            order: state.balance.hosts.own_order,
            crowding: state.balance.crowding.clone(),
            clock: state.balance.clock,
            until: now + AGE_MAX,
            uses: 0,
            favorite,
        });
    }

    pub(super) fn set_instances(&self, state: &mut State, instances: Arc<[Arc<Instance>]>) {
        state.instances = instances;
        self.views.get().into_iter().flat_map(PerWorker::all).for_each(|mut view| *view = None);
    }
}
