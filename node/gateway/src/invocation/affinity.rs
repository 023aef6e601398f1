//! Sends the requests of a session to one instance.
//!
//! Many servers choose a session's id themselves, so it cannot be hashed to an instance. Instead each host remembers the
//! sessions of its instances, and an entry node asks the hosts when it sees a session for the first time.

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use muster_core::ids::{InstanceId, NodeId};
use muster_core::instances::Phase;
use muster_core::sleep::host::is_stuck;
use tokio::time::{Instant, sleep, timeout_at};

use super::Invocation;
use crate::error::{ErrorKind, InvocationError, SOON_S};
use crate::instance::sessions::Session;
use crate::queue::pool::Slot;
use crate::queue::pool::admission::Awaited;
use crate::queue::pool::sessions::{Claim, NoSlot};

/// The pause while a host and the replicated state disagree about an instance.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// An instance that is ready or about to be.
#[derive(Clone, Copy)]
struct Candidate {
    instance: InstanceId,
    node: NodeId,
    is_ready: bool,
}

impl Invocation<'_> {
    /// `None` for async invocations, which may run long after their session.
    pub(super) fn session(&self) -> Option<Session> {
        let affinity = self.spec.traffic.affinity.as_ref()?;
        if self.job().is_some() {
            return None;
        }
        Session::of_request(affinity, &self.request.headers)
    }

    /// Waits for a slot of the session's instance. The session moves only when the state says that its instance has ended,
    /// is draining, or sleeps without room to wake.
    pub(super) async fn session_slot(
        &self,
        session: Session,
        queued_at: &mut Option<Instant>,
    ) -> Result<Slot, InvocationError> {
        let since = queued_at.unwrap_or_else(Instant::now);
        while Instant::now() < self.deadline {
            match timeout_at(self.deadline, self.claim(session, since)).await {
                Ok(Ok(Some(slot))) => return Ok(slot),
                Ok(Ok(None)) => {
                    // Only the common queue makes the leader launch an instance.
                    drop(self.wait_for_slot(queued_at).await?);
                    sleep(RETRY_PAUSE).await;
                }
                Ok(Err(NoSlot::QueueFull)) => {
                    let detail = format!(
                        "{} requests wait for this session's instance already",
                        self.spec.max_waiting
                    );
                    return Err(
                        InvocationError::not_started(ErrorKind::QueueFull, detail).retry_after(SOON_S)
                    );
                }
                Ok(Err(NoSlot::Unavailable)) => sleep(RETRY_PAUSE).await,
                Ok(Err(NoSlot::Cut)) => {
                    self.pool
                        .overflow(&self.caller.account, Awaited::Session(self.pool.sessions.get(session)));
                }
                Ok(Err(NoSlot::Busy)) | Err(_) => {}
            }
        }
        let detail = "this session's instance had no free slot before the deadline; each open stream takes one of `concurrency`";
        Err(InvocationError::not_started(ErrorKind::Deadline, detail))
    }

    /// `None` if no instance is ready.
    async fn claim(&self, session: Session, since: Instant) -> Result<Option<Slot>, NoSlot> {
        let known = self.pool.sessions.get(session).and_then(|instance| self.candidate(instance));
        let known = known.filter(|known| !is_stuck(&self.gateway.control.state(), known.instance));
        // Without a quorum no leader declares a silent node down, so the hosts are asked each time.
        let found = match known {
            Some(known) if self.gateway.control.has_quorum() => Some(known),
            _ => self.search(session).await?,
        };
        let Some(Candidate { instance, node, .. }) = found else { return Ok(None) };
        self.pool.sessions.insert(session, instance);
        let claim = Claim {
            session,
            instance,
            account: self.caller.account.clone(),
            max_waiting: self.spec.max_waiting,
        };
        Ok(Some(if node == self.gateway.config.node {
            Slot::Local(self.pool.claim(&claim, since, self.deadline).await?)
        } else {
            Slot::Remote(self.gateway.remote.claim(node, &self.pool, claim, since).await?)
        }))
    }

    /// The instance that has the session, or else the one that gets it.
    async fn search(&self, session: Session) -> Result<Option<Candidate>, NoSlot> {
        let control = &self.gateway.control;
        let own = self.gateway.config.node;
        let can_wake = |instance: &InstanceId| !is_stuck(&control.state(), *instance);
        if let Some(instance) = self.pool.instance_of(session).filter(can_wake) {
            return Ok(Some(Candidate { instance, node: own, is_ready: true }));
        }
        if control.has_quorum() {
            // The session may have begun on an instance that this node does not know yet.
            control.refresh().await;
        }
        let mut candidates: Vec<Candidate> = control
            .state()
            .instances
            .serving(&self.callee)
            .filter(|(id, _)| can_wake(id))
            .filter_map(|(id, _)| self.candidate(id))
            .collect();
        candidates.sort_by_key(|candidate| candidate.node);
        let hosts = candidates.chunk_by(|a, b| a.node == b.node).map(|of_node| of_node[0].node);
        let ask =
            |node| async move { (node, self.gateway.remote.find_session(node, &self.callee, session).await) };
        let mut responses: FuturesUnordered<_> = hosts.filter(|node| *node != own).map(ask).collect();
        let mut is_uncertain = false;
        while let Some((node, response)) = responses.next().await {
            match response {
                Ok(Some(instance)) if can_wake(&instance) => {
                    return Ok(Some(Candidate { instance, node, is_ready: true }));
                }
                Ok(_) => {}
                Err(_) => {
                    is_uncertain = true;
                    candidates.retain(|candidate| candidate.node != node);
                }
            }
        }
        if is_uncertain && control.has_quorum() {
            return Err(NoSlot::Unavailable);
        }
        // Another request of the session may have chosen in the meantime.
        let chosen = [self.pool.instance_of(session), self.pool.sessions.get(session)];
        let ready = candidates.into_iter().filter(|candidate| candidate.is_ready);
        Ok(ready.max_by_key(|candidate| {
            (chosen.contains(&Some(candidate.instance)), session.rank(candidate.instance))
        }))
    }

    /// An instance serves requests a moment before the state says that it is ready.
    fn candidate(&self, instance: InstanceId) -> Option<Candidate> {
        let state = self.gateway.control.state();
        let found = state.instances.get(instance).filter(|found| found.phase.is_wanted())?;
        Some(Candidate { instance, node: found.node, is_ready: found.phase == Phase::Ready })
    }
}
