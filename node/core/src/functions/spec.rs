//! The spec of a function: what the user configures, and the allowed values.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    App, Background, Container, Cors, Hosting, ImageRef, ROUTES_MAX, Route, ScalingPolicy, Traffic, Webhook,
};
use crate::ids::{FunctionName, PackageDigest};
use crate::layout::Since;
use crate::rejection::InvalidSpec;
use crate::resources::Resources;
use crate::secrets::SecretName;
use crate::units::Millis;

/// The program of an instance and where it comes from.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Source {
    pub program: Program,
    /// The package that contains it: an archive with the image, or with a folder that has the program.
    pub package: Option<PackageDigest>,
}

/// The program that an instance runs. It determines the engine.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Program {
    /// A container image, run by the Docker engine.
    Image(String),
    /// A program and its arguments, run by the process engine. With a package, a relative path begins in the
    /// package's folder.
    Command(Vec<String>),
}

impl From<Program> for Source {
    fn from(program: Program) -> Self {
        Source { program, package: None }
    }
}

impl Source {
    /// The engine that is meant for it.
    pub fn engine(&self) -> EngineKind {
        match self.program {
            Program::Image(_) => EngineKind::Docker,
            // The files that a sandbox mounts.
            Program::Command(ref words) if words.is_empty() => EngineKind::Sandbox,
            Program::Command(_) => EngineKind::Process,
        }
    }

    /// The engine that runs it on a host with certain engines. `None` if the host cannot run it. A host that has only
    /// Docker makes an image of a package with a program. Sandboxes run everything.
    pub fn engine_on(&self, has: impl Fn(EngineKind) -> bool) -> Option<EngineKind> {
        let is_packaged = self.command().is_some() && self.package.is_some();
        let replacement = is_packaged.then_some(EngineKind::Docker);
        [Some(self.engine()), Some(EngineKind::Sandbox), replacement]
            .into_iter()
            .flatten()
            .find(|kind| has(*kind))
    }

    pub fn image(&self) -> Option<&str> {
        match &self.program {
            Program::Image(image) => Some(image),
            Program::Command(_) => None,
        }
    }

    /// The image that a node pulls from a registry; `None` if it comes from a package.
    pub fn unpackaged_image(&self) -> Option<&str> {
        if self.package.is_none() { self.image() } else { None }
    }

    /// The image and the package that contains it.
    pub fn packaged_image(&self) -> Option<(PackageDigest, &str)> {
        self.package.zip(self.image())
    }

    pub fn command(&self) -> Option<&[String]> {
        match &self.program {
            Program::Command(command) => Some(command),
            Program::Image(_) => None,
        }
    }

    /// The image or package that a node needs before it can launch an instance, named as in its reports.
    pub fn needs(&self) -> Option<String> {
        match self.package {
            Some(package) => Some(package.to_string()),
            None => self.image().map(str::to_owned),
        }
    }
}

/// The engine that runs an instance on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum EngineKind {
    Docker,
    Process,
    Sandbox,
}

impl EngineKind {
    /// Whether instances keep running while their node restarts. Containers do, child processes end with the node.
    pub fn survives_node(self) -> bool {
        match self {
            EngineKind::Docker | EngineKind::Sandbox => true,
            EngineKind::Process => false,
        }
    }

    /// The most instances that the engine holds on one node, if it has a limit.
    pub const fn instances_max(self) -> Option<usize> {
        match self {
            EngineKind::Docker => None,
            EngineKind::Process => Some(2048),
            EngineKind::Sandbox => Some(4096),
        }
    }
}

impl std::fmt::Display for EngineKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            EngineKind::Docker => "docker",
            EngineKind::Process => "process",
            EngineKind::Sandbox => "sandbox",
        })
    }
}

/// Which accounts pay for the time of a function's instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Payer {
    /// The owner of the function.
    Owner,
    /// The accounts that called the function, in proportion to the busy time that they caused.
    Callers,
}

