//! The spec of a function. A new setting, at any depth, needs:
//!
//! 1. a field here, where `printed!` asks whether the CLI may print its value. It must be omitted when it is not set;
//! 2. a field in `muster-core`, with `Since` and its validation;
//! 3. the conversion in `node/admin/src/functions/spec.rs`, which asks whether a reader needs a clearance.
//!
//! The reference of `function.toml` is generated from the doc comments.

mod accessory;
mod background;
mod container;
mod paths;
mod printed;
mod promotion;
mod requests;
mod scaling;
mod stack;
mod tenants;
mod volume;
mod worker;

pub use accessory::*;
pub use background::*;
pub use container::Container;
pub use printed::Printing;
pub use promotion::NotPromotable;
pub use requests::*;
pub use scaling::*;
pub use stack::*;
pub use tenants::*;
pub use volume::*;
pub use worker::*;

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use self::printed::{Printed, printed};
use self::scaling::ABSENT_MAX;

/// The pools of all callers keep their connections open, and each takes a slot.
const TCP_CONCURRENCY: u32 = 1_000;
/// Each tenant in use needs an instance of its own.
const TENANT_INSTANCES: u32 = 100;

/// The specification of a function. It must have either `image` or `command`. All of its strings together may take at
/// most 24 KiB.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, remote = "Self")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct FunctionSpec {
    /// A container image, `[host[:port]/]name[:tag]` or `name@sha256:…`, for the sandbox and Docker engines. Hosts pull
    /// it, or load it from `package`. Each version is pinned to one exact image, even if the tag moves: deploy again to
    /// use the new one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// An executable and its arguments, at most 256 strings. A relative path starts at the package, which is the
    /// function's directory. A bare name such as `python3` is a binary of the host. The Docker engine runs a command
    /// only with a `package`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<Vec<String>>,
    /// The digest of an uploaded package that contains the image or the executable: `sha256:` and 64 hexadecimal
    /// digits. `muster up`, `muster deploy --package` and `muster deploy --image-archive` set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub package: Option<String>,
    /// Environment variables, at most 256. `PORT` and the variables that describe the instance, such as
    /// `MUSTER_FUNCTION`, are set by Muster and cannot be overridden.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// The port on which an instance listens inside its container, 1 to 65535. A process gets a free port instead. In
    /// both cases the variable `PORT` holds the port to use.
    #[serde(default = "defaults::port")]
    #[cfg_attr(feature = "openapi", schema(default = defaults::port))]
    pub port: u16,
    /// The path of the readiness probe, starting with `/`. An instance is ready once a GET returns 2xx. Later, one that
    /// returns 5xx is avoided, and replaced if it keeps doing so while another does not. If absent, an instance is ready once it accepts a TCP connection and, in a new version,
    /// has responded to the `startup_probe`. Only for the protocols `http` and `tcp`.
    #[serde(default)]
    pub readiness_path: Option<String>,
    /// An executable and its arguments, such as `["pg_isready"]`, that runs within each instance, with its user and variables. An
    /// instance is ready once it exits with 0, and is replaced once it has failed for 30 seconds. It has 10 seconds each time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health_command: Option<Vec<String>>,
    /// The memory reserved for each instance on its host, in MiB: 4 to 1,048,576.
    #[serde(default = "defaults::memory_mb")]
    #[cfg_attr(feature = "openapi", schema(default = defaults::memory_mb))]
    pub memory_mb: u32,
    /// The CPU of each instance, in thousandths of a core: 1 to 1,024,000. This is its limit, and its share while the
    /// host is busy. Hosts overcommit CPU.
    #[serde(default = "defaults::cpu_millis")]
    #[cfg_attr(feature = "openapi", schema(default = defaults::cpu_millis))]
    pub cpu_millis: u32,
    /// How many requests an instance serves at the same time: 1 to 10,000. With the protocol `tcp`, it counts
    /// connections, and the default is 1,000.
    #[serde(default = "defaults::absent", deserialize_with = "given_concurrency")]
    #[cfg_attr(feature = "openapi", schema(default = defaults::concurrency))]
    pub concurrency: u32,
    /// The time limit of an invocation, in milliseconds: 1 to 86,400,000, so an invocation may run for up to 24 hours. The wait
    /// for a slot or a cold start does not count, and has the same limit. A response that has begun may outlast it.
    #[serde(default = "defaults::timeout_ms")]
    #[cfg_attr(feature = "openapi", schema(default = defaults::timeout_ms))]
    pub timeout_ms: u64,
    /// Once a response has begun, this limits its pauses in place of `timeout_ms`, in milliseconds: 1 to 86,400,000. The response
    /// then ends at the latest 24 hours after `timeout_ms`. If absent, 60,000, but no pause ends a response before `timeout_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream_idle_ms: Option<u64>,
    /// How long an instance may take from launch to ready, in milliseconds: 1 to 3,600,000 (one hour).
    /// Time in which it waits for its turn, a core or its code does not count. The default limits only a silence: a start
    /// that uses the CPU, reads, writes or prints may take an hour. Any other value limits the whole start.
    #[serde(default = "defaults::startup_timeout_ms")]
    #[cfg_attr(feature = "openapi", schema(default = defaults::startup_timeout_ms))]
    pub startup_timeout_ms: u64,
    #[serde(default = "Scaling::absent")]
    pub scaling: Scaling,
    #[serde(default)]
    pub queue: Queue,
    /// Who pays for instance time.
    #[serde(default)]
    pub payer: Payer,
    /// How durable the usage record of an invocation must be before its response ends. Units are always committed first.
    #[serde(default)]
    pub usage_durability: UsageDurability,
    /// Whether running a request twice is harmless. Muster then retries a request that failed even if the function may
    /// have received it.
    #[serde(default)]
    pub idempotent: bool,
    /// Whether anyone may invoke the function without an API key. The owner pays for these requests.
    #[serde(default)]
    pub public: bool,
    /// The paths on which the function is `public`, at most 64: `/health` also opens `/health/db`, but not `/healthz`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub public_paths: Vec<String>,
    /// Whether invoking an earlier version by its number needs a grant, even if that version was `public` or had a `webhook`.
    /// Aliases and published versions are not affected.
    #[serde(default = "defaults::close_old_versions")]
    pub close_old_versions: bool,
    /// The only paths that callers who do not manage the function may request, at most 64: `/v1/models` also allows
    /// `/v1/models/small`. Other requests get 403. If absent, every path is allowed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowed_paths: Option<Vec<String>>,
    #[serde(default)]
    pub cors: Cors,
    /// How the function receives requests.
    #[serde(default)]
    pub protocol: Protocol,
    /// The names of the owner's secrets that instances need, at most 32. Each is a file in the directory that
    /// `MUSTER_SECRETS_DIR` names: `/run/secrets` in a container.
    #[serde(default)]
    pub secrets: Vec<String>,
    /// The functions that instances may invoke, at most 64, with the address in `MUSTER_URL` and the key in
    /// `MUSTER_KEY`. The owner must be allowed to invoke them, and pays for these invocations.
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
    /// The function receives an event if any of its filters matches. It may have at most 20 filters.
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
    /// Metadata for people and tools, at most 64 entries. Muster does not interpret them.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Like `labels`, but visible only to accounts that manage the function.
    #[serde(default)]
    pub annotations: BTreeMap<String, String>,
    /// Whether a node without a quorum keeps serving the instances that it reaches, with the last permissions that it
    /// knew. Revocations, rate limits and budgets take effect only when the quorum is back. No instance can be launched
    /// meanwhile, so set `scaling.min` too. Responses omit it if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub serve_without_quorum: bool,
    /// The services that instances may reach, at most 32: `db` as `db.internal`, at the service's port. The variable
    /// `MUSTER_SERVICE_DB` holds both. A name means an accessory of the app, else a service of an admin that the owner may use,
    /// else a function with the protocol `tcp` that the owner may invoke. Not for the Docker engine.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<String>,
    /// If set, instances reach only these destinations, their `services` and `calls`, and the name servers. At most 64 host
    /// names, IPv4 addresses or IPv4 networks, each with or without a port: `api.example.com:443`, `10.1.0.0/16`. Needs the
    /// sandbox engine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub egress: Option<Vec<String>>,
    /// The labels that a node must have to run instances, at most 64.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub placement: BTreeMap<String, String>,
    /// Scratch space on disk for each instance, in MiB, up to the node's `engine.disk_max_mb`. It holds `/tmp` and the
    /// changes to the package or image. If absent, these are in memory. Not for the Docker engine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_mb: Option<u32>,
    /// The largest request body, up to the node's `gateway.function_body_max_bytes`. If absent, the node's
    /// `gateway.body_max_bytes`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body_max_bytes: Option<u64>,
    /// Whether a new version of an HTTP server without a `readiness_path` must respond to
    /// `OPTIONS /.well-known/muster-probe` before it gets invocations. If false, it gets no probe for
    /// `reuse_connections` either. Responses omit it if true.
    #[serde(default = "defaults::startup_probe", skip_serializing_if = "Clone::clone")]
    #[cfg_attr(feature = "openapi", schema(default = true))]
    pub startup_probe: bool,
    /// Whether an HTTP/1 connection to an instance is used again after a request with a body or an anonymous request. If
    /// absent, `"auto"`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reuse_connections: Option<ReuseConnections>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affinity: Option<Affinity>,
    /// How many requests without an API key may run or wait at the same time, per node: 1 to 1,000,000. If absent, it
    /// follows the function's capacity. A limit in `node.toml` caps it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anonymous_in_flight: Option<u32>,
    /// How many requests without an API key one client address may send each second, per node: 1 to 1,000,000. If absent,
    /// it follows the function's capacity. A limit in `node.toml` caps it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anonymous_requests_per_second: Option<u32>,
    /// The function that gets every event which instances send to `/events`, whatever its filters, with the address in
    /// `MUSTER_URL` and the key in `MUSTER_KEY`. This allows no invocation. The owner must be allowed to invoke it, and
    /// pays. `muster connect` sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sends_events_to: Option<String>,
    /// Environment variables whose values are the owner's secrets, at most 100: `{ DATABASE_URL = "db-url" }` names the secret
    /// `db-url`. The values must be UTF-8 without NUL, and may take 256 KiB together.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secret_env: BTreeMap<String, String>,
    /// A shell command, such as `python manage.py migrate`, that runs in an instance of each new version before the version gets
    /// requests. If it fails, the previous version keeps serving.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// How long `release` may run, in milliseconds: 1 to 86,400,000. If absent, 10 minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release_timeout_ms: Option<u64>,
    /// The app that has this function among its `workers`. The cluster sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker_of: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connector: Option<Connector>,
    /// Whether the server sees at once that its caller has left, so that it can stop its work. Otherwise the connection stays
    /// open until the server responds, and with `units` until they are counted. A customer's prompt is counted in any case. Not for the protocols `lines` and `lambda`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cancel_on_disconnect: bool,
    /// Whether responses with text are compressed with zstd or gzip for clients that accept that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub compress: bool,
    /// What the function reports for each invocation, such as `["prompt_tokens", "completion_tokens"]`, so that a plan can price
    /// it. At most 8 names of up to 32 of a-z, 0-9 and `_`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub units: Vec<String>,
    /// A function may have at most 8 volumes. Unless all are `shared`, `scaling.max` defaults to 1, the instances run on one
    /// host, and the old version stops before the new one starts. A worker gets the volumes of its app that it lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<VolumeSpec>,
    /// Whether what instances write outside of volumes may end with them. Otherwise an instance hands such files to its
    /// successor, and a deployment that would drop them is refused. In a function file, `volumes = []` sets it too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disposable_files: bool,
    /// An app may have at most 32 workers. The cluster runs `workers.mail` of `shop` as the function `shop-mail`, from the newest
    /// version of `shop` that has been ready.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub workers: BTreeMap<String, Worker>,
    /// An app may have at most 16 accessories. The cluster runs `accessories.db` of `shop` as the function `shop-db`, which the app
    /// reaches as `db` and `db.internal`. A new version of `shop` and its `release` wait until each has been ready, unless it has a `stack`. Not for the
    /// Docker engine.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub accessories: BTreeMap<String, Accessory>,
    /// The app that has this function among its `accessories`. The cluster sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accessory_of: Option<String>,
    /// The time between SIGTERM and SIGKILL when an instance is stopped, in milliseconds: 0 to 3,600,000. If absent, the node's
    /// `agent.stop_grace_ms`, and at least 30 seconds for a worker, a TCP server or an instance with data outside of volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_grace_ms: Option<u64>,
    /// The Git commit of the code, with `-dirty` if tracked files differed from it. `muster up` and `muster apply` set it. Another
    /// commit alone makes no new version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenants: Option<Tenants>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<Stack>,
}

