//! Limits requests without an API key, so that anonymous callers leave capacity for callers that have one. The limits
//! apply to each node.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::HeaderMap;
use http::header::CONTENT_LENGTH;
use muster_api::ErrorCode;
use muster_core::functions::Spec;
use muster_core::ids::FunctionName;
use muster_net::network;
use muster_net::shards::{STRIPES, Striped};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::admission::webhook::BODY_MAX_BYTES;
use crate::config::Config;
use crate::error::{ErrorKind, InvocationError};
use crate::metrics::functions::InFlight;

/// Addresses that a stripe remembers. If there are more, new ones are not limited until others have paused for a second.
const ADDRESSES_MAX: usize = 100_000 / STRIPES;
/// An address may send the requests of one second at once.
const BURST: Duration = Duration::from_secs(1);
/// What a slot can serve if a request takes 0.2 ms.
const PER_SECOND_PER_SLOT: u32 = 5_000;
/// A browser loads a page with this many requests at once, however small the function is.
const IN_FLIGHT_MIN: u32 = 100;
const RETRY_AFTER_S: u64 = 1;
/// Memory for bodies whose signatures are not verified yet, in KiB.
const UNVERIFIED_KIB: u32 = 256 << 10;
/// The part of it that one address may use, so that slow senders do not keep others out.
const UNVERIFIED_KIB_PER_ADDRESS: u32 = UNVERIFIED_KIB / 8;

#[derive(Debug)]
pub(crate) struct AnonymousLimits {
    /// The operator's limits.
    per_second: Option<u32>,
    in_flight_max: Option<u32>,
    rates: Striped<Rates>,
    unverified: Arc<Semaphore>,
    unverified_by: Mutex<HashMap<IpAddr, u32>>,
}

/// Memory for a body whose signature is not checked yet.
#[derive(Debug)]
pub(crate) struct UnverifiedMemory {
    limits: Arc<AnonymousLimits>,
    address: IpAddr,
    kib: u32,
    _permit: OwnedSemaphorePermit,
}

/// For each address, the time at which its requests so far would have arrived if they kept to the rate. Known as the
/// generic cell rate algorithm.
#[derive(Debug, Default)]
struct Rates {
    /// By the hash of an address and, unless the rate is for all functions together, the function.
    due: BTreeMap<u64, Instant>,
    cleaned_at: Option<Instant>,
}

/// A request without a key that was admitted. It is in flight until this is dropped.
#[derive(Debug)]
pub(crate) struct Permit(InFlight);

impl AnonymousLimits {
    pub(crate) fn new(config: &Config) -> Arc<Self> {
        Arc::new(AnonymousLimits {
            per_second: Some(config.anonymous_requests_per_second).filter(|limit| *limit > 0),
            in_flight_max: Some(config.anonymous_in_flight).filter(|limit| *limit > 0),
            rates: Striped::default(),
            unverified: Arc::new(Semaphore::new(UNVERIFIED_KIB as usize)),
            unverified_by: Mutex::default(),
        })
    }

