//! Functions and how they scale.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{self, Deserializer, Unexpected, Visitor};
use serde::{Deserialize, Serialize};

use crate::invocations::{EventFilter, Retry, Schedule};

/// The specification of a function. It must have either `image` or `command`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct FunctionSpec {
    /// A container image, for the Docker engine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// A program and its arguments, for the process engine. With a package, Docker runs it too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<Vec<String>>,
    /// The package that contains the image or the program: `sha256:` and 64 hexadecimal digits. It must have been
    /// uploaded. The path of a program may be relative to the package.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub package: Option<String>,
    /// Environment variables. `PORT` and those that describe the instance (`MUSTER_FUNCTION` and others) are set by
    /// Muster.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// The port on which an instance listens in its container. The process engine instead passes a free port to each
    /// instance, in `PORT`.
    #[serde(default = "defaults::port")]
    #[cfg_attr(feature = "openapi", schema(default = defaults::port))]
    pub port: u16,
    /// A path that answers with status 2xx once the instance is ready. If absent, an instance is ready when it accepts
    /// connections.
    #[serde(default)]
    pub readiness_path: Option<String>,
    /// The memory that is reserved on the instance's host, in mebibytes.
    #[serde(default = "defaults::memory_mb")]
    #[cfg_attr(feature = "openapi", schema(default = defaults::memory_mb))]
    pub memory_mb: u32,
    /// The processor time that is reserved on the instance's host, in thousandths of a core.
    #[serde(default = "defaults::cpu_millis")]
    #[cfg_attr(feature = "openapi", schema(default = defaults::cpu_millis))]
    pub cpu_millis: u32,
    /// The number of requests that an instance serves at the same time.
    #[serde(default = "defaults::concurrency")]
    #[cfg_attr(feature = "openapi", schema(default = defaults::concurrency))]
    pub concurrency: u32,
    /// How long an invocation may take, including the queue and a cold start, in milliseconds.
    #[serde(default = "defaults::timeout_ms")]
    #[cfg_attr(feature = "openapi", schema(default = defaults::timeout_ms))]
    pub timeout_ms: u64,
    /// How long an instance may take to become ready, in milliseconds.
    #[serde(default = "defaults::startup_timeout_ms")]
    #[cfg_attr(feature = "openapi", schema(default = defaults::startup_timeout_ms))]
    pub startup_timeout_ms: u64,
    #[serde(default)]
    pub scaling: Scaling,
    #[serde(default)]
    pub queue: Queue,
    #[serde(default)]
    pub payer: Payer,
    #[serde(default)]
    pub usage_durability: UsageDurability,
    /// Whether a request can be run twice without harm. Muster then repeats it after a failure.
    #[serde(default)]
    pub idempotent: bool,
    /// Whether anyone may invoke the function without a key. The owner pays for these requests.
    #[serde(default)]
    pub public: bool,
    #[serde(default)]
    pub cors: Cors,
    /// The protocol of the instances.
    #[serde(default)]
    pub protocol: Protocol,
    /// The owner's secrets that instances need. Each is a file in the folder that `MUSTER_SECRETS_DIR` names:
    /// `/run/secrets` in a container.
    #[serde(default)]
    pub secrets: Vec<String>,
    /// The functions that instances may invoke in the name of the owner, with `MUSTER_URL` and `MUSTER_KEY`.
    #[serde(default)]
    pub calls: Vec<String>,
    /// How often calls in the background are tried.
    #[serde(default)]
    pub retry: Retry,
    /// A function or URL that gets the answers of calls in the background that succeeded.
    #[serde(default)]
    pub on_success: Option<String>,
    /// A function or URL that gets the last answers of calls in the background that failed.
    #[serde(default)]
    pub on_failure: Option<String>,
    /// When the function is called by the clock.
    #[serde(default)]
    pub schedules: Vec<Schedule>,
    /// The events that the function gets: those that one of these filters selects.
    #[serde(default)]
    pub events: Vec<EventFilter>,
    #[serde(default)]
    pub rate: Rate,
    /// A service that may invoke the function without a key, because it signs its requests.
    #[serde(default)]
    pub webhook: Option<Webhook>,
    #[serde(default)]
    pub background: Background,
    /// Host names and paths under which the function answers too.
    #[serde(default, alias = "route")]
    pub routes: Vec<Route>,
    #[serde(default)]
    pub container: Container,
    /// Names and values for people and tools. Muster does not interpret them.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Like labels, but only accounts that manage the function see them.
    #[serde(default)]
    pub annotations: BTreeMap<String, String>,
    /// Whether a node without a quorum keeps serving the instances that it reaches, with the last permissions that it knew.
    /// Revocations, limits and budgets take effect when the quorum is back. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub serve_without_quorum: bool,
}

/// The defaults of all fields. It still needs an `image` or a `command`.
impl Default for FunctionSpec {
    fn default() -> Self {
        serde_json::from_str("{}").expect("every field has a default")
    }
}

/// Limits on a function's calls in the background.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Background {
    /// The number of calls that run at the same time. If absent, as many as the instances can serve.
    pub concurrency: Option<u32>,
    /// How long after its acceptance a call may begin an attempt, in milliseconds. At most a day, which is the default.
    pub max_age_ms: Option<u64>,
}

