//! Usage as the API and the usage export show it.

use muster_api as api;
use muster_core::ids::{AccountName, FunctionName};
use muster_core::ledger::{Period, Sums};
use muster_util::time::time;

pub fn usage_row(
    account: &AccountName,
    function: &FunctionName,
    period: Option<Period>,
    sums: &Sums,
) -> api::Usage {
    let Sums { usage, time: instances } = sums;
    let grain = match period {
        Some(Period::Hour(_)) => api::Grain::Hour,
        Some(Period::Day(_)) => api::Grain::Day,
        Some(Period::Month(_)) => api::Grain::Month,
        None => api::Grain::Total,
    };
    api::Usage {
        account: account.to_string(),
        function: function.to_string(),
        period: grain,
        from: period.map(|period| time(period.start())),
        invocations: usage.invocations,
        failures: usage.failures,
        errors: usage.errors,
        cold_starts: usage.cold_starts,
        busy_ms: usage.busy_ms,
        memory_mb_ms: usage.memory_mb_ms,
        request_bytes: usage.request_bytes,
        response_bytes: usage.response_bytes,
        instance_ms: instances.millis,
        instance_memory_mb_ms: instances.memory_mb_ms,
        startup_ms: instances.startup_millis,
        burst_startup_ms: instances.burst_startup_millis,
        sleep_ms: instances.sleep_millis,
        sleep_memory_mb_ms: instances.sleep_mb_ms,
        units: usage.units.iter().map(|(name, count)| (name.to_string(), count)).collect(),
        tenant: None,
    }
}
