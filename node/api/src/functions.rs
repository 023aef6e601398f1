//! Functions and how they scale.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{self, Deserializer, Unexpected, Visitor};
use serde::{Deserialize, Serialize};

use crate::invocations::{EventFilter, Retry, Schedule};
use crate::traffic::{Affinity, ReuseConnections};

/// The specification of a function, with either `image` or `command`. `docs/reference/function-toml.md` has the details of each
/// setting, and [`FullSpec`](crate::FullSpec) holds those that this type lacks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct FunctionSpec {
    /// A container image, `[host[:port]/]name[:tag]` or `name@sha256:…`, for the sandbox and Docker engines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// An executable and its arguments, at most 256 strings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<Vec<String>>,
    /// The digest of an uploaded package that contains the image or the executable: `sha256:` and 64 hexadecimal
    /// digits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub package: Option<String>,
    /// Environment variables, at most 256.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// The port on which an instance listens inside its container, 1 to 65535.
    #[serde(default = "defaults::port")]
    #[cfg_attr(feature = "openapi", schema(default = defaults::port))]
    pub port: u16,
    /// The path of the readiness probe, starting with `/`.
    #[serde(default)]
    pub readiness_path: Option<String>,
    /// The memory reserved for each instance on its host, in MiB: 4 to 1,048,576.
    #[serde(default = "defaults::memory_mb")]
    #[cfg_attr(feature = "openapi", schema(default = defaults::memory_mb))]
    pub memory_mb: u32,
    /// The CPU of each instance, in thousandths of a core: 1 to 1,024,000.
    #[serde(default = "defaults::cpu_millis")]
    #[cfg_attr(feature = "openapi", schema(default = defaults::cpu_millis))]
    pub cpu_millis: u32,
    /// How many requests an instance serves at the same time: 1 to 10,000.
    #[serde(default = "defaults::concurrency")]
    #[cfg_attr(feature = "openapi", schema(default = defaults::concurrency))]
    pub concurrency: u32,
    /// The time limit of an invocation, including the queue and a cold start, in milliseconds: 1 to 86,400,000, so an
    /// invocation may run for up to 24 hours.
    #[serde(default = "defaults::timeout_ms")]
    #[cfg_attr(feature = "openapi", schema(default = defaults::timeout_ms))]
    pub timeout_ms: u64,
    /// How long an instance may take from launch to ready, in milliseconds: 1 to 3,600,000 (one hour).
    #[serde(default = "defaults::startup_timeout_ms")]
    #[cfg_attr(feature = "openapi", schema(default = defaults::startup_timeout_ms))]
    pub startup_timeout_ms: u64,
    #[serde(default)]
    pub scaling: Scaling,
    #[serde(default)]
    pub queue: Queue,
    /// Who pays for instance time.
    #[serde(default)]
    pub payer: Payer,
    /// How durable the usage record of an invocation must be before its response ends.
    #[serde(default)]
    pub usage_durability: UsageDurability,
    /// Whether running a request twice is harmless.
    #[serde(default)]
    pub idempotent: bool,
    /// Whether anyone may invoke the function without an API key.
    #[serde(default)]
    pub public: bool,
    #[serde(default)]
    pub cors: Cors,
    /// How the function receives requests.
    #[serde(default)]
    pub protocol: Protocol,
    /// The names of the owner's secrets that instances need, at most 32.
    #[serde(default)]
    pub secrets: Vec<String>,
    /// The functions that instances may invoke, at most 64, with the address in `MUSTER_URL` and the key in
    /// `MUSTER_KEY`.
    #[serde(default)]
    pub calls: Vec<String>,
    #[serde(default)]
    pub retry: Retry,
    /// A function name or URL that receives the response of each async invocation that succeeds, as a POST.
    #[serde(default)]
    pub on_success: Option<String>,
    /// A function name or URL that receives the request of each async invocation that becomes a dead letter, as a POST.
    #[serde(default)]
    pub on_failure: Option<String>,
    /// A function may have at most 20 schedules.
    #[serde(default)]
    pub schedules: Vec<Schedule>,
    /// The function receives an event if any of its filters matches.
    #[serde(default)]
    pub events: Vec<EventFilter>,
    #[serde(default)]
    pub rate: Rate,
    #[serde(default)]
    pub webhook: Option<Webhook>,
    #[serde(default)]
    pub background: Background,
    /// A function may have at most 32 routes.
    #[serde(default, alias = "route")]
    pub routes: Vec<Route>,
    #[serde(default)]
    pub container: Container,
    /// Metadata for people and tools, at most 64 entries.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Like `labels`, but visible only to accounts that manage the function.
    #[serde(default)]
    pub annotations: BTreeMap<String, String>,
    /// Whether a node without a quorum keeps serving the instances that it reaches, with the last permissions that it
    /// knew.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub serve_without_quorum: bool,
    /// The services that instances may reach, at most 32: `db` as `db.internal`, at the service's port.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<String>,
    /// If set, instances reach only these destinations, their `services` and `calls`, and the name servers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub egress: Option<Vec<String>>,
    /// The labels that a node must have to run instances, at most 64.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub placement: BTreeMap<String, String>,
    /// Scratch space on disk for each instance, in MiB, up to the node's `engine.disk_max_mb`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_mb: Option<u32>,
    /// The largest request body, up to the node's `gateway.function_body_max_bytes`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body_max_bytes: Option<u64>,
    /// Whether a new version of an HTTP server without a `readiness_path` must respond to `OPTIONS
    /// /.well-known/muster-probe` before it gets invocations.
    #[serde(default = "defaults::startup_probe", skip_serializing_if = "Clone::clone")]
    #[cfg_attr(feature = "openapi", schema(default = true))]
    pub startup_probe: bool,
    /// Whether an HTTP/1 connection to an instance is used again after a request with a body or an anonymous request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reuse_connections: Option<ReuseConnections>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affinity: Option<Affinity>,
    /// How many requests without an API key may run or wait at the same time, per node: 1 to 1,000,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anonymous_in_flight: Option<u32>,
    /// How many requests without an API key one client address may send each second, per node: 1 to 1,000,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anonymous_requests_per_second: Option<u32>,
    /// The function that gets every event which instances send to `/events`, whatever its filters, with the address in
    /// `MUSTER_URL` and the key in `MUSTER_KEY`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sends_events_to: Option<String>,
}

