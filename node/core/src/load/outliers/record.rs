//! What a host concludes from the requests of one instance, without knowing its siblings.

use super::{FAILURES_MIN, IGNORED_MIN, Outcomes, Standing, slow_above_ms};
use crate::units::Millis;

/// The time between two trial requests.
const PAUSE_MIN: Millis = Millis::from_secs(1);
const PAUSE_MAX: Millis = Millis::from_secs(60);
/// No response is overdue before this time.
const OVERDUE_MIN: Millis = Millis::from_secs(2);
/// An instance is slow after this many slow responses in a row. After twice as many, that is its usual latency.
const SLOW_MIN: usize = 4;
/// The highest latency is kept for one to two periods of this length.
const PEAK_PERIOD: Millis = Millis::from_secs(10);
/// For how long a [`Blockage`] is remembered.
const BLOCKAGE_KEPT_FOR: Millis = Millis::from_secs(600);

/// How the wait for a response head has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Succeeded,
    /// A status of 500 or higher.
    ServerError,
    /// The connection broke after the request was sent.
    Broken,
    /// The request could not be sent.
    Refused,
    /// The caller gave up, or the deadline passed.
    Abandoned,
    /// The instance gave it back unstarted, because it works on another one.
    Returned,
}

/// A request that waits for its response head.
#[derive(Clone, Copy, Debug)]
pub struct Begun {
    at: Millis,
    /// The requests that waited then, including this one.
    sharing: u32,
}

/// The recent requests of one instance. Times are those of one monotonic clock.
#[derive(Clone, Debug, Default)]
pub struct Record {
    succeeded: u64,
    failed: u64,
    /// A bit for each of the last requests, which is set if it failed. The lowest is the latest.
    failures: u16,
    failed_at: Millis,
    /// The last ending, except for refusals.
    last: Option<Ending>,
    latency: Latency,
    waiting: u32,
    silence: Option<Silence>,
    doubt: Option<Doubt>,
    blockage: Option<Blockage>,
}

/// A long request that succeeded while trials waited behind it. A similar silence needs no trials.
#[derive(Clone, Copy, Debug)]
struct Blockage {
    lasted: Millis,
    ended_at: Millis,
}

#[derive(Clone, Debug, Default)]
struct Latency {
    usual_ms: Option<u64>,
    slow_in_a_row: usize,
    peaks_ms: [u64; 2],
    peak_period: u64,
}

/// The requests since the last response. See [`Outcomes`].
#[derive(Clone, Copy, Debug, Default)]
struct Silence {
    since: Millis,
    unanswered: u32,
    ignored: u32,
    abandoned: u32,
}

/// The standing after a bad request. It lasts for `pause`, and then a trial is due.
#[derive(Clone, Copy, Debug)]
struct Doubt {
    standing: Standing,
    since: Millis,
    pause: Millis,
}

impl Record {
    pub fn begin(&mut self, now: Millis) -> Begun {
        let is_overdue = self.is_overdue(now) && !self.is_blocked_as_before(now);
        let silence = self.silence.get_or_insert(Silence { since: now, ..Silence::default() });
        silence.unanswered = silence.unanswered.saturating_add(1);
        silence.ignored = silence.ignored.saturating_add(is_overdue.into());
        if is_overdue {
            let (standing, pause) = match silence.ignored >= IGNORED_MIN {
                // Further trials would only wait behind these.
                true if silence.ignored > IGNORED_MIN && silence.abandoned == 0 => {
                    (Standing::Suspect, PAUSE_MAX)
                }
                true => (Standing::Suspect, between(silence.since, now).min(PAUSE_MAX)),
                false => (Standing::Sound, PAUSE_MIN),
            };
            let standing = self.doubt.map_or(standing, |doubt| doubt.standing.max(standing));
            self.doubt = Some(Doubt { standing, since: now, pause });
        } else if let Some(doubt) = &mut self.doubt {
            doubt.since = now;
        }
        self.waiting += 1;
        Begun { at: now, sharing: self.waiting }
    }

    pub fn end(&mut self, begun: Begun, ending: Ending, now: Millis) {
        self.waiting -= 1;
        if ending == Ending::Returned {
            let silence = self.silence.unwrap_or(Silence { since: now, ..Silence::default() });
            let is_silent = self.waiting > 0 || silence.abandoned > 0;
            self.silence = is_silent.then_some(Silence { unanswered: 1, ..silence });
            return;
        }
        let took = between(begun.at, now);
        if ending == Ending::Abandoned {
            let silence = self.silence.get_or_insert(Silence { since: now, ..Silence::default() });
            silence.abandoned = silence.abandoned.saturating_add(1);
        } else if let Some(silence) = self.silence.take()
            && silence.ignored >= IGNORED_MIN
            && begun.at <= silence.since
            && ending == Ending::Succeeded
        {
            self.blockage = Some(Blockage { lasted: took, ended_at: now });
        }
        if ending != Ending::Refused {
            self.last = Some(ending);
        }
        match ending {
            Ending::Succeeded => self.succeed(took, begun.sharing, now),
            // An impatient caller says nothing about the instance.
            Ending::Abandoned if took.0 <= self.latency.usual_ms.map_or(OVERDUE_MIN.0, slow_above_ms) => {}
            Ending::Returned => unreachable!("it has no outcome"),
            Ending::ServerError => self.fail(None, now),
            Ending::Broken | Ending::Refused | Ending::Abandoned => self.fail(Some(Standing::Suspect), now),
        }
    }

