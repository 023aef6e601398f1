//! What follows an attempt of an async invocation: its end, or a retry.

use super::ClusterState;
use crate::calls::{
    AttemptResult, CALLBACK_RETRY, Call, CallKind, NextStep, REFUSED_WAIT_MAX, Retry, Verdict,
    callback_verdict, function_verdict,
};
use crate::units::{Millis, Timestamp};

impl ClusterState {
    /// `random` spreads the retries of invocations that failed together.
    pub fn after_attempt(&self, call: &Call, result: AttemptResult, now: Timestamp, random: u64) -> NextStep {
        let verdict = if call.is_callback() { callback_verdict } else { function_verdict };
        let is_busy =
            || result.status.is_some_and(|status| self.is_temporary_refusal(&call.function, status));
        match result.status.map(verdict) {
            Some(Verdict::Success) => return NextStep::Succeeded,
            _ if call.kind == CallKind::Awaited => {
                return if result.not_started { NextStep::Remove } else { NextStep::Dead };
            }
            Some(_) if result.not_started && is_busy() => {
                let wait = Retry::default().wait(1, random, result.retry_after).min(REFUSED_WAIT_MAX);
                let due = now + wait;
                return if due < self.call_deadline(call) {
                    NextStep::Postpone { due }
                } else {
                    NextStep::Dead
                };
            }
            Some(Verdict::GiveUp) => return NextStep::Dead,
            Some(Verdict::TryAgain) | None => {}
        }
        self.after_failure(call, result.retry_after, now, random)
    }

    /// The next attempt, unless all are used up.
    pub fn after_failure(
        &self,
        call: &Call,
        retry_after: Option<Millis>,
        now: Timestamp,
        random: u64,
    ) -> NextStep {
        let retry = match call.kind {
            // Reached only if its node went down: `after_attempt` handles other cases. The client decides whether to retry.
            CallKind::Awaited => return if call.is_sent { NextStep::Dead } else { NextStep::Remove },
            CallKind::Callback => CALLBACK_RETRY,
            _ => {
                let function = self.functions.get(call.function.as_str());
                function.map_or_else(Retry::default, |function| function.current().spec.background.retry)
            }
        };
        let due = now + retry.wait(call.tries(), random, retry_after);
        if call.tries() < retry.attempts && due < self.call_deadline(call) {
            NextStep::Retry { due }
        } else {
            NextStep::Dead
        }
    }
}