    /// Admits a request from `client` to a public function.
    pub(crate) fn admit(
        &self,
        client: IpAddr,
        function: &FunctionName,
        spec: &Spec,
        in_flight: &InFlight,
    ) -> Result<Permit, InvocationError> {
        let refused = |code, detail: String| {
            Err(InvocationError::not_started(ErrorKind::RateLimited, detail)
                .with_code(code)
                .retry_after(RETRY_AFTER_S))
        };
        let client = network(client);
        let slots = spec.scaling.max.saturating_mul(spec.concurrency).max(1);
        let by_capacity = self.per_second.is_none().then(|| slots.saturating_mul(PER_SECOND_PER_SLOT));
        for (limit, function, setting) in [
            (spec.traffic.anonymous_requests_per_second.or(by_capacity), Some(function), "the function's `"),
            (self.per_second, None, "`gateway."),
        ] {
            if let Some(limit) = limit
                && let (mut rates, sender) = self.rates.of((client, function))
                && !rates.admits(sender, limit)
            {
                return refused(
                    ErrorCode::RateLimited,
                    format!(
                        "this node accepts {limit} requests per second from one address without an API key \
                     ({setting}anonymous_requests_per_second`)"
                    ),
                );
            }
        }
        let (limit, setting) = match (spec.traffic.anonymous_in_flight, self.in_flight_max) {
            (own, Some(max)) if own.is_none_or(|own| own > max) => (max, "`gateway."),
            // Half of the queue is left for callers with a key.
            (own, _) => (
                own.unwrap_or(slots.saturating_add(spec.max_waiting / 2).max(IN_FLIGHT_MIN)),
                "the function's `",
            ),
        };
        if in_flight.try_update(Relaxed, Relaxed, |count| (count < limit).then(|| count + 1)).is_err() {
            return refused(
                ErrorCode::ConcurrencyLimited,
                format!(
                    "{limit} requests without an API key are in flight to `{function}` through this node, which is the limit \
                 ({setting}anonymous_in_flight`)"
                ),
            );
        }
        Ok(Permit(Arc::clone(in_flight)))
    }

    /// Reserves memory for a body, until its signature is checked.
    pub(crate) fn reserve_memory(
        self: &Arc<Self>,
        address: IpAddr,
        headers: &HeaderMap,
    ) -> Result<UnverifiedMemory, InvocationError> {
        let length = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
        let bytes: u64 = length.unwrap_or(BODY_MAX_BYTES).min(BODY_MAX_BYTES);
        let kib = u32::try_from(bytes / 1024 + 1).expect("the largest body has far fewer KiB");
        let address = network(address);
        let mut by_address = self.unverified_by.lock();
        let used = by_address.get(&address).copied().unwrap_or_default();
        let permit = Arc::clone(&self.unverified).try_acquire_many_owned(kib).ok();
        let permit = if used + kib <= UNVERIFIED_KIB_PER_ADDRESS { permit } else { None };
        let permit = permit.ok_or_else(|| {
            let detail = "this node checks the signatures of too many large requests at the same time";
            InvocationError::not_started(ErrorKind::RateLimited, detail)
                .with_code(ErrorCode::Overloaded)
                .retry_after(RETRY_AFTER_S)
        })?;
        by_address.insert(address, used + kib);
        Ok(UnverifiedMemory { limits: Arc::clone(self), address, kib, _permit: permit })
    }
}