printed! {
    FunctionSpec;
    shown: image, package, port, readiness_path, memory_mb, cpu_millis, concurrency, timeout_ms,
        startup_timeout_ms, scaling, queue, payer, usage_durability, idempotent, public, cors, protocol, secrets,
        calls, retry, on_success, on_failure, schedules, events, rate, webhook, background, routes, container,
        labels, serve_without_quorum, services, egress, placement, disk_mb, body_max_bytes, startup_probe,
        reuse_connections, affinity, anonymous_in_flight, anonymous_requests_per_second, sends_events_to,
        secret_env, release_timeout_ms, allowed_paths, stream_idle_ms, public_paths,
        close_old_versions, worker_of, connector, cancel_on_disconnect, compress, units, volumes, disposable_files, workers, stop_grace_ms, commit,
        accessories, accessory_of, tenants, stack;
    hidden: command, health_command, env, annotations, release
}

/// The defaults of all fields. It still needs an `image` or a `command`.
impl Default for FunctionSpec {
    fn default() -> Self {
        serde_json::from_str("{}").expect("every field has a default")
    }
}

impl FunctionSpec {
    pub fn is_worker(&self) -> bool {
        self.protocol == Protocol::None
    }

    pub fn is_tcp(&self) -> bool {
        self.protocol == Protocol::Tcp
    }