/// How durable the usage record of an invocation is when its response is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UsageDurability {
    /// In shared memory. A power cut may lose the last 100 ms; users are then charged too little, never too much.
    Interval,
    /// Synced to the journal on the node's disk.
    Acknowledged,
    /// Committed to the replicated ledger.
    Replicated,
}

/// The configuration of a function.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spec {
    pub source: Source,
    pub env: BTreeMap<String, String>,
    /// The port on which an instance listens in its container. The process engine chooses a free port for each
    /// instance and passes it in `PORT`.
    pub port: u16,
    /// An HTTP path that responds with 2xx when an instance is ready. `None`: an instance is ready when it accepts a
    /// TCP connection.
    pub readiness_path: Option<String>,
    pub memory_mb: u32,
    /// Thousandths of one core.
    pub cpu_millis: u32,
    /// The number of requests that one instance serves at the same time.
    pub concurrency: u32,
    /// The deadline of a request, including queueing and cold start.
    pub timeout: Millis,
    /// How long an instance may take from launch to ready.
    pub startup_timeout: Millis,
    pub scaling: ScalingPolicy,
    /// The number of requests that may wait for a slot, per entry node.
    pub max_waiting: u32,
    pub payer: Payer,
    pub usage_durability: UsageDurability,
    /// Whether a request may run twice. Then Muster may retry it after it has started.
    pub idempotent: bool,
    /// Whether callers need no API key. The owner pays for requests without one.
    pub public: bool,
    pub cors: Box<Cors>,
    /// The protocol of the instances.
    pub protocol: Protocol,
    /// The owner's secrets that instances get as files.
    pub secrets: BTreeSet<SecretName>,
    /// The functions that instances may invoke in the name of the owner.
    pub calls: BTreeSet<FunctionName>,
    /// Calls in the background.
    pub background: Box<Background>,
    pub rate: CallRate,
    /// The service that may invoke the function without an API key.
    pub webhook: Option<Box<Webhook>>,
    pub routes: Vec<Route>,
    pub container: Box<Container>,
    /// For people and tools. Muster does not interpret them.
    pub labels: BTreeMap<String, String>,
    /// Like labels, but only accounts that manage the function see them.
    pub annotations: BTreeMap<String, String>,
    /// Whether a node without a quorum keeps serving invocations, with the last permissions that it knew.
    #[serde(with = "Since::<2>")]
    pub serve_without_quorum: bool,
    #[serde(with = "Since::<4>")]
    pub hosting: Box<Hosting>,
    #[serde(with = "Since::<5>")]
    pub traffic: Box<Traffic>,
    #[serde(with = "Since::<10>")]
    pub app: Box<App>,
    /// While this spec is the current one, the numbers of the other versions need a grant.
    #[serde(with = "Since::<11>")]
    pub close_old_versions: bool,
    /// How long a request may wait for a slot. See [`Wait`](crate::load::admission::Wait).
    #[serde(with = "Since::<11>")]
    pub max_wait: Option<Millis>,
}

/// Limits on all calls of a function together. `None`: no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallRate {
    pub requests_per_second: Option<u64>,
    pub in_flight: Option<u64>,
}

impl CallRate {
    pub fn is_unlimited(&self) -> bool {
        *self == CallRate::default()
    }
}

/// The protocol between Muster and instances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Protocol {
    #[default]
    Http1,
    /// HTTP/2 without TLS and without an upgrade, as gRPC servers speak it.
    H2c,
    /// The program is no server: an adapter starts it for each request.
    Stdio,
    /// The program is no server: an adapter exchanges a line of JSON with it for each request.
    Lines,
    /// The program asks an adapter for requests, with the Runtime API of AWS Lambda.
    Lambda,
    /// The program is a worker: it has no port and gets no requests.
    None,
    /// The program is a server of any protocol. It gets connections instead of requests.
    Tcp,
}

/// In place of a program, it selects the adapter's server for static sites.
pub const FILE_SERVER: &str = "muster_static";

