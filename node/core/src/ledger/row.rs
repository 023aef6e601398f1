//! What a node reports of invocations.

use serde::{Deserialize, Serialize};

use super::{MINUTE, StoredResponse, UnitCounts, Usage};
use crate::ids::{AccountName, FunctionName, InstanceId, TenantId};
use crate::layout::Since;
use crate::units::{Hour, Timestamp};

/// Invocations of one function by one account on one instance in one minute. A row with units is that of a single request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageRow {
    pub account: AccountName,
    pub function: FunctionName,
    pub instance: InstanceId,
    pub hour: Hour,
    pub usage: Usage,
    /// The tenant that the instance serves.
    #[serde(with = "Since::<19>")]
    pub tenant: Option<TenantId>,
    #[serde(with = "Since::<20>")]
    pub detail: RowDetail,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowDetail {
    /// Within the row's hour.
    pub minute: Option<u8>,
    /// The units so far of a request that goes on.
    pub running: UnitCounts,
    /// The `running` units of the request's previous row, which this one replaces.
    pub withdrawn: UnitCounts,
    pub stored: Option<StoredResponse>,
    /// Whether its units were first reported after its response had begun.
    pub is_reported_late: bool,
}

impl UsageRow {
    /// A row without usage.
    #[inline]
    pub fn new(
        account: AccountName,
        function: FunctionName,
        instance: InstanceId,
        tenant: Option<TenantId>,
        at: Timestamp,
    ) -> Self {
        let mut row = UsageRow {
            account,
            function,
            instance,
            hour: Hour(0),
            usage: Usage::default(),
            tenant,
            detail: RowDetail::default(),
        };
        row.set_time(at);
        row
    }

    #[inline]
    pub fn set_time(&mut self, at: Timestamp) {
        self.hour = at.hour();
        self.detail.minute = u8::try_from(at.since(self.hour.start()).0 / MINUTE.0).ok();
    }

    /// The start of its minute. Without one, the time of its hour that is nearest to `now`.
    pub(crate) fn time(&self, now: Timestamp) -> Timestamp {
        let start = self.hour.start();
        let at = self.detail.minute.map_or(now, |minute| Timestamp(start.0 + u64::from(minute) * MINUTE.0));
        at.clamp(start, Timestamp(self.hour.next().start().0 - 1))
    }

    /// Whether it has only counters, so that it may be added to others.
    #[inline]
    pub fn is_plain(&self) -> bool {
        let RowDetail { running, withdrawn, stored, .. } = &self.detail;
        self.usage.units.is_empty() && running.is_empty() && withdrawn.is_empty() && stored.is_none()
    }
}
