//! What follows an attempt of an async invocation: its end, or a retry.

use super::ClusterState;
use crate::calls::{
    AttemptResult, CALLBACK_RETRY, Call, CallKind, NextStep, REFUSED_WAIT_MAX, Retry, Verdict,
    callback_verdict, function_verdict,
};
use crate::functions::Qualifier;
use crate::ids::FunctionName;
use crate::units::Timestamp;
use crate::version::Version;

impl ClusterState {
    /// The kind of an async request. It names the version or alias only if that has its own settings for retries.
    pub fn request_kind(&self, function: &FunctionName, qualifier: Option<Qualifier>) -> CallKind {
        let function = self.functions.get(function.as_str());
        let has_own = |of: &Qualifier| {
            function.and_then(|f| f.settings(of)).is_some_and(|own| own.background.is_some())
        };
        qualifier.filter(has_own).map_or(CallKind::Request, CallKind::Qualified)
    }

    /// `random` spreads the retries of invocations that failed together.
    pub fn after_attempt(&self, call: &Call, result: AttemptResult, now: Timestamp, random: u64) -> NextStep {
        if let Some(postponed) = self.postpone_message(call, result, now, random) {
            return postponed;
        }
        let verdict = if call.is_callback() { callback_verdict } else { function_verdict };
        let is_busy = || result.status.is_some_and(|status| self.is_temporary_refusal(call, status));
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
            // Its retries would take the slots of another owner's function.
            None if self.misdirected(call).is_some() => return NextStep::Dead,
            None if self.why_held(call).is_some() => return NextStep::Dead,
            Some(Verdict::TryAgain) | None => {}
        }
        self.after_failure(call, Some(result), now, random)
    }

    /// Whether a job may not start before that is committed. An unrecorded run is repeated for free if its node goes down, which
    /// must not happen twice, or to the last attempt.
    pub fn must_record_start(&self, call: &Call) -> bool {
        let function = self.functions.get(call.function.as_str());
        call.was_lost()
            || function
                .is_none_or(|function| call.tries() >= function.background_for(&call.kind).retry.attempts)
    }

    /// Whether another call may have crashed the instance on which this one ran.
    fn may_have_had_company(&self, call: &Call) -> bool {
        let function = self.functions.get(call.function.as_str());
        let is_shared = function.is_some_and(|function| function.current().spec.concurrency > 1);
        is_shared && !call.runs_alone && self.version >= Version::THIRD
    }

    /// The next attempt, unless all are used up. Without a result, the attempt was lost with its node.
    pub fn after_failure(
        &self,
        call: &Call,
        result: Option<AttemptResult>,
        now: Timestamp,
        random: u64,
    ) -> NextStep {
        let retry = match call.kind {
            // Reached only if its node went down: `after_attempt` handles other cases. The client decides whether to retry.
            CallKind::Awaited => return if call.is_sent { NextStep::Dead } else { NextStep::Remove },
            CallKind::Callback => CALLBACK_RETRY,
            _ => {
                let function = self.functions.get(call.function.as_str());
                function.map_or_else(Retry::default, |function| function.background_for(&call.kind).retry)
            }
        };
        let due = now + retry.wait(call.tries(), random, result.and_then(|result| result.retry_after));
        // A call that may be retried at all gets one attempt on its own.
        let is_owed = result.is_some_and(|result| result.crashed)
            && retry.attempts > 1
            && self.may_have_had_company(call);
        if (call.tries() < retry.attempts || is_owed) && due < self.retry_deadline(call) {
            NextStep::Retry { due }
        } else {
            NextStep::Dead
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::calls::{Assignment, Content, Phase};
    use crate::units::Millis;

    fn call(kind: CallKind, attempts: u32) -> Call {
        Call {
            started_by: None,
            parties: None,
            account: "alice".parse().unwrap(),
            function: "f".parse().unwrap(),
            kind,
            request: Content::Inline(Arc::from(*b"request")),
            key: None,
            depth: 0,
            is_sent: false,
            order: None,
            accepted_at: Timestamp(0),
            deadline: Timestamp(60_000),
            phase: Phase::Waiting { due: Timestamp(0) },
            attempts,
            attempts_before: 0,
            refused: 0,
            run_time: Millis::ZERO,
            last: None,
            follow_ups: Box::default(),
            ended_at: Timestamp(0),
            not_before: Timestamp(0),
            runs_alone: false,
            recipient: None,
            assignment: Assignment::Slot,
        }
    }

    #[test]
    fn the_next_step_follows_from_kind_status_attempts_and_deadline() {
        use CallKind::{Awaited, Callback, Request};
        use NextStep::{Dead, Remove, Succeeded};
        let retry = |due| NextStep::Retry { due: Timestamp(due) };
        for (kind, attempts, status, not_started, now, want) in [
            (Request, 1, Some(302), false, 0, Succeeded),
            (Request, 1, Some(400), false, 0, Dead),
            (Request, 1, Some(500), false, 0, retry(1_000)),
            (Request, 4, None, false, 0, retry(8_000)),
            (Request, 5, None, false, 0, Dead),
            (Request, 1, Some(500), false, 59_000, Dead),
            (Callback, 1, Some(302), false, 0, Dead),
            (Callback, 1, Some(400), false, 0, retry(5_000)),
            (Awaited, 1, Some(500), false, 0, Dead),
            (Awaited, 1, Some(503), true, 0, Remove),
        ] {
            let call = call(kind, attempts);
            let result = AttemptResult { status, not_started, crashed: false, retry_after: None };
            let next = ClusterState::default().after_attempt(&call, result, Timestamp(now), 0);
            assert_eq!(next, want, "{:?}, attempt {attempts}, {result:?}, at {now}", call.kind);
        }
    }

    #[test]
    fn a_callback_is_retried_for_about_a_day() {
        const HOUR_MS: u64 = 3_600_000;
        let failed =
            AttemptResult { status: Some(500), not_started: false, crashed: false, retry_after: None };
        for random in [0, 1_000, 3_000_000, u64::MAX] {
            let mut callback = Call { deadline: Timestamp(24 * HOUR_MS), ..call(CallKind::Callback, 1) };
            let state = ClusterState::default();
            let mut now = Timestamp(0);
            while let NextStep::Retry { due } = state.after_attempt(&callback, failed, now, random) {
                callback.attempts += 1;
                now = due;
            }
            assert!(
                (20 * HOUR_MS..24 * HOUR_MS).contains(&now.0),
                "{random}: the last attempt is at {now:?}"
            );
        }
    }
}
