//! Decides which accounts pay for an instance's time. All amounts are integers, and the parts always add up to the
//! whole.
//!
//! There are two billing models, and both read the same ledger. *Instance time* charges each instance from launch to
//! end, including start-up, to the function's owner or to its callers in proportion to their busy time. *Per
//! invocation* charges calls. It also charges the start-up time of short-lived instances that were launched for a
//! burst, to the accounts whose requests caused the burst. A burst ends when its instance stops or first sleeps.

use std::ops::Range;

use crate::functions::Payer;
use crate::ids::AccountName;
use crate::instances::{DrainReason, Instance, Phase, Trigger};
use crate::ledger::{Charge, InstanceTime};
use crate::mutant;
use crate::units::{Hour, Millis, Timestamp};
use crate::version::Version;

/// From this cluster version on, sleep ends a burst, and the shares of callers start over at each wake and each day.
pub const TIMES_AWAKE_SINCE: Version = Version(9);

/// An instance that was ready for less than this was needed for a burst only.
pub const SHORT_LIVED: Millis = Millis::from_secs(300);

/// The charges for an instance's time until `until`, which is its end, or now if it is still running. Time that is in
/// the ledger already is left out. The rest is all asleep or all awake, because each change between the two is charged.
pub fn charges(instance: &Instance, until: Timestamp) -> Vec<Charge> {
    let ready_at = instance.ready_at.unwrap_or(until).min(until);
    let mut charges = Vec::new();
    for (hour, from, to) in by_hour(instance.charged_from(), until) {
        let (payers, weights) = payers(instance, from);
        let startup = ready_at.min(to).since(from);
        let millis = split(to.since(from).0, &weights);
        let startups = split(startup.0, &weights);
        for ((account, millis), startup_millis) in payers.into_iter().zip(millis).zip(startups) {
            let memory_mb_ms = millis * instance.resources.memory_mb;
            let time = if instance.sleep.is_asleep() {
                InstanceTime { sleep_millis: millis, sleep_mb_ms: memory_mb_ms, ..InstanceTime::default() }
            } else {
                InstanceTime { millis, memory_mb_ms, startup_millis, ..InstanceTime::default() }
            };
            charges.push(Charge { account: account.clone(), hour, time });
        }
    }
    charges
}

/// Charges the start-up time of an instance that has ended or fallen asleep to the accounts that caused it, if it was
/// launched for a burst and was needed only briefly. Otherwise there are no charges.
pub fn burst_charges(instance: &Instance, ended_at: Timestamp) -> Vec<Charge> {
    let caused = matches!(instance.cause.trigger, Trigger::Queued | Trigger::Utilization);
    let Some(ready_at) = instance.ready_at else { return Vec::new() };
    // An instance that failed, was lost, sick or moved did not end because the burst was over.
    let scaled_back = match instance.phase {
        Phase::Stopped => !matches!(
            instance.drain_reason,
            Some(DrainReason::Sick | DrainReason::Unhealthy | DrainReason::Spread)
        ),
        phase => phase == Phase::Ready && instance.sleep.is_asleep(),
    };
    if !caused || !scaled_back || ended_at.since(ready_at) >= SHORT_LIVED {
        return Vec::new();
    }
    let weights: Vec<u64> = instance.cause.accounts.iter().map(|(_, n)| u64::from(*n)).collect();
    let parts = split(ready_at.since(instance.placed_at).0, &weights);
    let hour = ended_at.hour();
    let charge = |((account, _), burst_startup_millis): (&(AccountName, u32), u64)| Charge {
        account: account.clone(),
        hour,
        time: InstanceTime { burst_startup_millis, ..InstanceTime::default() },
    };
    instance.cause.accounts.iter().zip(parts).map(charge).collect()
}