/// The defaults of all fields.
impl Default for FunctionSpec {
    fn default() -> Self {
        serde_json::from_str("{}").expect("every field has a default")
    }
}

/// Limits on the function's async invocations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Background {
    /// How many async invocations run at the same time, at least 1.
    pub concurrency: Option<u32>,
    /// How long after it was accepted an invocation may still begin an attempt, in milliseconds: 1,000 to 86,400,000.
    pub max_age_ms: Option<u64>,
}

/// Serves the function under a custom domain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Route {
    /// A host name without a port or wildcard, such as `shop.example.com`.
    pub host: String,
    /// A path prefix in whole segments, such as `/api/v2`: at most 200 letters, digits and `-._~`.
    #[serde(default = "defaults::path")]
    #[cfg_attr(feature = "openapi", schema(default = defaults::path))]
    pub path: String,
    /// The alias that receives the requests, which must exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alias: Option<String>,
}

/// Overrides settings of the function's `image`, with at most 256 strings in all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Container {
    /// Replaces `ENTRYPOINT`.
    pub entrypoint: Option<Vec<String>>,
    /// Replaces `CMD`.
    pub args: Option<Vec<String>>,
    /// Replaces `WORKDIR`.
    pub working_dir: Option<String>,
}

/// Lets a service that signs its requests invoke the function without an API key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Webhook {
    /// How the service signs its requests.
    pub scheme: WebhookScheme,
    /// The name of the owner's secret that holds the signing key.
    pub secret: String,
}

/// How a service signs its requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum WebhookScheme {
    /// `X-Hub-Signature-256`.
    GitHub,
    /// `Stripe-Signature`.
    Stripe,
    /// `X-Slack-Signature`.
    Slack,
    /// Standard Webhooks (<https://www.standardwebhooks.com>), which Muster's own callbacks use too.
    Standard,
}

/// Rate limits on the function's invocations, across all accounts and nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Rate {
    /// Invocations per second: 1 to 1,000,000,000.
    pub requests_per_second: Option<u64>,
    /// Invocations that run or wait at the same time: 0 to 1,000,000,000.
    pub in_flight: Option<u64>,
}

/// The protocol between Muster and a function.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// The function is an HTTP/1.1 server.
    #[default]
    Http,
    /// The function is an HTTP/2 server without TLS (prior knowledge), such as a gRPC server.
    H2c,
    /// The `command` is started for each request.
    Stdio,
    /// The `command` keeps running and exchanges one line of JSON for each request and response.
    Lines,
    /// The function polls for requests with the AWS Lambda Runtime API.
    Lambda,
}

/// Cross-origin resource sharing (CORS): which web pages may invoke the function from a browser.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Cors {
    /// The allowed origins, such as `https://app.example`, or `*` for all.
    pub origins: Vec<String>,
    /// The methods that pages may use besides GET, HEAD and POST, or `*` for all.
    pub methods: Vec<String>,
    /// The request headers that pages may send, for example `content-type` for JSON, or `*` for all.
    pub headers: Vec<String>,
    /// The function's response headers that pages may read.
    pub exposed_headers: Vec<String>,
    /// Whether browsers may send cookies.
    pub credentials: bool,
}

