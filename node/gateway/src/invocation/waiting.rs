//! Admits an invocation to the queue, and waits there for a slot.

use std::pin::pin;

use futures_util::FutureExt;
use muster_core::instance_key::named_instance;
use muster_core::instances::Phase;
use muster_core::load::admission::Wait;
use muster_core::load::chains;
use muster_core::units::Millis;
use tokio::time::{Instant, timeout, timeout_at};

use super::Invocation;
use super::background_request::WaitGuard;
use crate::error::{ErrorKind, InvocationError, SOON_S};
use crate::instance::sessions::Session;
use crate::queue::pool::Grant;
use crate::queue::pool::admission::{Awaited, Waiting};
use crate::queue::unserved::queue_timeout;
use crate::remote::polling::start_polling;

/// How often a waiting request is judged again, unless its timeout is short.
const REVIEW_EVERY: Millis = Millis::from_secs(1);
/// How long a TCP connection waits if no further instance can start. Pools keep their connections, so a slot rarely becomes free.
const CONNECTION_WAIT_MAX: Millis = Millis::from_secs(1);

impl Invocation<'_> {
    /// Awaits `wait`, and makes sure that the node notices if the caller leaves meanwhile.
    pub(super) async fn while_caller_stays<T>(
        &self,
        wait: impl Future<Output = T>,
    ) -> Result<T, InvocationError> {
        let wait = pin!(wait);
        // An HTTP/2 client cancels its stream, which a body does not delay.
        let Some(client) = self.caller.connection().filter(|client| client.is_http1()) else {
            return Ok(wait.await);
        };
        let watched = pin!(client.watch_during(wait));
        let waited = self.gateway.read_ahead.during(self.request.payload.streamed(), watched).await;
        waited.map_err(|error| InvocationError::not_started(error.kind(), error.to_string()))
    }

    /// Waits for a slot of any instance. A request that is queued again after a failed attempt keeps its age.
    pub(super) async fn wait_for_slot(&self, queued_at: &mut Option<Instant>) -> Grant {
        // Invocations in the background have a bounded queue of their own.
        let max = (queued_at.is_none() && !self.caller.is_background()).then_some(self.spec.max_waiting);
        let _waiting = self.caller.is_background().then(|| WaitGuard::new(&self.pool.background_waiting));
        let _needs_slot = self.wait_key().is_none().then(|| WaitGuard::new(&self.pool.needing_slots));
        let began = Instant::now();
        let mut was_queued = false;
        let since = *queued_at.get_or_insert(began);
        let grant = self.if_admitted(Awaited::AnySlot, self.queue(since, max, &mut was_queued)).await;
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
        let mut slot = pin!(self.session_slot(session, queued_at));
        // A free slot needs no admission. Another node is not asked yet, because it would promise one.
        if self.pool.instance_of(session).is_some()
            && let Some(grant) = slot.as_mut().now_or_never()
        {
            return grant;
        }
        let awaited = Awaited::Session(self.pool.sessions.get(session));
        self.if_admitted(awaited, slot).await
    }

    /// Awaits `slot` for as long as the rules allow.
    async fn if_admitted(&self, awaited: Awaited, slot: impl Future<Output = Grant>) -> Grant {
        let slot = pin!(slot);
        // The time limit of an async invocation begins when it starts.
        if self.job().is_some() {
            return slot.await;
        }
        let since = self.pool.clock(Instant::now());
        let waiting = self.pool.enter_backlog(&self.caller.account, awaited, since);
        let grant = self.unless_too_late(&waiting, since, slot).await;
        if let Err(error) = &grant {
            self.pool.overflow(&self.caller.account, awaited);
            if error.kind == ErrorKind::QueueFull {
                self.gateway.refusals().count(&self.callee, &error.detail);
            }
        }
        grant
    }

    /// `slot` must end at the deadline by itself.
    async fn unless_too_late(
        &self,
        waiting: &Waiting<'_>,
        since: Millis,
        mut slot: impl Future<Output = Grant> + Unpin,
    ) -> Grant {
        let caller = self.caller.key().and_then(named_instance);
        let self_call = caller.and_then(|caller| self.pool.self_call(caller, since));
        loop {
            let now = self.pool.clock(Instant::now());
            let wait = self.wait(since, now);
            if waiting.is_refused(&wait, now) {
                let default = if wait.max.is_none() { "the default of " } else { "" };
                let why = format!("no slot was free within {} ({default}`queue.max_wait_ms`)", wait.limit());
                return Err(self.refused(&why, wait.limit()));
            }
            if let Some(call) = &self_call
                && chains::is_deadlocked(&self.gateway.control.state(), &self.callee, call.blocked(now))
            {
                let why = "all its instances wait for requests to the function itself; raise `concurrency` or `scaling.max`";
                return Err(self.refused(why, chains::BLOCKED_AFTER));
            }
            let left = wait.due().filter(|due| *due > now).map(|due| Millis(due.0 - now.0));
            let pause = left.unwrap_or(Millis(wait.timeout.0.div_ceil(16))).min(REVIEW_EVERY);
            // A request that has a slot runs. Under overload, the next one is about to be overdue too.
            if let Ok(grant) = timeout(pause.to_duration(), &mut slot).await {
                if left.is_none() {
                    // The backlog may have grown since the last review, while this request was overdue.
                    let now = self.pool.clock(Instant::now());
                    let _holds_for_the_next = waiting.is_refused(&self.wait(since, now), now);
                }
                return grant;
            }
        }
    }

    async fn queue(&self, since: Instant, max: Option<u32>, was_queued: &mut bool) -> Grant {
        let Some(mut ticket) = self.pool.queue(&self.caller.account, since, max) else {
            let detail = format!(
                "{} requests wait for `{}` on this node already (`queue.max_waiting`)",
                self.spec.max_waiting, self.callee
            );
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

    fn wait(&self, since: Millis, now: Millis) -> Wait {
        let state = self.gateway.control.state();
        let clock = self.gateway.control.now();
        let timeout = self.spec.time_limit();
        let max = self.spec.max_wait;
        let mut wait =
            Wait { since, timeout, max, served_since: None, started_at: self.pool.loading_at(now) };
        let loading_at = wait.started_at;
        let mut awake = 0;
        for (_, instance) in state.instances.serving(&self.callee).filter(|(_, one)| one.phase.is_wanted()) {
            // The leader's clock may be ahead, which must not make an instance young for longer than the state shows.
            let age = instance.ready_at.map_or(0, |at| clock.max(state.clock).since(at).0);
            let ready_at = Millis(now.0.saturating_sub(age));
            wait.started_at = wait.started_at.max(ready_at);
            if instance.phase == Phase::Ready && instance.sleep.is_awake() {
                wait.served_since = Some(wait.served_since.unwrap_or(ready_at).min(ready_at));
                awake += 1;
            }
        }
        if self.spec.is_tcp() && awake >= if self.callee.tenant.is_some() { 1 } else { self.spec.scaling.max }
        {
            wait.max.get_or_insert(CONNECTION_WAIT_MAX);
        }
        // While the only instance loads again, nothing serves.
        wait.served_since =
            wait.served_since.map(|since| if awake == 1 { since.max(loading_at) } else { since });
        wait
    }

    /// `lasts`: for how long the requests that wait now keep a retry from being served.
    fn refused(&self, why: &str, lasts: Millis) -> InvocationError {
        let detail = format!("function `{}` is overloaded: {why}", self.callee);
        InvocationError::not_started(ErrorKind::QueueFull, detail)
            .retry_after(lasts.0.div_ceil(1000).clamp(1, 60))
    }
}
