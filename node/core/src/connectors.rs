//! How many of a broker's messages the cluster takes for a target (ADR 138). The rest waits in the broker.
//!
//! The counts are replicated, so a connector that restarts or moves to another node gets no second window.

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::calls::{Call, CallId, CallKind, KEEP_ENDED, Phase, Verdict, function_verdict};
use crate::ids::{AccountName, FunctionName};
use crate::units::{Millis, Timestamp};
use crate::version::Version;

/// The cluster version that allows [`CallKind::Message`].
pub const MESSAGES_SINCE: Version = Version(10);
/// From this cluster version on, a rejected message shows that its target works.
pub(crate) const REJECTIONS_SINCE: Version = Version(11);

/// The unfinished messages of an idle target. More than a few, so that several ordering keys are among them.
const WINDOW_MIN: u32 = 32;
/// Far below an account's limit on unfinished invocations.
const WINDOW_MAX: u32 = 5_000;
/// The window grows by the successes of the last one or two such periods, so that a fast target never waits for its broker.
const PERIOD: Millis = Millis::from_secs(1);
/// It limits the dead letters when a fast target breaks.
const RECENT_MAX: u32 = 1_000;
/// Messages that may wait for retries outside the window.
const DELAYED_MAX: u32 = 1_000;
/// A target counts as broken once this many different messages have failed without a success between them.
const FAILURES_MAX: u32 = 16;
/// The pause between the messages that test a broken target is a quarter of the outage so far, within these limits.
const PROBE_PAUSE_MIN: Millis = Millis::from_secs(1);
const PROBE_PAUSE_MAX: Millis = Millis::from_secs(60);

/// What a connector may send now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    pub free: u32,
    /// The messages that are accepted and have not ended.
    pub unfinished: u32,
    pub is_broken: bool,
}

/// The feeds by their target and their sending account.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Feeds {
    #[serde(deserialize_with = "crate::maps::map")]
    all: OrdMap<(FunctionName, AccountName), Feed>,
}

/// The messages that the connectors of one account have sent to one target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Feed {
    pub(crate) unfinished: u32,
    running: u32,
    /// The unfinished messages that have had a failed attempt.
    #[serde(deserialize_with = "crate::maps::set")]
    pub(crate) retried: OrdSet<CallId>,
    /// In the period of `succeeded_at`, and in the one before.
    successes: (u32, u32),
    succeeded_at: Timestamp,
    /// The messages whose first attempt has failed since the last success or rejection.
    failures: u32,
    failing_since: Timestamp,
    accepted_at: Timestamp,
}

impl Feeds {
    pub(crate) fn get(&self, target: &FunctionName, sender: &AccountName) -> Option<&Feed> {
        self.all.get(&(target.clone(), sender.clone()))
    }

    /// Follows a change of any call.
    pub(crate) fn track(&mut self, id: CallId, before: Option<&Call>, after: Option<&Call>) {
        let is_open = |call: &&Call| matches!(call.kind, CallKind::Message(_)) && !call.phase.is_ended();
        let was = before.filter(is_open);
        let is = after.filter(is_open);
        let Some(call) = is.or(was) else { return };
        let feed = self.all.entry((call.function.clone(), call.account.clone())).or_default();
        feed.unfinished = feed.unfinished + u32::from(is.is_some()) - u32::from(was.is_some());
        feed.running = feed.running + is.map_or(0, running) - was.map_or(0, running);
        feed.accepted_at = feed.accepted_at.max(call.accepted_at);
        let has_failed = |call: &Call| call.tries() > running(call);
        if is.is_some_and(has_failed) {
            feed.retried.insert(id);
        } else {
            feed.retried.remove(&id);
        }
        let Some((was, after)) = was.zip(after) else { return };
        match after.phase {
            Phase::Succeeded => feed.succeed(after.ended_at),
            Phase::Dead | Phase::Waiting { .. } if has_failed(after) && !has_failed(was) => {
                feed.fail(after.ended_at)
            }
            _ => {}
        }
    }

    /// After an attempt. A status that is never retried is about the message, so it is no sign of an outage.
    pub(crate) fn excuse_rejection(&mut self, call: &Call, status: Option<u16>) {
        if matches!((&call.kind, status.map(function_verdict)), (CallKind::Message(_), Some(Verdict::GiveUp)))
            && let Some(feed) = self.all.get_mut(&(call.function.clone(), call.account.clone()))
        {
            feed.failures = 0;
        }
    }

    pub(crate) fn forget(&mut self, now: Timestamp) {
        let unused =
            self.all.iter().filter(|(_, feed)| feed.unfinished == 0 && feed.accepted_at + KEEP_ENDED <= now);
        for key in unused.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.all.remove(&key);
        }
    }
}

impl Feed {
    /// `delayed`: the retried messages, and those behind them. `deployed_at`: when the target got its current version.
    pub(crate) fn room(&self, delayed: u32, deployed_at: Timestamp, now: Timestamp) -> Room {
        let unfinished = self.unfinished;
        let is_broken = self.failures >= FAILURES_MAX;
        let free = if is_broken {
            let pause = Millis(now.since(self.failing_since.max(deployed_at)).0 / 4);
            let due = self.accepted_at + pause.clamp(PROBE_PAUSE_MIN, PROBE_PAUSE_MAX);
            // A message that waits for its first attempt is test enough, unless it waits behind a retry.
            u32::from(due <= now && unfinished <= delayed && unfinished < WINDOW_MAX)
        } else {
            let (present, previous) = self.successes_at(now);
            let recent = present.saturating_add(previous).min(RECENT_MAX);
            // A message that fails holds back only its own key.
            let excused = delayed.min(DELAYED_MAX);
            (WINDOW_MIN + 2 * self.running + recent + excused).min(WINDOW_MAX).saturating_sub(unfinished)
        };
        Room { free, unfinished, is_broken }
    }

    fn succeed(&mut self, at: Timestamp) {
        let (present, previous) = self.successes_at(at);
        self.successes = (present.saturating_add(1), previous);
        self.succeeded_at = at;
        self.failures = 0;
    }

    fn fail(&mut self, at: Timestamp) {
        if self.failures == 0 {
            self.failing_since = at;
        }
        self.failures = self.failures.saturating_add(1);
    }

    fn successes_at(&self, now: Timestamp) -> (u32, u32) {
        match (now.0 / PERIOD.0).saturating_sub(self.succeeded_at.0 / PERIOD.0) {
            0 => self.successes,
            1 => (0, self.successes.0),
            _ => (0, 0),
        }
    }
}

fn running(call: &Call) -> u32 {
    matches!(call.phase, Phase::Running { .. }).into()
}