/// When instances are launched and stopped.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Scaling {
    /// The number of instances that are kept even without requests: 0 to `max`.
    pub min: u32,
    /// The maximum number of instances: 1 to 1,000.
    pub max: u32,
    /// How many instances may be starting at the same time: 1 to 1,000.
    pub step: Option<u32>,
    /// The utilization that the autoscaler aims for, as the fraction of request slots or CPU in use, whichever is
    /// higher: 0.001 to 1.
    pub target_utilization: f64,
    /// The window over which utilization is averaged, in milliseconds: 500 to 3,600,000.
    pub window_ms: u64,
    /// How long the function may be idle before it is scaled to zero, or to `min`.
    pub keep_alive_ms: KeepAlive,
    /// How long an instance may be idle before it sleeps: it is frozen and paged out until the next request, or until
    /// `keep_alive_ms` stops it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sleep_after_ms: Option<KeepAlive>,
}

/// An idle time after which instances sleep or stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(untagged)]
pub enum KeepAlive {
    /// A fixed time in milliseconds: 0 to 2,592,000,000 (30 days).
    Millis(u64),
    /// Learned from the function's past idle times.
    Named(NamedKeepAlive),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum NamedKeepAlive {
    Adaptive,
}

impl KeepAlive {
    pub const ADAPTIVE: KeepAlive = KeepAlive::Named(NamedKeepAlive::Adaptive);
}

impl From<u64> for KeepAlive {
    fn from(millis: u64) -> Self {
        KeepAlive::Millis(millis)
    }
}

/// Written by hand, because the derived error does not say which values are valid.
impl<'de> Deserialize<'de> for KeepAlive {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Expected;

        impl Visitor<'_> for Expected {
            type Value = KeepAlive;

            fn expecting(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
                to.write_str("a number of milliseconds or \"adaptive\"")
            }

            fn visit_u64<E: de::Error>(self, millis: u64) -> Result<KeepAlive, E> {
                Ok(KeepAlive::Millis(millis))
            }

            fn visit_i64<E: de::Error>(self, millis: i64) -> Result<KeepAlive, E> {
                let negative = |_| E::invalid_value(Unexpected::Signed(millis), &self);
                u64::try_from(millis).map(KeepAlive::Millis).map_err(negative)
            }

            fn visit_str<E: de::Error>(self, word: &str) -> Result<KeepAlive, E> {
                match word {
                    "adaptive" => Ok(KeepAlive::ADAPTIVE),
                    _ => Err(E::invalid_value(Unexpected::Str(word), &self)),
                }
            }
        }

        from.deserialize_any(Expected)
    }
}

impl Default for Scaling {
    fn default() -> Self {
        Scaling {
            min: 0,
            max: 10,
            step: None,
            target_utilization: 0.7,
            window_ms: 60_000,
            keep_alive_ms: KeepAlive::Millis(300_000),
            sleep_after_ms: None,
        }
    }
}

/// The queue of requests that wait for an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Queue {
    /// The maximum number of waiting requests on each node: 0 to 100,000.
    pub max_waiting: u32,
}

impl Default for Queue {
    fn default() -> Self {
        Queue { max_waiting: 1000 }
    }
}

/// Who pays for the time of a function's instances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Payer {
    /// The function's owner.
    #[default]
    Owner,
    /// The callers, in proportion to their share of each instance's busy time.
    Callers,
}

/// How durable the usage record of an invocation is when its response ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum UsageDurability {
    /// In memory.
    #[default]
    Interval,
    /// In the journal on the disk of the instance's host.
    Acknowledged,
    /// In the replicated ledger.
    Replicated,
}

/// Names the new owner of a function, to transfer the function or to send to that owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ChangeOwner {
    /// The name of the account.
    pub account: String,
}

/// A function as `GET /v1/functions/{name}` shows it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Function {
    pub name: String,
    /// The account that owns the function.
    pub owner: String,
    /// Increases with each change.
    pub version: u64,
    /// The earlier version that the current one restores, if it was made by a rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restores: Option<u64>,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub created_at: String,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub changed_at: String,
    pub spec: FunctionSpec,
    pub instances: InstanceCounts,
    /// `ok`, `failing` (backing off), `crash_loop`, `release_failed` or `jobs_failing` (its latest jobs became dead letters).
    pub health: String,
    /// Why the last launch failed. Absent if the function is healthy.
    pub last_failure: Option<String>,
    /// The time of the next launch attempt, while backing off.
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub retry_at: Option<String>,
    /// Why a needed instance is not launched. Absent in lists of functions.
    pub blocked: Option<String>,
    /// The earlier version that serves invocations, because the current one cannot start or is not ready yet. Absent if no
    /// other version serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback_version: Option<u64>,
    /// Why the receiving node could not run the function, or which protection of the function a rollback has removed, in
    /// the response to a deployment or rollback. In any response: which target has an owner that was not chosen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// A function's live instances by phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct InstanceCounts {
    pub launching: u32,
    pub ready: u32,
    pub draining: u32,
}

