//! Decides whether an instance in use gives up its room, by dominant resource fairness (Ghodsi et al., NSDI 2011).
//!
//! The callee that needs room is the *taker*, and that of the instance the *giver*. If they belong to different accounts,
//! the shares of the accounts are compared, and otherwise their own.

use std::fmt;

use crate::instances::InstanceTotals;
use crate::mutant;
use crate::planner::context::IDLE_AFTER;
use crate::units::Millis;

/// A callee that has an instance claims its share only after it has lacked room for this long.
pub(super) const CLAIM_AFTER: Millis = Millis::from_secs(1);
/// A turn lasts this long, or [`TURN_STARTUPS`] start-ups if that is longer.
const TURN: Millis = Millis::from_secs(5);
/// So at most a fifth of the time goes to start-ups.
const TURN_STARTUPS: u64 = 4;
const WHOLE: u64 = 1_000_000_000;

/// The largest part that someone holds of any resource, in billionths.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Share(u64);

impl Share {
    pub(crate) fn of(held: InstanceTotals, all: InstanceTotals) -> Share {
        let part = |held: u64, all: u64| held.saturating_mul(WHOLE) / all.max(1);
        let memory = part(held.resources.memory_mb, all.resources.memory_mb);
        let cpu = part(held.resources.cpu_millis, all.resources.cpu_millis);
        Share(memory.max(cpu).max(part(held.instances, all.instances)))
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let permille = self.0 / (WHOLE / 1000);
        write!(f, "{}.{} %", permille / 10, permille % 10)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shares {
    pub taker: Share,
    pub giver: Share,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Taker {
    /// Those that are awake or launching, or for which room is being made.
    pub instances: u64,
    pub min: u64,
    /// How long it has needed more instances.
    pub short_for: Millis,
    pub oldest_wait: Millis,
    /// Whether instances of its own account could make room for it, now or in their turn.
    pub has_own_source: bool,
}

/// An instance in use above its callee's minimum.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Giver {
    pub is_same_account: bool,
    /// Whether no other instance of its callee could serve.
    pub is_last: bool,
    pub awake_for: Millis,
    pub startup: Millis,
}

/// Why an instance gives up its room. The earlier ones are preferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Grounds {
    Idle,
    /// It runs an old version of the taker.
    Replaced,
    /// The giver's share is at least the taker's even afterwards. So the room is never claimed back.
    Share,
    /// The taker has no instance, or fewer than its minimum, and the giver has several.
    First,
    /// There are more busy callees than places.
    Turn,
}

/// `before` and `after`: the shares without and with the exchange. `None`: the instance keeps its room.
pub(crate) fn grounds(taker: Taker, giver: Giver, before: Shares, after: Shares) -> Option<Grounds> {
    if mutant!("busy-instances-keep-room") {
        return None;
    }
    let has_none = taker.instances == 0;
    let is_fairer = after.taker <= after.giver && (has_none || taker.short_for >= CLAIM_AFTER);
    // Otherwise an account could grow beyond its share by deploying more functions.
    let is_entitled = giver.is_same_account || before.taker < before.giver;
    if giver.is_last {
        let had_turn = giver.awake_for >= TURN.max(Millis(giver.startup.0 * TURN_STARTUPS));
        return match () {
            // The requests for which it has started are served first.
            () if is_fairer && (had_turn || has_none && giver.awake_for >= IDLE_AFTER) => {
                Some(Grounds::Share)
            }
            () if had_turn && has_none && is_entitled && taker.oldest_wait >= CLAIM_AFTER => {
                Some(Grounds::Turn)
            }
            () => None,
        };
    }
    match () {
        () if is_fairer => Some(Grounds::Share),
        () if has_none && (is_entitled || !taker.has_own_source) => Some(Grounds::First),
        () if giver.is_same_account && taker.instances < taker.min => Some(Grounds::First),
        () => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nodes::Resources;

    #[test]
    fn a_share_is_the_largest_part_of_any_resource() {
        let totals = |(instances, memory_mb, cpu_millis)| InstanceTotals {
            instances,
            resources: Resources { memory_mb, cpu_millis },
        };
        for (held, share) in [((1, 500, 10), "50.0 %"), ((1, 10, 255), "25.5 %"), ((3, 10, 10), "30.0 %")] {
            assert_eq!(Share::of(totals(held), totals((10, 1000, 1000))).to_string(), share);
        }
    }

    #[test]
    fn grounds_by_shares() {
        let s = Millis::from_secs;
        let cold = Taker { oldest_wait: s(1), has_own_source: true, ..Taker::default() };
        let growing = Taker { instances: 2, short_for: s(1), ..cold };
        let other = Giver { awake_for: s(5), ..Giver::default() };
        let own = Giver { is_same_account: true, ..other };
        let last = |giver| Giver { is_last: true, ..giver };
        // The places that the taker and the giver hold, or their accounts.
        for (case, taker, giver, places, expected) in [
            ("far apart", growing, other, (2, 4), Some(Grounds::Share)),
            ("they would only swap", growing, other, (2, 3), None),
            ("a short peak", Taker { short_for: s(0), ..growing }, other, (2, 4), None),
            ("a poorer account", cold, other, (2, 3), Some(Grounds::First)),
            ("an account with its share", cold, other, (3, 3), None),
            (
                "which cannot help",
                Taker { has_own_source: false, ..cold },
                other,
                (3, 3),
                Some(Grounds::First),
            ),
            ("a minimum", Taker { min: 5, ..growing }, own, (2, 2), Some(Grounds::First)),
            ("a minimum beyond the account's share", Taker { min: 5, ..growing }, other, (2, 2), None),
            ("a turn", cold, last(own), (0, 1), Some(Grounds::Turn)),
            ("a slow start", cold, last(Giver { startup: s(2), ..own }), (0, 1), None),
            ("no turn from a poorer account", cold, last(other), (5, 1), None),
            (
                "one of many functions",
                cold,
                last(Giver { awake_for: s(2), ..other }),
                (0, 6),
                Some(Grounds::Share),
            ),
            ("which has just started", cold, last(Giver { awake_for: s(1), ..other }), (0, 6), None),
        ] {
            let before = Shares { taker: Share(places.0), giver: Share(places.1) };
            let after = Shares { taker: Share(places.0 + 1), giver: Share(places.1 - 1) };
            assert_eq!(grounds(taker, giver, before, after), expected, "{case}");
        }
    }
}
