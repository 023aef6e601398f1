//! The configuration of the invocation path.

use std::time::Duration;

use muster_core::functions::{AppHosts, Spec};
use muster_core::ids::NodeId;
use muster_net::PeerClient;
use muster_net::peers::Medium;
use serde::{Deserialize, Serialize};

use crate::headers::forwarded::Network;

/// What nodes add to the head of a function's response.
const NODE_HEAD_MAX_BYTES: usize = 64 * 1024;

/// The path of an invocation, from the client to an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// This node. Set when the node knows its identity.
    #[serde(skip)]
    pub node: NodeId,
    /// Whether clients use TLS. Set by the node.
    #[serde(skip)]
    pub is_https: bool,
    /// From `http.apps_domain`. Set by the node.
    #[serde(skip)]
    pub apps: Option<AppHosts>,
    /// From `http.dashboard_host`. Set by the node.
    #[serde(skip)]
    pub dashboard_host: Option<String>,
    /// The networks (`"10.0.0.0/8"`) or addresses of proxies and load balancers in front of this node. Their
    /// `Forwarded` and `X-Forwarded-…` headers reach functions, and limits per address count the client behind them.
    /// List only proxies that set these headers themselves.
    pub trusted_proxies: Vec<Network>,
    /// The rate limit for requests without an API key, per client address (per /64 for IPv6) and for all functions
    /// together, up to 1,000,000. Further requests return 429. With 0, each function's capacity or its own setting decides.
    pub anonymous_requests_per_second: u32,
    /// How many requests without an API key may wait or run at the same time, per function, up to 1,000,000. A function
    /// may set a lower limit. Further requests return 429. With 0, each function's capacity or its own setting decides.
    pub anonymous_in_flight: u32,
    /// The largest request body for a function without its own `body_max_bytes`, up to 1 TiB. A larger one returns 413.
    pub body_max_bytes: u64,
    /// The largest `body_max_bytes` that a function may set, up to 1 TiB. The setting above is always allowed.
    pub function_body_max_bytes: u64,
    /// Bodies of known length up to this size are buffered before an instance is chosen, so a slow client occupies no
    /// slot and the request can be retried. At most 16 MiB.
    pub replay_max_bytes: u64,
    /// A request returns 408 if the client sends nothing of its body for this long. At most an hour.
    pub body_idle_ms: u64,
    /// The timeout for connecting to an instance, or to another node including TLS. At most a minute.
    pub connect_timeout_ms: u64,
    /// How long idle connections to instances are reused. Common servers close theirs after 2 to 5 s, and a request
    /// that arrives at that moment is lost. At most an hour.
    pub upstream_idle_ms: u64,
    /// The largest header section of a function's response: 8 KiB to 16 MiB. A larger one returns 502.
    pub upstream_head_max_bytes: usize,
    /// How long an instance may still work on a request after its deadline. It is then drained and replaced. At
    /// most an hour.
    pub overrun_max_ms: u64,
    /// How long no requests are sent to a node that could not be reached. At most a minute.
    pub avoid_ms: u64,
    /// How long requests stay queued if there is neither a quorum nor an instance that can serve them. At most a
    /// minute.
    pub quorum_grace_ms: u64,
    /// How long another node may hold a request slot of this host without using it. At most a minute.
    pub token_ttl_ms: u64,
    /// How long a long poll for free slots on another node stays open. At most a minute.
    pub poll_ms: u64,
    /// How many functions `/metrics` names, at most 10,000: the most used ones. All others are counted together. With
    /// 0, `/metrics` contains no function names.
    pub metrics_functions_max: usize,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            node: NodeId::default(),
            is_https: false,
            apps: None,
            dashboard_host: None,
            trusted_proxies: Vec::new(),
            anonymous_requests_per_second: 0,
            anonymous_in_flight: 0,
            body_max_bytes: 6 * 1024 * 1024,
            function_body_max_bytes: 1 << 30,
            replay_max_bytes: 64 * 1024,
            body_idle_ms: 10_000,
            connect_timeout_ms: 1_000,
            upstream_idle_ms: 1_500,
            upstream_head_max_bytes: 64 * 1024,
            overrun_max_ms: 10_000,
            avoid_ms: 500,
            quorum_grace_ms: 2_000,
            token_ttl_ms: 2_000,
            poll_ms: 2_000,
            metrics_functions_max: 100,
        }
    }
}

/// A setting is out of range.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{field}` must be between {min} and {max}")]
pub struct ConfigError {
    pub field: &'static str,
    pub min: u64,
    pub max: u64,
}

impl Config {
    /// Checks the range of every setting.
    ///
    /// # Errors
    /// With the first setting that is out of range.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let head = u64::try_from(self.upstream_head_max_bytes).unwrap_or(u64::MAX);
        let metrics_functions = u64::try_from(self.metrics_functions_max).unwrap_or(u64::MAX);
        for (field, value, min, max) in [
            ("anonymous_requests_per_second", self.anonymous_requests_per_second.into(), 0, 1_000_000),
            ("anonymous_in_flight", self.anonymous_in_flight.into(), 0, 1_000_000),
            ("body_max_bytes", self.body_max_bytes, 1, 1 << 40),
            ("function_body_max_bytes", self.function_body_max_bytes, 1, 1 << 40),
            ("replay_max_bytes", self.replay_max_bytes, 0, 16 << 20),
            ("body_idle_ms", self.body_idle_ms, 1, 3_600_000),
            ("connect_timeout_ms", self.connect_timeout_ms, 1, 60_000),
            ("upstream_idle_ms", self.upstream_idle_ms, 0, 3_600_000),
            // hyper needs at least 8 KiB.
            ("upstream_head_max_bytes", head, 8 * 1024, 16 << 20),
            ("overrun_max_ms", self.overrun_max_ms, 1, 3_600_000),
            ("avoid_ms", self.avoid_ms, 1, 60_000),
            ("quorum_grace_ms", self.quorum_grace_ms, 0, 60_000),
            ("token_ttl_ms", self.token_ttl_ms, 1, 60_000),
            ("poll_ms", self.poll_ms, 1, 60_000),
            ("metrics_functions_max", metrics_functions, 0, 10_000),
        ] {
            if !(min..=max).contains(&value) {
                return Err(ConfigError { field, min, max });
            }
        }
        Ok(())
    }

    /// The client for other nodes, with the timeouts and limits that invocations need.
    pub fn peer_client(&self, medium: impl Into<Medium>) -> PeerClient {
        let head_max_bytes = self.upstream_head_max_bytes.saturating_add(NODE_HEAD_MAX_BYTES);
        PeerClient::new(medium, self.connect_timeout(), head_max_bytes)
    }

    /// The largest request body for a function.
    pub(crate) fn body_limit(&self, spec: &Spec) -> u64 {
        let allowed = self.function_body_max_bytes.max(self.body_max_bytes);
        spec.hosting.body_max_bytes.map_or(self.body_max_bytes, |own| own.min(allowed))
    }

    pub(crate) fn connect_timeout(&self) -> Duration {
        Duration::from_millis(self.connect_timeout_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_the_first_setting_out_of_range() {
        assert_eq!(Config::default().validate(), Ok(()));
        let small = Config { upstream_head_max_bytes: 1, ..Config::default() };
        assert_eq!(small.validate().unwrap_err().field, "upstream_head_max_bytes");
        let unknown = serde_json::from_str::<Config>(r#"{"body_max":1}"#).unwrap_err();
        assert!(unknown.to_string().contains("body_max"), "{unknown}");
    }
}