    /// Whether callers need neither a key nor a signature, except on `webhook.paths`.
    pub fn is_open(&self) -> bool {
        self.public && self.webhook.as_ref().is_none_or(|webhook| webhook.paths.is_some())
    }

    pub fn has_local_volumes(&self) -> bool {
        self.volumes.iter().any(|volume| !volume.shared)
    }

    /// For a spec that was made by editing `before`. If the edit adds the first local volume, and `scaling.max` has stayed at the
    /// default for functions without one, it becomes the default for this spec. So it does if the edit adds or removes `tenants`, and
    /// so does a default `concurrency` if the edit changes the protocol.
    pub fn update_default_max(&mut self, before: &FunctionSpec) {
        let is_untouched = self.scaling.max == before.scaling.max;
        let may_follow = !before.has_local_volumes() || self.tenants.is_some() != before.tenants.is_some();
        if is_untouched && may_follow && before.scaling.max == before.default_max() {
            self.scaling.max = self.default_max();
        }
        if self.concurrency == before.concurrency && before.concurrency == before.default_concurrency() {
            self.concurrency = self.default_concurrency();
        }
    }

    fn default_concurrency(&self) -> u32 {
        if self.is_tcp() { TCP_CONCURRENCY } else { defaults::concurrency() }
    }

    /// Most programs that keep files assume that no other copy of them writes there.
    fn default_max(&self) -> u32 {
        if self.tenants.is_some() {
            return TENANT_INSTANCES;
        }
        if self.has_local_volumes() { self.scaling.min.max(1) } else { Scaling::default().max }
    }
}