impl Spec {
    pub fn is_tcp(&self) -> bool {
        self.protocol == Protocol::Tcp
    }

    /// The mode in which the adapter runs the program. `None`: the program needs no adapter.
    pub fn adapted(&self) -> Option<&'static str> {
        match self.protocol {
            Protocol::Http1 if matches!(self.source.command(), Some([program, ..]) if program == FILE_SERVER) => {
                Some("static")
            }
            Protocol::Http1 | Protocol::H2c | Protocol::None | Protocol::Tcp => None,
            Protocol::Stdio => Some("stdio"),
            Protocol::Lines => Some("lines"),
            Protocol::Lambda => Some("lambda"),
        }
    }
}

/// The maximum size of all texts in a spec together, so that it fits a log record.
pub const SPEC_TEXT_MAX: usize = 24 * 1024;
/// Environment variables of one function. On every node, each needs much more memory than its text.
pub const ENV_MAX: usize = 256;
/// Environment variables that describe an instance to its program. A spec cannot set them.
const OWN_VARIABLES: [&str; 5] =
    ["MUSTER_CONNECTION_TOKEN", "MUSTER_FUNCTION", "MUSTER_INSTANCE", "MUSTER_SECRETS_DIR", "MUSTER_VERSION"];
/// Secrets of one function. Each is a file for every instance.
pub const SECRETS_MAX: usize = 32;
/// Functions that one function may invoke.
pub const CALLS_MAX: usize = 64;
/// Labels of one function, and annotations.
const LABELS_MAX: usize = 64;
/// What AWS Lambda allows for the start of an instance, in addition to a function's timeout.
const LAMBDA_START: Millis = Millis::from_secs(10);
/// Words in a command.
pub const COMMAND_WORDS_MAX: usize = 256;
/// The memory that a variable or a word needs in addition to its text: two allocations with their headers, and an
/// entry in a map.
pub(super) const TEXT_OVERHEAD: u64 = 128;
/// The memory that a spec needs without its texts.
pub(super) const SPEC_OVERHEAD: u64 = 512;
pub const MEMORY_MB_MAX: u32 = 1024 * 1024;
pub const CPU_MILLIS_MAX: u32 = 1_024_000;
pub const CONCURRENCY_MAX: u32 = 10_000;
/// The default for [`Protocol::Tcp`]: the pools of all callers keep their connections open, and each takes a slot.
pub const TCP_CONCURRENCY: u32 = 1_000;
pub const INSTANCES_MAX: u32 = 1_000;
/// More calls than a cluster can serve.
pub const CALL_RATE_MAX: u64 = 1_000_000_000;
pub const WAITING_MAX: u32 = 100_000;
/// A day: longer work belongs in a queue, not behind an open connection.
pub const TIMEOUT_MAX: Millis = Millis::from_secs(24 * 3600);
pub const STARTUP_TIMEOUT_MAX: Millis = Millis::from_secs(3600);
/// The default of `startup_timeout`. Unlike any other value, it limits only the time without progress.
pub const STARTUP_SILENCE_MAX: Millis = Millis::from_secs(60);

impl Spec {
    /// A function with the defaults of the API.
    pub fn new(source: Source) -> Self {
        Spec {
            source,
            env: BTreeMap::new(),
            port: 8080,
            readiness_path: None,
            memory_mb: 128,
            cpu_millis: 1000,
            concurrency: 1,
            timeout: Millis(30_000),
            startup_timeout: STARTUP_SILENCE_MAX,
            scaling: ScalingPolicy::default(),
            max_waiting: 1000,
            payer: Payer::Owner,
            usage_durability: UsageDurability::Interval,
            idempotent: false,
            public: false,
            cors: Box::default(),
            protocol: Protocol::Http1,
            secrets: BTreeSet::new(),
            calls: BTreeSet::new(),
            background: Box::default(),
            rate: CallRate::default(),
            webhook: None,
            routes: Vec::new(),
            container: Box::default(),
            labels: BTreeMap::new(),
            annotations: BTreeMap::new(),
            serve_without_quorum: false,
            hosting: Box::default(),
            traffic: Box::default(),
            app: Box::default(),
            close_old_versions: false,
            max_wait: None,
        }
    }

