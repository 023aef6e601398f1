//! Limits requests without an API key, so that anonymous callers leave capacity for callers that have one. The limits
//! apply to each node.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use http::header::CONTENT_LENGTH;
use muster_core::ids::FunctionName;
use muster_net::network;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::admission::webhook::BODY_MAX_BYTES;
use crate::config::Config;
use crate::error::{ErrorKind, InvocationError};

/// Addresses that are remembered. If there are more, new ones are not limited until others have paused for a second.
const ADDRESSES_MAX: usize = 100_000;
/// An address may send the requests of one second at once.
const BURST: Duration = Duration::from_secs(1);
const RETRY_AFTER_S: u64 = 1;
/// Memory for bodies whose signatures are not verified yet, in KiB.
const UNVERIFIED_KIB: u32 = 256 << 10;
/// The part of it that one address may use, so that slow senders do not keep others out.
const UNVERIFIED_KIB_PER_ADDRESS: u32 = UNVERIFIED_KIB / 8;

#[derive(Debug)]
pub(crate) struct AnonymousLimits {
    per_second: u32,
    in_flight_max: u32,
    rates: Mutex<Rates>,
    in_flight: Mutex<HashMap<FunctionName, u32>>,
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
#[derive(Debug)]
struct Rates {
    due: HashMap<IpAddr, Instant>,
    cleaned_at: Instant,
}

/// A request without a key that was admitted. It is in flight until this is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    limits: Arc<AnonymousLimits>,
    function: FunctionName,
}

impl AnonymousLimits {
    pub(crate) fn new(config: &Config) -> Arc<Self> {
        Arc::new(AnonymousLimits {
            per_second: config.anonymous_requests_per_second,
            in_flight_max: config.anonymous_in_flight,
            rates: Mutex::new(Rates { due: HashMap::new(), cleaned_at: Instant::now() }),
            in_flight: Mutex::default(),
            unverified: Arc::new(Semaphore::new(UNVERIFIED_KIB as usize)),
            unverified_by: Mutex::default(),
        })
    }

    /// Admits a request from `client` to a public function.
    pub(crate) fn admit(
        self: &Arc<Self>,
        client: IpAddr,
        function: &FunctionName,
    ) -> Result<Permit, InvocationError> {
        let refused = |detail: String| {
            Err(InvocationError::not_started(ErrorKind::RateLimited, detail).retry_after(RETRY_AFTER_S))
        };
        if !self.rates.lock().admits(network(client), self.per_second) {
            return refused(format!(
                "this node accepts {} requests per second from one address without an API key \
                 (`gateway.anonymous_requests_per_second`)",
                self.per_second
            ));
        }
        let mut in_flight = self.in_flight.lock();
        let count = in_flight.entry(function.clone()).or_default();
        if *count >= self.in_flight_max {
            return refused(format!(
                "{} requests without an API key are in flight to `{function}` through this node, which is the limit \
                 (`gateway.anonymous_in_flight`)",
                self.in_flight_max
            ));
        }
        *count += 1;
        Ok(Permit { limits: Arc::clone(self), function: function.clone() })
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
        let permit = permit.filter(|_| used + kib <= UNVERIFIED_KIB_PER_ADDRESS).ok_or_else(|| {
            let detail = "this node checks the signatures of too many large requests at the same time";
            InvocationError::not_started(ErrorKind::RateLimited, detail).retry_after(RETRY_AFTER_S)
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
        let mut in_flight = self.limits.in_flight.lock();
        if let Some(count) = in_flight.get_mut(&self.function) {
            *count -= 1;
            if *count == 0 {
                in_flight.remove(&self.function);
            }
        }
    }
}

impl Rates {
    fn admits(&mut self, client: IpAddr, per_second: u32) -> bool {
        let now = Instant::now();
        if self.due.len() >= ADDRESSES_MAX && now.duration_since(self.cleaned_at) >= BURST {
            self.due.retain(|_, due| *due > now);
            self.cleaned_at = now;
        }
        let due = self.due.get(&client).map_or(now, |due| (*due).max(now));
        let next = due + BURST / per_second;
        if next > now + BURST {
            return false;
        }
        if self.due.len() < ADDRESSES_MAX || self.due.contains_key(&client) {
            self.due.insert(client, next);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_address_and_each_function_has_a_limit() {
        let config = Config { anonymous_requests_per_second: 4, anonymous_in_flight: 6, ..Config::default() };
        let limits = AnonymousLimits::new(&config);
        let [alpha, beta] = ["alpha", "beta"].map(|name| FunctionName::new(name).unwrap());
        let address = |text: &str| text.parse::<IpAddr>().unwrap();
        let mut permits = Vec::new();
        let mut admit = |from: &str, function| match limits.admit(address(from), function) {
            Ok(permit) => {
                permits.push(permit);
                "admitted"
            }
            Err(error) if error.detail.contains("per_second") => "rate",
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
                assert_eq!(admit(from, function), outcome, "{from} calls {function}");
            }
        }
        tokio::time::advance(BURST / 4).await;
        assert_eq!(admit("192.0.2.1", &beta), "admitted");
        assert_eq!(admit("192.0.2.1", &beta), "rate");
        permits.clear();
        assert!(limits.in_flight.lock().is_empty());
        tokio::time::advance(BURST).await;
        assert!(limits.admit(address("192.0.2.1"), &alpha).is_ok());
    }

    #[test]
    fn unverified_bodies_use_limited_memory() {
        let limits = AnonymousLimits::new(&Config::default());
        let reserve = |host: u8, length: Option<&str>| {
            let headers = length.map(|length| (CONTENT_LENGTH, length.parse().unwrap()));
            limits.reserve_memory([192, 0, 2, host].into(), &HeaderMap::from_iter(headers)).ok()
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