impl Serialize for FunctionSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        FunctionSpec::serialize(self, serializer)
    }
}

/// Fills in an absent `scaling.max` and `concurrency`. The derived `FunctionSpec::deserialize` does not, so other code must name the trait.
impl<'de> Deserialize<'de> for FunctionSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut spec = FunctionSpec::deserialize(deserializer)?;
        if spec.scaling.max == ABSENT_MAX {
            spec.scaling.max = spec.default_max();
        }
        if spec.concurrency == defaults::absent() {
            spec.concurrency = spec.default_concurrency();
        }
        Ok(spec)
    }
}

fn given_concurrency<'de, D: Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
    let given = u32::deserialize(from)?;
    if given == defaults::absent() {
        return Err(de::Error::invalid_value(de::Unexpected::Unsigned(given.into()), &"1 to 10,000"));
    }
    Ok(given)
}

/// The protocol between Muster and a function.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum Protocol {
    /// The function is an HTTP/1.1 server.
    #[default]
    Http,
    /// The function is an HTTP/2 server without TLS (prior knowledge), such as a gRPC server.
    H2c,
    /// The `command` is started for each request. It reads the request body from stdin and writes the response body to
    /// stdout.
    Stdio,
    /// The `command` keeps running and exchanges one line of JSON for each request and response.
    Lines,
    /// The function polls for requests with the AWS Lambda Runtime API.
    Lambda,
    /// The function is a worker without a port. `scaling.min` instances run, and at least one.
    None,
    /// The function is a private TCP server at `port`, such as a database. Other functions list it in `services`, and people
    /// use `muster tunnel`. Each connection takes a slot, and `timeout_ms` limits only its wait for a start. One past the last slot
    /// is refused after a second, or after `queue.max_wait_ms`.
    Tcp,
}

impl Printed for Protocol {}

/// Who pays for the time of a function's instances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum Payer {
    /// The function's owner.
    #[default]
    Owner,
    /// The callers, in proportion to their share of each instance's busy time.
    Callers,
}

impl Printed for Payer {}