/// Sends requests for a host name to a function.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Route {
    /// A host name without a port, such as `shop.example.com`.
    pub host: String,
    /// The beginning of the path, in whole segments. The longest match wins. The function gets the rest of the path.
    #[serde(default = "defaults::path")]
    #[cfg_attr(feature = "openapi", schema(default = defaults::path))]
    pub path: String,
    /// The alias that gets the requests. If absent, the current version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alias: Option<String>,
}

/// Replaces settings of the function's image.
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

/// Lets another service invoke a function. Each request without an API key needs a valid signature, also if the function is
/// `public`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Webhook {
    pub scheme: WebhookScheme,
    /// The owner's secret with which the service signs. It may contain several, one on each line.
    pub secret: String,
}

/// How a service signs its requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum WebhookScheme {
    GitHub,
    Stripe,
    Slack,
    /// As <https://www.standardwebhooks.com> describes. Muster signs its own callbacks like this.
    Standard,
}

/// Limits on all calls of the function together, through all nodes. If one is absent, there is no limit. More calls are
/// answered with 429.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Rate {
    pub requests_per_second: Option<u64>,
    /// Calls that run or wait at the same time.
    pub in_flight: Option<u64>,
}

/// The protocol between Muster and a function's program.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// HTTP/1.1.
    #[default]
    Http,
    /// HTTP/2 without TLS (prior knowledge), as gRPC servers speak it.
    H2c,
    /// The `command` is started for each request. Its stdin is the request's body, and its stdout the answer's.
    Stdio,
    /// The `command` stays alive and exchanges one line of JSON with Muster for each request and answer.
    Lines,
    /// The program asks for requests with the Runtime API of AWS Lambda.
    Lambda,
}

/// Cross-origin resource sharing: which web pages may call the function from a browser. If `origins` is empty, the
/// function answers browsers itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Cors {
    /// The origins of the pages, such as `https://app.example`, or `*` for all.
    pub origins: Vec<String>,
    /// The methods that pages may use besides GET, HEAD and POST, or `*` for all.
    pub methods: Vec<String>,
    /// The request headers that pages may send, for example `content-type` for JSON, or `*` for all.
    pub headers: Vec<String>,
    /// The function's response headers that pages may read. They can always read those of Muster.
    pub exposed_headers: Vec<String>,
    /// Whether browsers send cookies. Needs named origins.
    pub credentials: bool,
}

/// When instances are launched and stopped.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Scaling {
    /// The smallest number of instances, also without requests.
    pub min: u32,
    /// The largest number of instances.
    pub max: u32,
    /// The largest number of instances that start at the same time. If absent, as many as are ready, and at least 10.
    pub step: Option<u32>,
    /// The utilization that the autoscaler aims for, between 0.001 and 1.
    pub target_utilization: f64,
    /// The time over which utilization is averaged, in milliseconds. Demand must be lower for this long before
    /// instances are stopped.
    pub window_ms: u64,
    /// How long the last instances are kept without requests, in milliseconds; or `"adaptive"`.
    pub keep_alive_ms: KeepAlive,
}

/// How long the last instances are kept without requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(untagged)]
pub enum KeepAlive {
    /// A number of milliseconds.
    Millis(u64),
    /// Depends on when the function was called in the past: instances are stopped when no request is expected soon, and
    /// launched before the next one is.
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
        }
    }
}

/// The queue of requests that wait for an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Queue {
    /// The largest number of waiting requests on each node.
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

/// How durable the usage record of an invocation is when its answer ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum UsageDurability {
    /// In memory. A crash may lose the usage of the last 100 ms.
    #[default]
    Interval,
    /// On the disk of the instance's host.
    Acknowledged,
    /// In the replicated ledger.
    Replicated,
}

/// `PUT /v1/functions/{name}/owner`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ChangeOwner {
    /// The account that will own the function and pay for it.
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
    /// `ok`, `failing` (backing off) or `crash_loop`.
    pub health: String,
    /// Why the last launch failed. Absent if the function is healthy.
    pub last_failure: Option<String>,
    /// The time of the next launch attempt, while backing off.
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub retry_at: Option<String>,
    /// Why a needed instance is not launched. Absent in lists of functions.
    pub blocked: Option<String>,
    /// The earlier version that gets the calls, because the current one cannot start or is not ready yet. Absent if no
    /// other version serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback_version: Option<u64>,
    /// Why the answering node could not run the function, or which protection of the function a rollback has removed. Only
    /// in the answer to a deployment or rollback.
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
    /// lately.
    pub utilization: Option<f64>,
    /// The number of requests that it serves now. Absent if its host did not report lately.
    pub in_flight: Option<u32>,
    /// The memory that is reserved for it, in mebibytes.
    pub memory_mb: u64,
    /// Why it was launched: `minimum`, `queued`, `utilization`, `rollout`, `prewarm` or `deployment`.
    pub cause: String,
    /// Why it is draining, failed or lost, or what keeps it from being ready.
    pub reason: Option<String>,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub launched_at: String,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub ready_at: Option<String>,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub ended_at: Option<String>,
    /// Whether it serves only calls that name its version, by its number or an alias.
    #[serde(default)]
    pub by_version: bool,
}

/// A decision of the leader about a function's instances.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Decision {
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub at: String,
    pub function: String,
    /// `launch`, `drain`, `hold`, or `take_back`: an alias does not use the version any more.
    pub action: String,
    pub instance: Option<String>,
    pub node: Option<u64>,
    /// The reason, for people.
    pub reason: String,
    pub inputs: DecisionInputs,
    /// The version, if the decision is about calls that name it, by its number or an alias.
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
