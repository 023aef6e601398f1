//! What is noted about each running request, because any of them may still fail.

use std::net::IpAddr;

use http::{HeaderMap, HeaderName, Method};
use muster_api::ErrorCode;
use muster_core::ids::{AccountName, InstanceId, NAME_MAX};
use muster_core::units::Timestamp;
use muster_net::network;

use super::RequestRecord;
use crate::headers::{INSTANCE, VERSION};
use crate::metrics::outcomes::CallerId;
use crate::metrics::tally::Ended;

const ID_BYTES: usize = 32;
/// Callers choose the method and the path, so both need a limit.
const METHOD_MAX_BYTES: usize = 16;
const PATH_MAX_BYTES: usize = 128;
/// The last segments of the paths that uptime monitors usually request.
const HEALTH_CHECKS: [&[u8]; 7] =
    [b"health", b"healthz", b"healthcheck", b"livez", b"readyz", b"ping", b"up"];

pub(crate) fn is_health_check(path: &[u8]) -> bool {
    let last = path.rsplit(|byte| *byte == b'/').find(|segment| !segment.is_empty());
    last.is_some_and(|segment| HEALTH_CHECKS.contains(&segment))
}

/// Has copies of the strings, because a shared `Uri` would keep the connection from reusing its read buffer.
pub(crate) struct Summary {
    invocation: Prefix<ID_BYTES>,
    method: Prefix<METHOD_MAX_BYTES>,
    path: Prefix<PATH_MAX_BYTES>,
    /// Empty if the caller is anonymous, or was refused.
    account: Prefix<NAME_MAX>,
    /// The client's. No record has it.
    pub(crate) address: Option<IpAddr>,
    pub(crate) error: Option<ErrorCode>,
    /// The instance and its version.
    pub(crate) served_by: Option<(InstanceId, u64)>,
    pub(crate) is_async: bool,
    /// Whether this node has refused it because of a limit on its caller.
    pub(crate) is_over_limit: bool,
    /// Whether the function's name has got a new owner since the request was accepted.
    pub(crate) is_for_other_owner: bool,
}

/// The first bytes of a string.
struct Prefix<const N: usize> {
    bytes: [u8; N],
    /// Of the whole string.
    length: usize,
}

impl Summary {
    /// `path` has no query. `invocation` is empty if the request has no id.
    pub(crate) fn new(invocation: &str, method: &Method, path: &str) -> Self {
        Summary {
            invocation: Prefix::of(invocation),
            method: Prefix::of(method.as_str()),
            path: Prefix::of(if path.is_empty() { "/" } else { path }),
            account: Prefix::of(""),
            address: None,
            error: None,
            served_by: None,
            is_async: false,
            is_over_limit: false,
            is_for_other_owner: false,
        }
    }

    pub(crate) fn called_by(&mut self, account: &AccountName) {
        self.account = Prefix::of(account.as_str());
    }

    /// Notes the instance that the host has named in a response.
    pub(crate) fn responded(&mut self, headers: &HeaderMap) {
        let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
        let instance = text(INSTANCE).and_then(|id| id.parse::<InstanceId>().ok());
        self.served_by = instance.zip(text(VERSION).and_then(|number| number.parse::<u64>().ok()));
    }

    /// For whom the outcome counts. `None` if it does not count towards an outage.
    pub(crate) fn caller(&self) -> Option<CallerId> {
        if self.is_async || self.is_over_limit {
            return None;
        }
        let caller = match self.account.kept() {
            [] => match network(self.address?) {
                IpAddr::V4(address) => CallerId::of(&address.octets()),
                IpAddr::V6(address) => CallerId::of(&address.octets()),
            },
            account => CallerId::of(account),
        };
        Some(if is_health_check(self.path.kept()) { CallerId::HealthCheck } else { caller })
    }

    pub(super) fn to_record(&self, ended: &Ended, now: Timestamp) -> RequestRecord {
        let duration_ms = u64::try_from(ended.duration.as_millis()).unwrap_or(u64::MAX);
        let (instance, version) = self.served_by.unzip();
        RequestRecord {
            arrived: Timestamp(now.0.saturating_sub(duration_ms)),
            invocation: (self.invocation.length > 0).then(|| self.invocation.text()),
            method: self.method.text(),
            path: self.path.text(),
            account: (self.account.length > 0).then(|| self.account.text()),
            status: ended.status,
            error: self.error.map(|code| code.as_str().to_owned()),
            wait: ended.wait,
            duration: ended.duration,
            has_failed: ended.has_failed(),
            is_cold_start: ended.is_cold_start,
            is_async: self.is_async,
            version,
            instance,
        }
    }
}

impl<const N: usize> Prefix<N> {
    fn of(text: &str) -> Self {
        let mut bytes = [0; N];
        let kept = text.len().min(N);
        bytes[..kept].copy_from_slice(&text.as_bytes()[..kept]);
        Prefix { bytes, length: text.len() }
    }

    fn kept(&self) -> &[u8] {
        &self.bytes[..self.length.min(N)]
    }

    fn text(&self) -> String {
        // The cut may be inside a character.
        let whole = self.kept().utf8_chunks().next().map_or("", |chunk| chunk.valid());
        [whole, if self.length > N { "…" } else { "" }].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_strings_are_cut_between_characters() {
        for (text, kept) in [("", ""), ("/abc", "/abc"), ("/abcd", "/abc…"), ("/abé", "/ab…")] {
            assert_eq!(Prefix::<4>::of(text).text(), kept);
        }
    }
}
