//! Which callers share the cost of an instance: those of its present time awake, on the last day that had any.

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::Instance;
use crate::ids::AccountName;
use crate::mutant;
use crate::units::{Day, Millis, Timestamp};

/// How far usage can overtake the report of a wake, which a host repeats every second.
const WAKE_REPORTED_WITHIN: Millis = Millis::from_secs(10);

/// The calls of an account on one instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallerActivity {
    pub time: Millis,
    /// When the first one was recorded.
    pub since: Timestamp,
}

/// What decides when [`Instance::busy_by`] starts over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sharing {
    /// The day of the invocations in `busy_by`. `None`: they count for as long as the instance lives.
    pub(crate) day: Option<Day>,
    /// Usage that was recorded during the present sleep. It belongs to a wake if one follows at once. Otherwise it came too
    /// late for the time before the sleep.
    #[serde(deserialize_with = "crate::maps::map")]
    while_asleep: OrdMap<AccountName, CallerActivity>,
}

impl Instance {
    /// When its callers stop paying, unless there is another invocation. That is at the end of the following day, so that
    /// the keep-alive after an invocation at 23:59 does not fall to the owner.
    pub(crate) fn shared_until(&self) -> Timestamp {
        self.sharing.day.map_or(Timestamp(u64::MAX), |day| day.next().next().start())
    }

    /// Counts busy time towards a caller's share. Earlier days must be charged already.
    pub(crate) fn count_caller(&mut self, account: &AccountName, busy: Millis, now: Timestamp) {
        let callers = if self.sleep.is_asleep() {
            self.sharing.while_asleep = self.sharing.take_wakers(now);
            &mut self.sharing.while_asleep
        } else {
            let today = now.hour().day();
            if self.sharing.day.replace(today) != Some(today) {
                self.busy_by.clear();
            }
            &mut self.busy_by
        };
        let first = CallerActivity { time: Millis::ZERO, since: now };
        callers.entry(account.clone()).or_insert(first).time += busy;
    }

    /// Begins a time awake. The time until `now` must be charged already.
    pub(crate) fn restart_shares(&mut self, now: Timestamp) {
        if !mutant!("past-callers-pay") {
            self.busy_by = self.sharing.take_wakers(now);
            self.sharing.day = Some(now.hour().day());
        }
    }

    pub(crate) fn callers(&self) -> impl Iterator<Item = &AccountName> {
        self.busy_by.keys().chain(self.sharing.while_asleep.keys())
    }

    pub(crate) fn has_caller(&self, account: &AccountName) -> bool {
        self.busy_by.contains_key(account) || self.sharing.while_asleep.contains_key(account)
    }

    /// The account's share until now must be charged already.
    pub(crate) fn forget_caller(&mut self, account: &AccountName) {
        self.busy_by.remove(account);
        self.sharing.while_asleep.remove(account);
    }
}

impl Sharing {
    fn take_wakers(&mut self, now: Timestamp) -> OrdMap<AccountName, CallerActivity> {
        let recorded = std::mem::take(&mut self.while_asleep).into_iter();
        recorded.filter(|(_, activity)| now.since(activity.since) <= WAKE_REPORTED_WITHIN).collect()
    }
}
