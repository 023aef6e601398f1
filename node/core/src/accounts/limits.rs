//! Limits per account for everything that accounts share: the replicated state, the nodes, and the log.

use serde::{Deserialize, Serialize};

use super::{Budget, Role};
use crate::layout::Since;
use crate::rejection::Rejection;
use crate::resources::Resources;
use crate::units::{Millis, Timestamp};

/// Functions of one account.
pub const FUNCTIONS_DEFAULT: u64 = 100;
/// Bytes of the specs of all kept versions of an account's functions, as
/// [`Spec::weight`](crate::functions::Spec::weight) counts them. Every node keeps them in memory.
pub const SPEC_BYTES_DEFAULT: u64 = 8 << 20;
/// Secrets of one account: 40 variables for each of 50 apps.
pub const SECRETS_DEFAULT: u64 = 2000;
/// Live instances of all functions of one account.
pub const INSTANCES_DEFAULT: u64 = 200;
/// Bytes of an account's packages on a node's disk: 8 GiB.
pub const PACKAGE_BYTES_DEFAULT: u64 = 8 << 30;
/// Packages of one account, or two for each function that it may have. It also bounds small packages, since each is a row in the state and a file on nodes.
pub const PACKAGES_PER_ACCOUNT_MAX: usize = 200;
/// Ten changes a second: more than a deployment script makes, and far less than the log can process.
pub const CHANGES_PER_MINUTE_DEFAULT: u64 = 600;
/// An account without a limit of its own may reserve 1/`CAPACITY_SHARE` of the cluster's memory and CPU, so that
/// there is always room for others.
pub const CAPACITY_SHARE: u64 = 2;

const MINUTE_MS: u64 = 60_000;

/// The limits of one account. `None`: the default for a user, no limit for an admin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    pub functions: Option<u64>,
    pub spec_bytes: Option<u64>,
    pub instances: Option<u64>,
    pub memory_mb: Option<u64>,
    /// Thousandths of one core.
    pub cpu_millis: Option<u64>,
    pub package_bytes: Option<u64>,
    pub changes_per_minute: Option<u64>,
    /// Calls by the account. Without a default, like the next two.
    pub requests_per_second: Option<u64>,
    pub in_flight: Option<u64>,
    pub budget: Option<Budget>,
    #[serde(with = "Since::<16>")]
    pub secrets: Option<u64>,
}

impl Limits {
    /// The limits in effect for an account with this role. `capacity` is that of all nodes together. `None`: no
    /// limit.
    #[must_use]
    pub fn in_effect(self, role: Role, capacity: Resources) -> Limits {
        if role == Role::Admin {
            return self;
        }
        Limits {
            functions: self.functions.or(Some(FUNCTIONS_DEFAULT)),
            spec_bytes: self.spec_bytes.or(Some(SPEC_BYTES_DEFAULT)),
            instances: self.instances.or(Some(INSTANCES_DEFAULT)),
            memory_mb: self.memory_mb.or(Some(capacity.memory_mb / CAPACITY_SHARE)),
            cpu_millis: self.cpu_millis.or(Some(capacity.cpu_millis / CAPACITY_SHARE)),
            package_bytes: self.package_bytes.or(Some(PACKAGE_BYTES_DEFAULT)),
            changes_per_minute: self.changes_per_minute.or(Some(CHANGES_PER_MINUTE_DEFAULT)),
            secrets: self.secrets.or(Some(SECRETS_DEFAULT)),
            ..self
        }
    }
}

/// Refuses a change after which the account would have `wanted` of something, if that exceeds `limit`.
pub(crate) fn check_limit(what: &str, wanted: u64, limit: Option<u64>) -> Result<(), Rejection> {
    match limit.filter(|max| wanted > *max) {
        Some(max) => Err(Rejection::AccountLimit { what: what.to_owned(), max }),
        None => Ok(()),
    }
}

/// The number of changes that an account has made in the present minute of the replicated clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeCounter {
    minute: u64,
    count: u64,
}

impl ChangeCounter {
    /// The number of changes in the minute of `now`.
    pub fn at(self, now: Timestamp) -> u64 {
        if self.minute == now.0 / MINUTE_MS { self.count } else { 0 }
    }

    /// Counts one more change.
    ///
    /// # Errors
    /// [`Rejection::Rate`] if there were `limit` changes in this minute already.
    pub(crate) fn count(self, now: Timestamp, limit: Option<u64>) -> Result<ChangeCounter, Rejection> {
        let count = self.at(now);
        match limit.filter(|max| count >= *max) {
            Some(max) => Err(Rejection::Rate { max, retry_after: Millis(MINUTE_MS - now.0 % MINUTE_MS) }),
            None => Ok(ChangeCounter { minute: now.0 / MINUTE_MS, count: count + 1 }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_limited_per_minute() {
        let mut changes = ChangeCounter::default();
        for (at, allowed, retry_ms) in [
            (60_000, true, 0),
            (60_001, true, 0),
            (90_000, false, 30_000),
            (119_999, false, 1),
            (120_000, true, 0),
        ] {
            match changes.count(Timestamp(at), Some(2)) {
                Ok(next) => changes = next,
                Err(refused) => {
                    assert_eq!(refused, Rejection::Rate { max: 2, retry_after: Millis(retry_ms) });
                    assert!(!allowed, "{at}");
                    continue;
                }
            }
            assert!(allowed, "{at}");
        }
        assert!(changes.count(Timestamp(120_001), None).is_ok(), "an admin has no limit");
    }

    #[test]
    fn only_users_have_default_limits() {
        let capacity = Resources { memory_mb: 1000, cpu_millis: 4000 };
        let set = Limits { functions: Some(3), ..Limits::default() };
        let user = set.in_effect(Role::User, capacity);
        assert_eq!((user.functions, user.memory_mb, user.cpu_millis), (Some(3), Some(500), Some(2000)));
        assert_eq!(set.in_effect(Role::Admin, capacity), set);
    }
}