    /// Checks all fields. The error names the first invalid one.
    pub fn validate(&self) -> Result<(), InvalidSpec> {
        self.validate_source()?;
        self.validate_env()?;
        let needs_port = !self.is_tcp() || self.app.stack.is_none() || self.readiness_path.is_some();
        within("port", u64::from(self.port), needs_port.into(), u64::from(u16::MAX))?;
        if let Some(path) = &self.readiness_path {
            let plain = path.starts_with('/') && path.bytes().all(|b| b.is_ascii_graphic());
            check(plain, "readiness_path", "must start with `/` and be printable ASCII")?;
        }
        within("memory_mb", u64::from(self.memory_mb), 4, u64::from(MEMORY_MB_MAX))?;
        within("cpu_millis", u64::from(self.cpu_millis), 1, u64::from(CPU_MILLIS_MAX))?;
        within("concurrency", u64::from(self.concurrency), 1, u64::from(CONCURRENCY_MAX))?;
        within("timeout_ms", self.timeout.0, 1, TIMEOUT_MAX.0)?;
        within("startup_timeout_ms", self.startup_timeout.0, 1, STARTUP_TIMEOUT_MAX.0)?;
        within("queue.max_waiting", u64::from(self.max_waiting), 0, u64::from(WAITING_MAX))?;
        within("queue.max_wait_ms", self.max_wait.map_or(1, |wait| wait.0), 1, TIMEOUT_MAX.0)?;
        self.scaling.validate()?;
        self.cors.validate()?;
        within("secrets", self.secrets.len() as u64, 0, SECRETS_MAX as u64)?;
        within("calls", self.calls.len() as u64, 0, CALLS_MAX as u64)?;
        self.background.validate()?;
        let CallRate { requests_per_second, in_flight } = self.rate;
        within("rate.requests_per_second", requests_per_second.unwrap_or(1), 1, CALL_RATE_MAX)?;
        within("rate.in_flight", in_flight.unwrap_or(1), 0, CALL_RATE_MAX)?;
        self.validate_routes()?;
        self.validate_container()?;
        self.hosting.validate()?;
        self.traffic.validate()?;
        self.webhook.iter().try_for_each(|webhook| webhook.validate(&self.traffic.public_paths))?;
        self.validate_app()?;
        self.validate_volumes()?;
        if self.is_tcp() {
            self.validate_tcp()?;
        }
        within("labels", self.labels.len() as u64, 0, LABELS_MAX as u64)?;
        within("annotations", self.annotations.len() as u64, 0, LABELS_MAX as u64)?;
        check(
            matches!(self.protocol, Protocol::Http1 | Protocol::Tcp) || self.readiness_path.is_none(),
            "readiness_path",
            "is probed with HTTP/1: leave it out if `protocol` is not \"http\"",
        )?;
        check(
            !matches!(self.protocol, Protocol::Stdio | Protocol::Lines) || self.source.command().is_some(),
            "protocol",
            "\"stdio\" and \"lines\" need a `command`; an `image` must contain a server",
        )?;
        check(
            !matches!(self.protocol, Protocol::Lines | Protocol::Lambda)
                || !self.traffic.cancel_on_disconnect,
            "cancel_on_disconnect",
            "a handler cannot be interrupted: leave this out if `protocol` is \"lines\" or \"lambda\"",
        )?;
        check(
            self.text_bytes() <= SPEC_TEXT_MAX,
            "env",
            "all strings of the spec together must have at most 24 KiB",
        )
    }