impl Drop for UnverifiedMemory {
    fn drop(&mut self) {
        let mut by_address = self.limits.unverified_by.lock();
        if let Some(used) = by_address.get_mut(&self.address) {
            *used -= self.kib;
            if *used == 0 {
                by_address.remove(&self.address);
            }
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl Rates {
    fn admits(&mut self, sender: u64, per_second: u32) -> bool {
        let now = Instant::now();
        if self.due.len() >= ADDRESSES_MAX && self.cleaned_at.is_none_or(|at| now - at >= BURST) {
            self.due.retain(|_, due| *due > now);
            self.cleaned_at = Some(now);
        }
        let Some(due) = self.due.get_mut(&sender) else {
            if self.due.len() < ADDRESSES_MAX {
                self.due.insert(sender, now + BURST / per_second);
            }
            return true;
        };
        let next = (*due).max(now) + BURST / per_second;
        let is_admitted = next <= now + BURST;
        if is_admitted {
            *due = next;
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use muster_core::functions::Program;

    use super::*;

    fn spec() -> Spec {
        Spec::new(Program::Command(vec!["function".into()]).into())
    }

    #[tokio::test(start_paused = true)]
    async fn limits_follow_the_capacity_unless_the_function_or_the_operator_sets_them() {
        for (slots, max_waiting, own, operator, in_flight, per_second) in [
            (1, 0, None, 0, 100, 5_000),
            (4, 1_000, None, 0, 504, 20_000),
            (4, 1_000, Some(10), 0, 10, 10),
            (1, 0, Some(8_000), 0, 8_000, 8_000),
            (1, 0, None, 8_000, 8_000, 8_000),
            (1, 0, Some(10), 20, 10, 10),
            (1, 0, Some(40), 20, 20, 20),
        ] {
            let mut spec = Spec { max_waiting, ..spec() };
            let mut config = Config::default();
            spec.scaling.max = slots;
            let admitted = |config: &Config, spec: &Spec, is_kept: bool| {
                let limits = AnonymousLimits::new(config);
                let name = FunctionName::new("f").unwrap();
                let count = InFlight::default();
                // Requests that stay in flight each have an address of their own.
                let address = |number: u32| IpAddr::from((number * u32::from(is_kept)).to_be_bytes());
                let permits =
                    (0..).map_while(|number| limits.admit(address(number), &name, spec, &count).ok());
                permits.map(|permit| is_kept.then_some(permit)).collect::<Vec<_>>().len()
            };
            spec.traffic.anonymous_in_flight = own;
            config.anonymous_in_flight = operator;
            spec.traffic.anonymous_requests_per_second = own;
            config.anonymous_requests_per_second = operator;
            let found = (admitted(&config, &spec, true), admitted(&config, &spec, false));
            assert_eq!(found, (in_flight, per_second), "{slots} slots, {own:?}, {operator}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_address_and_each_function_has_a_limit() {
        let config = Config { anonymous_requests_per_second: 4, anonymous_in_flight: 6, ..Config::default() };
        let limits = AnonymousLimits::new(&config);
        let [alpha, beta] =
            ["alpha", "beta"].map(|name| (FunctionName::new(name).unwrap(), InFlight::default()));
        let address = |text: &str| text.parse::<IpAddr>().unwrap();
        let mut permits = Vec::new();
        let mut admit = |from: &str, (name, count): &(FunctionName, InFlight)| match limits.admit(
            address(from),
            name,
            &spec(),
            count,
        ) {
            Ok(permit) => {
                permits.push(permit);
                "admitted"
            }
            Err(error) if error.code() == ErrorCode::RateLimited && error.detail.contains("per_second") => {
                "rate"
            }
            Err(_) => "in flight",
        };
        for (from, function, outcome, times) in [
            ("2001:db8::1", &alpha, "admitted", 4),
            ("2001:db8::2", &alpha, "rate", 1),
            ("192.0.2.1", &alpha, "admitted", 2),
            ("192.0.2.1", &alpha, "in flight", 1),
            ("192.0.2.1", &beta, "admitted", 1),
            ("192.0.2.1", &beta, "rate", 1),
        ] {
            for _ in 0..times {
                assert_eq!(admit(from, function), outcome, "{from} calls {function:?}");
            }
        }
        tokio::time::advance(BURST / 4).await;
        assert_eq!(admit("192.0.2.1", &beta), "admitted");
        assert_eq!(admit("192.0.2.1", &beta), "rate");
        permits.clear();
        assert_eq!([alpha.1.load(Relaxed), beta.1.load(Relaxed)], [0, 0]);
        tokio::time::advance(BURST).await;
        assert!(limits.admit(address("192.0.2.1"), &alpha.0, &spec(), &alpha.1).is_ok());
    }

    #[test]
    fn unverified_bodies_use_limited_memory() {
        let limits = AnonymousLimits::new(&Config::default());
        let reserve = |host: u8, length: Option<&str>| {
            let headers = length.map(|length| (CONTENT_LENGTH, length.parse().unwrap()));
            limits.reserve_memory([192, 0, 2, host].into(), &headers.into_iter().collect::<HeaderMap>()).ok()
        };
        let of_one: Vec<_> = std::iter::from_fn(|| reserve(1, None)).collect();
        assert_eq!(of_one.len(), 5, "one address leaves memory for others");
        let held: Vec<_> = (2..100).map_while(|host| reserve(host, None)).collect();
        assert_eq!(of_one.len() + held.len(), 42);
        assert!(reserve(100, Some("1000")).is_some() && reserve(100, Some("6000000")).is_none());
        drop((of_one, held));
        assert!(reserve(1, Some("6000000")).is_some());
    }
}