    /// A response broke off after its head. That counts as a further request, which has failed.
    pub fn broke_off(&mut self, now: Millis) {
        self.last = Some(Ending::Broken);
        self.fail(None, now);
    }

    /// It has finished a request whose caller had given up, so it does not hang.
    pub fn finished_late(&mut self) {
        self.silence = None;
    }

    pub fn standing(&self, now: Millis) -> Standing {
        match self.doubt {
            Some(doubt) if now < doubt.since + doubt.pause => doubt.standing,
            _ if self.is_blocked_as_before(now) => Standing::Suspect,
            Some(_) => Standing::Trial,
            None if self.latency.usual_ms.is_some() && self.is_overdue(now) => Standing::Trial,
            None => Standing::Sound,
        }
    }

    /// The time until its next trial. Zero if it is not avoided.
    pub fn avoided_for(&self, now: Millis) -> Millis {
        let doubt = self.doubt.filter(|doubt| doubt.standing.is_avoided());
        let least = if self.is_blocked_as_before(now) { PAUSE_MIN } else { Millis::ZERO };
        doubt.map_or(least, |doubt| between(now, doubt.since + doubt.pause).max(least))
    }

    /// Whether the connection of the last request that reached it broke.
    pub fn dropped_last_request(&self) -> bool {
        self.last == Some(Ending::Broken)
    }

    pub fn outcomes(&self, now: Millis) -> Outcomes {
        let Silence { unanswered, ignored, abandoned, .. } = self.silence.unwrap_or_default();
        Outcomes {
            succeeded: self.succeeded,
            failed: self.failed,
            recent_failures: self.failures.count_ones(),
            usual_ms: self.latency.usual_ms.unwrap_or(0),
            fastest_ms: 0,
            slowest_ms: self.latency.peaks_ms.into_iter().max().unwrap_or(0),
            silent_ms: self.silence.map_or(0, |silence| between(silence.since, now).0),
            unanswered,
            ignored,
            abandoned,
        }
    }

    fn is_overdue(&self, now: Millis) -> bool {
        let limit = Millis(self.latency.usual_ms.map_or(0, slow_above_ms)).max(OVERDUE_MIN);
        self.silence.is_some_and(|silence| between(silence.since, now) > limit)
    }

    fn is_blocked_as_before(&self, now: Millis) -> bool {
        self.blockage.zip(self.silence).is_some_and(|(before, silence)| {
            silence.since < before.ended_at + BLOCKAGE_KEPT_FOR
                && silence.abandoned == 0
                && between(silence.since, now).0 <= before.lasted.0 * 3 / 2
                && self.is_overdue(now)
        })
    }

    fn succeed(&mut self, took: Millis, sharing: u32, now: Millis) {
        self.succeeded += 1;
        self.failures <<= 1;
        self.latency.add(took.0, sharing, now);
        // The balancer passes over an instance after one slow response, so further samples need trials.
        let standing = match self.latency.slow_in_a_row {
            0 => None,
            1..SLOW_MIN => Some(Standing::Sound),
            _ => Some(Standing::Suspect),
        };
        self.doubt = standing.map(|standing| Doubt { standing, since: now, pause: PAUSE_MIN });
    }

    /// `if_rare`: its standing if few other requests have failed.
    fn fail(&mut self, if_rare: Option<Standing>, now: Millis) {
        self.failed += 1;
        self.failures = (self.failures << 1) | 1;
        // Doubles from trial to trial, but stays short if the instance keeps getting requests because all fail.
        let pause = Millis(2 * between(self.failed_at, now).0).clamp(PAUSE_MIN, PAUSE_MAX);
        self.failed_at = now;
        let (standing, pause) = match () {
            () if self.failures.trailing_ones() >= FAILURES_MIN => (Some(Standing::Ejected), pause),
            () if self.failures.count_ones() >= FAILURES_MIN => (Some(Standing::Suspect), pause),
            () => (if_rare, PAUSE_MIN),
        };
        self.doubt = standing.map(|standing| Doubt { standing, since: now, pause });
    }
}

impl Latency {
    fn add(&mut self, took_ms: u64, sharing: u32, now: Millis) {
        // A server that handles one request at a time is not slow because it has many.
        let own_ms = took_ms / u64::from(sharing);
        let period = now.0 / PEAK_PERIOD.0;
        if period > self.peak_period {
            (self.peak_period, self.peaks_ms) = (period, [0, self.peaks_ms[0]]);
        }
        self.peaks_ms[0] = self.peaks_ms[0].max(took_ms);

        let usual_ms = self.usual_ms.get_or_insert(took_ms);
        if took_ms <= slow_above_ms(*usual_ms) {
            (*usual_ms, self.slow_in_a_row) = ((3 * *usual_ms + took_ms) / 4, 0);
        } else if own_ms > slow_above_ms(*usual_ms) || self.slow_in_a_row >= SLOW_MIN {
            self.slow_in_a_row += 1;
        }
        if self.slow_in_a_row == 2 * SLOW_MIN {
            (*usual_ms, self.slow_in_a_row) = (took_ms, 0);
        }
    }
}

fn between(from: Millis, to: Millis) -> Millis {
    Millis(to.0.saturating_sub(from.0))
}