    fn validate_source(&self) -> Result<(), InvalidSpec> {
        match &self.source.program {
            Program::Image(image) if self.source.package.is_some() && image.contains('@') => {
                check(false, "image", "must name an image in the package by its tag, not by a digest")
            }
            Program::Image(image) => match image.parse::<ImageRef>() {
                Ok(_) => Ok(()),
                Err(rule) => check(false, "image", rule),
            },
            Program::Command(words) => {
                check(
                    words.first().is_some_and(|w| !w.is_empty()),
                    "command",
                    "must begin with an executable",
                )?;
                within("command", words.len() as u64, 1, COMMAND_WORDS_MAX as u64)?;
                check(!words.iter().any(|w| w.contains('\0')), "command", "must not contain a NUL character")
            }
        }
    }

    fn validate_tcp(&self) -> Result<(), InvalidSpec> {
        check(
            !self.public,
            "public",
            "a TCP service is private: list it in the `services` of its callers, or use `muster tunnel`",
        )?;
        let problem = "a TCP service (`protocol = \"tcp\"`) gets no HTTP requests: leave this out";
        check(!self.cors.is_enabled(), "cors", problem)?;
        check(self.traffic.affinity.is_none(), "affinity", problem)?;
        self.refuse_request_settings(problem)
    }

    fn validate_routes(&self) -> Result<(), InvalidSpec> {
        within("routes", self.routes.len() as u64, 0, ROUTES_MAX as u64)?;
        let mut seen = BTreeSet::new();
        self.routes.iter().try_for_each(|route| {
            route.validate()?;
            check(seen.insert(route.to_string()), "routes", &format!("`{route}` is listed twice"))
        })
    }

    fn validate_env(&self) -> Result<(), InvalidSpec> {
        let problem = format!("has {} variables, and at most {ENV_MAX} are allowed", self.env.len());
        check(self.env.len() <= ENV_MAX, "env", &problem)?;
        for (name, value) in &self.env {
            let plain = !name.is_empty() && !name.contains(['=', '\0']) && !value.contains('\0');
            check(
                plain,
                &format!("env.{name}"),
                "names must be non-empty and without `=`; NUL characters are not allowed",
            )?;
            check(
                name != "PORT" || self.app.stack.is_some(),
                "env.PORT",
                "is set by Muster: use the field `port` instead",
            )?;
            check(!OWN_VARIABLES.contains(&name.as_str()), &format!("env.{name}"), "is set by Muster")?;
        }
        Ok(())
    }

    /// How long an invocation may take from its arrival. The timeout of a Lambda function is for its handler alone.
    pub fn time_limit(&self) -> Millis {
        match self.protocol {
            Protocol::Lambda => self.timeout + LAMBDA_START,
            _ => self.timeout,
        }
    }

    /// The approximate size of the spec in the memory of every node.
    pub fn weight(&self) -> u64 {
        let names = self.needed_secrets().count() + self.calls.len() + self.traffic.units.len();
        let words = self.source.command().map_or(1, <[String]>::len)
            + self.env.len()
            + self.listed_texts().count()
            + names;
        SPEC_OVERHEAD + self.text_bytes() as u64 + words as u64 * TEXT_OVERHEAD
    }

    /// The owner's secrets that the function and its accessories need.
    pub fn needed_secrets(&self) -> impl Iterator<Item = &SecretName> {
        self.readable_secrets().chain(self.webhook.as_ref().map(|webhook| &webhook.secret))
    }

    /// The engine that is meant for it.
    pub fn engine(&self) -> EngineKind {
        Some(self.source.engine()).filter(|engine| self.is_offered_by(*engine)).unwrap_or(EngineKind::Sandbox)
    }

    /// The resources that one instance reserves.
    pub fn resources(&self) -> Resources {
        Resources { memory_mb: u64::from(self.memory_mb), cpu_millis: u64::from(self.cpu_millis) }
    }