/// How durable the usage record of an invocation is when its response ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum UsageDurability {
    /// In shared memory. A power cut may lose the usage of the last 100 ms.
    #[default]
    Interval,
    /// In the journal on the disk of the instance's host.
    Acknowledged,
    /// In the replicated ledger.
    Replicated,
}

impl Printed for UsageDurability {}

mod defaults {
    /// Stands for an absent `concurrency` while a spec is parsed, because its default depends on the protocol.
    pub(super) fn absent() -> u32 {
        u32::MAX
    }
    pub(super) fn close_old_versions() -> bool {
        true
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
    use serde_json::{Value, from_value, json};

    use super::*;

    fn spec(scaling: &Value, shared: &[bool]) -> FunctionSpec {
        let volume = |shared: &bool| json!({"name": "a", "path": "a", "shared": shared});
        let mut spec = json!({"volumes": shared.iter().map(volume).collect::<Vec<_>>()});
        if !scaling.is_null() {
            spec["scaling"] = scaling.clone();
        }
        from_value(spec).unwrap()
    }

    #[test]
    fn a_local_volume_means_one_instance_unless_the_spec_asks_for_more() {
        for (scaling, shared, max) in [
            (Value::Null, &[][..], 10),
            (json!({"min": 3}), &[], 10),
            (Value::Null, &[true], 10),
            (Value::Null, &[false], 1),
            (Value::Null, &[true, false], 1),
            (json!({"min": 1, "step": 5}), &[false], 1),
            (json!({"min": 3}), &[false], 3),
            (json!({"max": 10}), &[false], 10),
            (json!({"max": 0}), &[false], 0),
        ] {
            let spec = spec(&scaling, shared);
            assert_eq!(spec.scaling.max, max, "{scaling} with {shared:?}");
            assert_eq!(from_value::<FunctionSpec>(json!(spec)).unwrap(), spec);
        }
        assert!(from_value::<FunctionSpec>(json!({"scaling": {"max": ABSENT_MAX}})).is_err());
    }

    #[test]
    fn tenants_raise_the_default_maximum_despite_a_volume() {
        let plain = spec(&Value::Null, &[false]);
        let given = json!({"volumes": plain.volumes, "tenants": {"from": "header"}});
        let with_tenants: FunctionSpec = from_value(given).unwrap();
        assert_eq!(with_tenants.scaling.max, 100);
        for (before, after) in [(&plain, &with_tenants), (&with_tenants, &plain)] {
            let mut edited = FunctionSpec { tenants: after.tenants, ..before.clone() };
            edited.update_default_max(before);
            assert_eq!(edited, *after);
        }
    }

    #[test]
    fn a_tcp_service_takes_many_connections_unless_the_spec_sets_a_number() {
        for (given, concurrency) in [
            (json!({}), 1),
            (json!({"protocol": "tcp"}), 1_000),
            (json!({"protocol": "tcp", "concurrency": 1}), 1),
            (json!({"protocol": "tcp", "concurrency": 0}), 0),
        ] {
            let spec: FunctionSpec = from_value(given.clone()).unwrap();
            assert_eq!(spec.concurrency, concurrency, "{given}");
            assert_eq!(from_value::<FunctionSpec>(json!(spec)).unwrap(), spec);
        }
        assert!(from_value::<FunctionSpec>(json!({"concurrency": u32::MAX})).is_err());
        for (concurrency, after_edit) in [(1, 1_000), (5, 5)] {
            let before = FunctionSpec { concurrency, ..FunctionSpec::default() };
            let mut edited = FunctionSpec { protocol: Protocol::Tcp, ..before.clone() };
            edited.update_default_max(&before);
            assert_eq!(edited.concurrency, after_edit);
        }
    }

    #[test]
    fn an_edit_that_adds_a_volume_lowers_only_a_default_maximum() {
        for (old_max, old_volumes, new_max, new_volumes, max) in [
            (10, &[][..], 10, &[false][..], 1),
            (10, &[], 10, &[true], 10),
            (10, &[], 4, &[false], 4),
            (4, &[], 4, &[false], 4),
            (4, &[], 10, &[false], 10),
            (10, &[false], 10, &[false, false], 10),
            (1, &[false], 1, &[], 1),
        ] {
            let mut edited = spec(&json!({"max": new_max}), new_volumes);
            edited.update_default_max(&spec(&json!({"max": old_max}), old_volumes));
            assert_eq!(edited.scaling.max, max, "{old_max}, {old_volumes:?} to {new_max}, {new_volumes:?}");
        }
    }
}
