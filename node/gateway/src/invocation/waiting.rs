//! Admits an invocation to the queue, and waits there for a slot.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt;
use muster_core::instance_key::named_instance;
use muster_core::instances::Phase;
use muster_core::load::admission::{Departure, Refusal, Situation};
use muster_core::load::chains;
use muster_core::units::Millis;
use tokio::time::{Instant, timeout_at};

use super::background_request::WaitGuard;
use super::{Invocation, Origin};
use crate::error::{ErrorKind, InvocationError, SOON_S};
use crate::instance::sessions::Session;
use crate::queue::pool::admission::{Awaited, Waiting};
use crate::queue::pool::{Grant, whole_ms};
use crate::queue::unserved::queue_timeout;
use crate::remote::polling::start_polling;

/// How often a waiting request is judged again.
const REVIEW_EVERY: Duration = Duration::from_secs(1);
/// A launch that takes longer may never end, so the queue no longer grows for it.
const LAUNCH_AWAITED_FOR: Millis = Millis::from_secs(20);

impl Invocation<'_> {
    /// Waits for a slot of any instance. A request that is queued again after a failed attempt keeps its age.
    pub(super) async fn wait_for_slot(&self, queued_at: &mut Option<Instant>) -> Grant {
        // Invocations in the background have a bounded queue of their own.
        let max = (queued_at.is_none() && !self.caller.is_background()).then_some(self.spec.max_waiting);
        let _waiting = self.caller.is_background().then(|| WaitGuard::new(&self.pool.background_waiting));
        let _needs_slot = self.wait_key().is_none().then(|| WaitGuard::new(&self.pool.needing_slots));
        let (began, earlier, mut was_queued) = (Instant::now(), *queued_at, false);
        let since = *queued_at.get_or_insert(began);
        let grant =
            self.if_admitted(Awaited::AnySlot, earlier, self.queue(since, max, &mut was_queued)).await;
        if was_queued {
            self.pool.count_wait(began.elapsed());
            // Otherwise the leader would launch for a queue that is gone.
            if self.pool.queued() == 0 {
                self.gateway.queue_grew.notify_one();
            }
        }
        grant
    }

    /// Waits for a slot of the session's instance.
    pub(super) async fn wait_for_session(&self, session: Session, queued_at: &mut Option<Instant>) -> Grant {
        let earlier = *queued_at;
        let mut slot = pin!(self.session_slot(session, queued_at));
        // A free slot needs no admission. Another node is not asked yet, because it would promise one.
        if self.pool.instance_of(session).is_some()
            && let Some(grant) = slot.as_mut().now_or_never()
        {
            return grant;
        }
        let awaited = Awaited::Session(self.pool.sessions.get(session));
        self.if_admitted(awaited, earlier, slot).await
    }

    /// Awaits `slot` for as long as the rules allow. `queued_at` is set if the request was admitted before.
    async fn if_admitted(
        &self,
        awaited: Awaited,
        queued_at: Option<Instant>,
        slot: impl Future<Output = Grant>,
    ) -> Grant {
        let slot = pin!(slot);
        // The time limit of an async invocation begins when it starts.
        if self.job().is_some() {
            return slot.await;
        }
        let since = queued_at.unwrap_or_else(Instant::now);
        let (mut waiting, verdict) =
            self.pool.enter_backlog(&self.caller.account, awaited, self.situation(since));
        let grant = match verdict {
            Err(refusal) if queued_at.is_none() => Err(self.refused(refusal)),
            _ => self.unless_too_late(&waiting, since, slot).await,
        };
        waiting.departure = Some(if grant.is_ok() { Departure::Started } else { Departure::Refused });
        grant
    }

    /// `slot` must end at the deadline by itself.
    async fn unless_too_late(
        &self,
        waiting: &Waiting<'_>,
        since: Instant,
        mut slot: impl Future<Output = Grant> + Unpin,
    ) -> Grant {
        let caller = match &self.caller.origin {
            Origin::Client { key, .. } => key.as_deref().and_then(named_instance),
            Origin::Background { .. } => None,
        };
        let self_call = caller.and_then(|caller| self.pool.self_call(caller, self.pool.clock(since)));
        let mut granted = None;
        loop {
            let (situation, now) = (self.situation(since), Instant::now());
            let mut review_at = now + REVIEW_EVERY;
            let wait_max = waiting.wait_max(&situation);
            if wait_max < situation.budget {
                review_at = review_at.min(since + wait_max.to_duration());
                if review_at <= now {
                    return Err(
                        self.refused(Refusal::WaitedTooLong { waited: Millis(whole_ms(now - since)) })
                    );
                }
            }
            if let Some(slot) = granted {
                return Ok(slot);
            }
            if let Some(call) = &self_call
                && chains::is_deadlocked(
                    &self.gateway.control.state(),
                    &self.callee,
                    call.blocked(situation.now),
                )
            {
                return Err(self.refused(Refusal::Deadlocked));
            }
            granted = timeout_at(review_at, &mut slot).await.ok().transpose()?;
        }
    }

    async fn queue(&self, since: Instant, max: Option<u32>, was_queued: &mut bool) -> Grant {
        let Some(mut ticket) = self.pool.queue(&self.caller.account, since, max) else {
            let detail =
                format!("{} requests wait for `{}` on this node already", self.spec.max_waiting, self.callee);
            return Err(InvocationError::not_started(ErrorKind::QueueFull, detail).retry_after(SOON_S));
        };
        *was_queued = true;
        if let Some(recording) = &self.recording {
            recording.queued();
        }
        self.gateway.queue_grew.notify_one();
        start_polling(self.gateway, &self.pool, &self.gateway.control.state());
        match timeout_at(self.deadline, ticket.granted()).await {
            Ok(Some(grant)) => grant,
            Ok(None) => {
                let detail = "the node is shutting down";
                Err(InvocationError::not_started(ErrorKind::NoCapacity, detail).retry_after(SOON_S))
            }
            Err(_elapsed) => {
                let control = &self.gateway.control;
                Err(queue_timeout(&control.state(), control.now(), &self.callee, self.caller.reader()))
            }
        }
    }

    fn situation(&self, since: Instant) -> Situation {
        let (state, now) = (self.gateway.control.state(), self.pool.clock(Instant::now()));
        let mut situation = Situation {
            now,
            budget: Millis(whole_ms(self.deadline.saturating_duration_since(since))),
            is_cut_elsewhere: self.pool.is_cut_elsewhere(&self.caller.account),
            service: self.pool.service_time(now),
            slots_max: self.spec.scaling.max.saturating_mul(self.spec.concurrency),
            ..Situation::default()
        };
        for (_, instance) in state.instances.serving(&self.callee) {
            situation.is_launching |= instance.phase.is_launching()
                && self.gateway.control.now().since(instance.placed_at) < LAUNCH_AWAITED_FOR;
            if instance.phase == Phase::Ready && instance.sleep.is_awake() {
                situation.slots = situation.slots.saturating_add(self.spec.concurrency);
            }
        }
        situation
    }

    fn refused(&self, refusal: Refusal) -> InvocationError {
        let detail = format!("function `{}` is overloaded: {refusal}", self.callee);
        InvocationError::not_started(ErrorKind::QueueFull, detail).retry_after(refusal.retry_after_s())
    }
}