    fn listed_texts(&self) -> impl Iterator<Item = &String> {
        let routes = self.routes.iter().flat_map(|route| [&route.host, &route.prefix]);
        let labels = self.labels.iter().chain(&self.annotations).flat_map(|(name, value)| [name, value]);
        self.cors
            .texts()
            .chain(self.container.texts())
            .chain(routes)
            .chain(labels)
            .chain(self.hosting.texts())
            .chain(self.traffic.texts())
            .chain(self.webhook.iter().flat_map(|webhook| &webhook.paths).flat_map(|paths| &paths.0))
            .chain(self.app.texts())
    }

    fn text_bytes(&self) -> usize {
        let source = match &self.source.program {
            Program::Image(image) => image.len(),
            Program::Command(words) => words.iter().map(String::len).sum(),
        };
        let env: usize = self.env.iter().map(|(k, v)| k.len() + v.len()).sum();
        let listed: usize = self.listed_texts().map(String::len).sum();
        let secrets: usize = self.needed_secrets().map(|name| name.as_str().len()).sum();
        let calls: usize = self.calls.iter().map(|name| name.as_str().len()).sum();
        source
            + env
            + listed
            + secrets
            + calls
            + self.background.text_bytes()
            + self.readiness_path.as_ref().map_or(0, String::len)
    }
}

pub(crate) fn check(ok: bool, field: &str, problem: &str) -> Result<(), InvalidSpec> {
    if ok { Ok(()) } else { Err(InvalidSpec { field: field.to_owned(), problem: problem.to_owned() }) }
}

pub(crate) fn within(field: &str, value: u64, min: u64, max: u64) -> Result<(), InvalidSpec> {
    let ok = (min..=max).contains(&value);
    check(ok, field, &format!("{value} is not between {min} and {max}"))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn spec() -> Spec {
        Spec::new(Program::Image("muster/alpha:latest".into()).into())
    }

    #[test]
    fn an_error_names_the_first_invalid_field() {
        type Edit = fn(&mut Spec);
        let rows: [(&str, Edit); 22] = [
            ("image", |s| s.source = Program::Image(String::new()).into()),
            ("image", |s| s.source = Program::Image("a b".into()).into()),
            ("image", |s| s.source = Program::Image("../containers/x/export?x=".into()).into()),
            ("command", |s| s.source = Program::Command(vec![]).into()),
            ("env.PORT", |s| drop(s.env.insert("PORT".into(), "1".into()))),
            ("env.MUSTER_VERSION", |s| drop(s.env.insert("MUSTER_VERSION".into(), "1".into()))),
            ("env.A=B", |s| drop(s.env.insert("A=B".into(), "1".into()))),
            ("env", |s| drop(s.env.insert("A".into(), "x".repeat(SPEC_TEXT_MAX)))),
            ("port", |s| s.port = 0),
            ("readiness_path", |s| s.readiness_path = Some("ready".into())),
            ("memory_mb", |s| s.memory_mb = 3),
            ("concurrency", |s| s.concurrency = 0),
            ("timeout_ms", |s| s.timeout = Millis(0)),
            ("stream_idle_ms", |s| s.traffic.stream_idle = Some(Millis(0))),
            ("scaling.max", |s| s.scaling.max = 0),
            ("scaling.min", |s| s.scaling.min = 11),
            ("scaling.window_ms", |s| s.scaling.window = Millis(1)),
            ("cors.origins", |s| s.cors.origins = vec!["app.example".into()]),
            ("readiness_path", |s| (s.protocol, s.readiness_path) = (Protocol::H2c, Some("/".into()))),
            ("units", |s| s.traffic.units = (0..9).map(|n| format!("u{n}").parse().unwrap()).collect()),
            ("cancel_on_disconnect", |s| {
                (s.protocol, s.traffic.cancel_on_disconnect) = (Protocol::Lambda, true)
            }),
            ("protocol", |s| s.protocol = Protocol::Lines),
        ];
        assert_eq!(spec().validate(), Ok(()));
        for (field, edit) in rows {
            let mut spec = spec();
            edit(&mut spec);
            assert_eq!(spec.validate().map_err(|e| e.field), Err(field.to_owned()));
        }
    }
}