/// Splits `total` in proportion to `weights`, so that the parts add up to it exactly. Each part is rounded down; the
/// rest goes to the parts with the largest remainders, one unit each, and to the first of equal ones (Hamilton's
/// method). If all weights are zero, the first part gets everything.
pub fn split(total: u64, weights: &[u64]) -> Vec<u64> {
    let sum: u128 = weights.iter().map(|w| u128::from(*w)).sum();
    let mut parts = vec![0; weights.len()];
    if sum == 0 {
        if let Some(first) = parts.first_mut() {
            *first = total;
        }
        return parts;
    }
    let mut remainders: Vec<(u128, usize)> = Vec::with_capacity(weights.len());
    for (index, weight) in weights.iter().enumerate() {
        let exact = u128::from(total) * u128::from(*weight);
        parts[index] = u64::try_from(exact / sum).expect("a part is at most the total");
        remainders.push((exact % sum, index));
    }
    let missing = total - parts.iter().sum::<u64>();
    remainders.sort_by(|a, b| b.0.cmp(&a.0).then(a.1.cmp(&b.1)));
    for (_, index) in remainders.iter().cycle().take(usize::try_from(missing).expect("fewer than parts")) {
        parts[*index] += u64::from(!mutant!("split-loses-the-rest"));
    }
    parts
}

/// The accounts that pay for an instance at a time, and their weights. The owner pays if no caller does.
fn payers(instance: &Instance, at: Timestamp) -> (Vec<&AccountName>, Vec<u64>) {
    if at >= owner_pays_from(instance) {
        return (vec![&instance.owner], vec![1]);
    }
    instance.busy_by.iter().map(|(name, busy)| (name, busy.time.0)).filter(|(_, ms)| *ms > 0).unzip()
}

/// Callers pay for the time before this that is not in the ledger yet.
fn owner_pays_from(instance: &Instance) -> Timestamp {
    if instance.payer == Payer::Callers && instance.busy_by.values().any(|busy| busy.time.0 > 0) {
        instance.shared_until().max(instance.charged_from())
    } else {
        instance.charged_from()
    }
}

/// The milliseconds that an account pays for a running instance until `until`, as a caller and as its owner, each with the
/// time whose prices apply. Rounded down once, whereas [`charges`] rounds each hour, so the two can differ slightly.
pub fn shares(
    instance: &Instance,
    account: &AccountName,
    until: Timestamp,
) -> impl Iterator<Item = (Range<Timestamp>, u64)> + use<> {
    let change = owner_pays_from(instance).min(until);
    let as_caller = instance.busy_by.get(account).map(|own| {
        let busy: u128 = instance.busy_by.values().map(|busy| u128::from(busy.time.0)).sum();
        let total = u128::from(change.since(instance.charged_from()).0);
        let share = u64::try_from(total * u128::from(own.time.0) / busy.max(1));
        (priced_from(instance, account)..change, share.expect("a share is at most the total"))
    });
    let as_owner = (instance.owner == *account).then(|| (change..until, until.since(change).0));
    as_caller.into_iter().chain(as_owner).filter(|(_, millis)| *millis > 0)
}

/// The time from which an account's prices apply to its share of an instance. For a caller this is its first call, so
/// its earlier prices do not matter.
pub fn priced_from(instance: &Instance, account: &AccountName) -> Timestamp {
    let first_call = if instance.payer == Payer::Callers { instance.busy_by.get(account) } else { None };
    first_call.map_or(instance.charged_from(), |busy| busy.since.max(instance.charged_from()))
}

/// The part of an hour that the [`charges`] of an instance until `until` are for.
pub(crate) fn span_in(instance: &Instance, hour: Hour, until: Timestamp) -> Range<Timestamp> {
    hour.start().max(instance.charged_from())..hour.next().start().min(until)
}

/// Splits a time span at each full hour.
fn by_hour(from: Timestamp, to: Timestamp) -> impl Iterator<Item = (Hour, Timestamp, Timestamp)> {
    let mut start = from;
    std::iter::from_fn(move || {
        if start >= to {
            return None;
        }
        let hour = start.hour();
        let end = hour.next().start().min(to);
        let part = (hour, start, end);
        start = end;
        Some(part)
    })
}

#[cfg(test)]
#[path = "billing_tests.rs"]
mod tests;
