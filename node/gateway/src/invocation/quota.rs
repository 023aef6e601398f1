//! Counts an invocation against the cluster-wide limits of its account and its function.

use std::time::Duration;

use muster_core::plans::Decimal;
use muster_core::quota::estimate::is_tokens;
use tokio::time::Instant;

use super::payload::{Payload, UnreadBody};
use super::permits::{RequestPermits, not_reserved};
use super::{Invocation, stages, token_limits};
use crate::admission::lease::Needs;
use crate::deps::{CallLimitError, WantedCall};
use crate::error::InvocationError;

/// A request for tokens up to this size is read before it is admitted, to learn its limits.
const READ_MAX_BYTES: u64 = 256 * 1024;
/// The longest default wait for the reservations of other requests.
const WAIT_MAX: Duration = Duration::from_secs(60);

impl Invocation<'_> {
    /// Waits until the limits admit a client's request. May read its body.
    pub(super) async fn admit_within_limits(
        &mut self,
        unread: &mut UnreadBody,
        held: &mut RequestPermits,
    ) -> Result<(), InvocationError> {
        let gateway = self.gateway;
        let function = self.callee.function.clone();
        let needs = Needs::Instance(function.as_str());
        if gateway.serves_alone(needs) {
            return Ok(());
        }
        if self.sells_tokens() && self.request.payload.is_unread() && unread.is_at_most(READ_MAX_BYTES) {
            let max_bytes = gateway.config.body_limit(&self.spec);
            self.request.payload = Payload::Whole(unread.receive_whole(self, max_bytes).await?);
        }
        self.cost = self.may_cost(unread.length());
        if self.request.payload.is_unread() && !unread.is_at_most(gateway.config.replay_max_bytes) {
            // This reads nothing yet, but lets a long wait read ahead.
            stages::receive_body(self, unread).await?;
        }
        let asked_at = Instant::now();
        let admitted = self.while_caller_stays(self.ask_leader(held)).await?;
        self.deadline += asked_at.elapsed();
        match admitted {
            // Only the leader counts invocations, so limits apply again when the quorum is back.
            Err(CallLimitError::NoLeader)
                if !gateway.control.has_quorum() && gateway.outlives_quorum(needs) =>
            {
                Ok(())
            }
            admitted => admitted.map_err(|why| not_reserved(why, self.caller.is_anonymous())),
        }
    }

    /// What the invocation must reserve. `unread_bytes` is the length of a body that was not read, if it is known.
    pub(super) fn may_cost(&self, unread_bytes: Option<u64>) -> Decimal {
        let tokens = match &self.request.payload {
            Payload::Whole(body) if self.sells_tokens() => {
                token_limits::of_request(self.request.target.path(), body)
            }
            _ => token_limits::of_unread(unread_bytes),
        };
        let control = &self.gateway.control;
        let state = control.state();
        state.reservation(&self.caller.account, &self.callee.function, &self.spec, tokens, control.now())
    }

    /// Waits for the leader's grant, and for the reservations of other requests if they take all that is left.
    pub(super) async fn ask_leader(&self, held: &mut RequestPermits) -> Result<(), CallLimitError> {
        let default_wait = (self.spec.time_limit().to_duration() / 2).min(WAIT_MAX);
        let wait = self.spec.max_wait.map_or(default_wait, |wait| wait.to_duration());
        let call = WantedCall {
            caller: &self.caller.account,
            function: &self.callee.function,
            cost: self.cost,
            waits_until: self.deadline.min(Instant::now() + wait),
        };
        held.limited = self.gateway.control.admit(call).await.map(Some)?;
        Ok(())
    }

    fn sells_tokens(&self) -> bool {
        self.spec.traffic.units.iter().any(is_tokens)
    }
}