/// An instance of a function.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Instance {
    pub id: String,
    pub function: String,
    /// The version of the function that it runs.
    pub version: u64,
    /// The node on which it runs.
    pub node: u64,
    /// Increases with each instance that is placed in the cluster.
    pub generation: u64,
    /// `placed`, `starting`, `ready`, `draining`, `stopped`, `failed` or `lost`.
    pub phase: String,
    /// The fraction of its time since it became ready in which it served requests. Absent if its host did not report
    /// recently.
    pub utilization: Option<f64>,
    /// The number of requests that it serves now. Absent if its host did not report recently.
    pub in_flight: Option<u32>,
    /// The memory that is reserved for it while it is awake, in mebibytes.
    pub memory_mb: u64,
    /// Why it was launched: `minimum`, `queued`, `utilization`, `rollout`, `prewarm`, `deployment`, `release` or `exec`.
    pub cause: String,
    /// Why it is draining, failed or lost, or what keeps it from being ready.
    pub reason: Option<String>,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub launched_at: String,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub ready_at: Option<String>,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub ended_at: Option<String>,
    /// Whether it serves only invocations that name its version, by its number or an alias, or runs a command and serves none.
    #[serde(default)]
    pub by_version: bool,
    /// Whether it sleeps. Its phase stays `ready`. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sleeping: bool,
}

/// A decision of the leader about a function's instances.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Decision {
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub at: String,
    pub function: String,
    /// `launch`, `sleep`, `wake`, `drain`, `hold`, `refuse`: waiting requests got 429, or `take_back`: an alias does not use the version any more.
    pub action: String,
    pub instance: Option<String>,
    pub node: Option<u64>,
    /// The reason, for people.
    pub reason: String,
    pub inputs: DecisionInputs,
    /// The version, if the decision is about invocations that name it, by its number or an alias.
    pub version: Option<u64>,
}

/// The function's state at the time of a decision.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DecisionInputs {
    pub ready: u32,
    pub launching: u32,
    pub draining: u32,
    /// Waiting requests on all nodes.
    pub waiting: u32,
    /// Requests that instances were serving, on all nodes.
    pub in_flight: u32,
    /// The fraction of the instances' capacity that was used in the scaling window.
    pub utilization: f64,
    /// The number of instances that the function needed.
    pub desired: u32,
}

mod defaults {
    pub(super) fn path() -> String {
        "/".to_owned()
    }

    pub(super) fn startup_probe() -> bool {
        true
    }
    pub(super) fn port() -> u16 {
        8080
    }
    pub(super) fn memory_mb() -> u32 {
        128
    }
    pub(super) fn cpu_millis() -> u32 {
        1000
    }
    pub(super) fn concurrency() -> u32 {
        1
    }
    pub(super) fn timeout_ms() -> u64 {
        30_000
    }
    pub(super) fn startup_timeout_ms() -> u64 {
        60_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spec_has_defaults_and_refuses_unknown_fields() {
        let spec: FunctionSpec = serde_json::from_str(r#"{"image":"muster/alpha:latest"}"#).unwrap();
        assert_eq!((spec.port, spec.memory_mb, spec.timeout_ms), (8080, 128, 30_000));
        assert_eq!(spec.scaling, Scaling::default());
        let text = serde_json::to_string(&spec).unwrap();
        assert_eq!(serde_json::from_str::<FunctionSpec>(&text).unwrap(), spec);
        let error = serde_json::from_str::<FunctionSpec>(r#"{"image":"a","memory":1}"#).unwrap_err();
        assert!(error.to_string().contains("memory"), "{error}");
    }

    #[test]
    fn keep_alive_is_a_number_or_adaptive() {
        let parse = |value: &str| serde_json::from_str::<Scaling>(&format!(r#"{{"keep_alive_ms":{value}}}"#));
        for (value, want) in [("0", KeepAlive::Millis(0)), (r#""adaptive""#, KeepAlive::ADAPTIVE)] {
            let scaling = parse(value).unwrap();
            assert_eq!(scaling.keep_alive_ms, want);
            assert!(
                serde_json::to_string(&scaling).unwrap().contains(&format!(r#""keep_alive_ms":{value}"#))
            );
        }
        for value in ["-1", "1.5", "null", r#""Adaptive""#, r#""300000""#, "{}", "true"] {
            let error = parse(value).unwrap_err().to_string();
            assert!(error.contains("a number of milliseconds or \"adaptive\""), "{value}: {error}");
        }
    }
}
