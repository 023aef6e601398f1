//! A node's configuration: one struct per component, each with its defaults. Unknown keys are refused.

pub(crate) mod addresses;
mod lines;
pub(crate) mod preflight;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use muster_agent::config::{Agent, Capacity, Disk, Engine, Logs, Packages, Sleep, Volumes};
use muster_controller::config::{Controller, Ledger};
use muster_core::functions::{AppHosts, is_host_name};
use muster_core::ids::NodeId;
use muster_core::plans::Decimal;
use muster_identity::acme::AcmeConfig;
use muster_identity::oidc::config::ProviderConfig;
use muster_identity::secrets::SecretsConfig;
use muster_jobs::Callbacks;
use muster_net::{CONNECTIONS_MAX, Limits};
use muster_telemetry::TelemetryConfig;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::backups::DailyBackups;
use crate::open_files::OpenFiles;

/// The file given by `--config`. Relative paths in it are relative to the directory of the file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The id of a founding node, above 0. A node that joins gets its id from the cluster and omits this key. Leave
    /// it as it is when the node rebuilds itself under a new id.
    pub node_id: Option<u64>,
    /// The directory for all data of this node. It is created with mode 0700 if it does not exist.
    pub data_dir: PathBuf,
    pub http: Http,
    pub peer: Peer,
    #[serde(default)]
    pub engine: Engine,
    #[serde(default)]
    pub capacity: Capacity,
    /// Labels of this node, which the `placement` of a function selects, and `GET /v1/nodes` shows.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// What this host costs per hour, as a decimal such as `"0.12"`, in the currency of the plan `instance-time`.
    /// `muster margin` compares it with what accounts are charged.
    pub cost_per_hour: Option<String>,
    #[serde(default)]
    pub raft: muster_consensus::Config,
    #[serde(default)]
    pub gateway: muster_gateway::Config,
    #[serde(default)]
    pub agent: Agent,
    #[serde(default)]
    pub sleep: Sleep,
    #[serde(default)]
    pub controller: Controller,
    #[serde(default)]
    pub ledger: Ledger,
    #[serde(default)]
    pub logs: Logs,
    #[serde(default)]
    pub packages: Packages,
    #[serde(default)]
    pub volumes: Volumes,
    #[serde(default)]
    pub disk: Disk,
    #[serde(default)]
    pub secrets: SecretsConfig,
    pub callbacks: Option<Callbacks>,
    #[serde(default)]
    pub telemetry: TelemetryConfig,
    pub backup: Option<DailyBackups>,
    pub acme: Option<AcmeConfig>,
    #[serde(default)]
    pub oidc: Vec<ProviderConfig>,
    pub bootstrap: Option<Bootstrap>,
    pub join: Option<Join>,
}

/// How a new node joins the cluster; ignored once it has joined. Not allowed together with `node_id` or `[bootstrap]`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Join {
    /// The peer addresses of members, as `host:port`. At least one must respond. A node without a quorum also tries
    /// them, which helps after the members' addresses have changed.
    pub addresses: Vec<String>,
    /// A file with a token from `muster cluster token`. If absent, the token is read from `MUSTER_JOIN_TOKEN`.
    pub token_file: Option<PathBuf>,
}

fn metrics_need_key() -> bool {
    true
}

/// The listener for clients: invocations, the HTTP API and the dashboard.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Http {
    /// The IP address and port for clients. Choose a port outside the range of ephemeral ports.
    pub listen: SocketAddr,
    /// The `host:port` at which clients and other nodes reach this listener. Defaults to `listen`, and is required if
    /// that is `0.0.0.0` or `[::]`.
    pub advertise: Option<String>,
    /// Without it, `cluster_tls` and `[acme]`, the listener uses plain HTTP.
    pub tls: Option<HttpTls>,
    /// Whether the listener uses TLS with a certificate from the cluster's own authority, which `muster login --pin` trusts.
    /// Not allowed together with `[http.tls]`. Certificates from `[acme]` take precedence for their host names.
    #[serde(default)]
    pub cluster_tls: bool,
    /// Further host names and IP addresses for that certificate, such as a floating address. It always has the node's own
    /// address, `localhost`, `dashboard_host`, `api_hosts` and `*.` followed by `apps_domain`.
    #[serde(default)]
    pub cluster_tls_names: Vec<String>,
    /// Whether `/metrics` requires the key of an auditor, operator or admin.
    #[serde(default = "metrics_need_key")]
    pub metrics_need_key: bool,
    /// The maximum number of client connections. If absent, 10,000. The limit of open files may lower it. When all are
    /// taken, the oldest idle ones are closed.
    pub connections_max: Option<usize>,
    /// The maximum per client address (per /64 for IPv6), not counting connections in use by clients with a valid key.
    /// If absent, half of `connections_max`. Behind a load balancer, set it to `connections_max`.
    pub connections_per_address: Option<usize>,
    /// The maximum per account; further invocations of the account return 503. If absent, three quarters of
    /// `connections_max`.
    pub connections_per_account: Option<usize>,
    /// How long an idle client connection is kept. If absent, 75 s. Set it above the idle timeout of any load balancer
    /// in front of the node (AWS and nginx: 60 s, Traefik: 90 s, Google: 600 s), or requests are occasionally lost.
    pub connection_idle_ms: Option<u64>,
    /// The host name of the dashboard, optionally with a port. It needs HTTPS, from this node or a trusted proxy. No
    /// function is served under this name. `dashboard.localhost` always works too.
    pub dashboard_host: Option<String>,
    /// Each function is also served at `NAME.DOMAIN`, such as `shop.apps.example.com` for `apps.example.com`. Point `*.DOMAIN`
    /// at the nodes, and give all of them the same value.
    pub apps_domain: Option<String>,
    /// Host names below `apps_domain` that serve the API, and that no function gets. `dashboard_host`, `acme.hosts` and the
    /// nodes' advertised names need no entry.
    #[serde(default)]
    pub api_hosts: Vec<String>,
}

impl Http {
    /// The limits of the listener. `files` is the limit of open files.
    pub(crate) fn limits(&self, files: OpenFiles) -> Limits {
        let possible = files.public_connections();
        let all = self.connections_max.unwrap_or(CONNECTIONS_MAX).min(possible);
        let of_address = self.connections_per_address.unwrap_or(all.div_ceil(2)).min(all);
        // The node decides how long it waits for its requests when it stops.
        let mut limits = Limits { grace: Duration::MAX, ..Limits::for_public(all, of_address) };
        if let Some(of_account) = self.connections_per_account {
            limits.connections.per_account = of_account;
        }
        if let Some(idle_ms) = self.connection_idle_ms {
            limits.idle_timeout = Duration::from_millis(idle_ms);
        }
        limits
    }
}

/// The certificate for clients, which then need `https://` (TLS 1.2 or 1.3). The node reloads the files when they
/// change.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HttpTls {
    /// The certificate in PEM, followed by its intermediate certificates.
    pub certificate_file: PathBuf,
    /// The private key in PEM.
    pub key_file: PathBuf,
}

/// The listener for other nodes, which uses mutual TLS 1.3.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Peer {
    /// The IP address and port for other nodes. Block it for everyone else.
    pub listen: SocketAddr,
    /// The `host:port` at which other nodes reach this listener. Defaults to `listen`, and is required if that is
    /// `0.0.0.0` or `[::]`.
    pub advertise: Option<String>,
    /// A file with the secret that the founding nodes share: at least 32 random printable characters. The cluster's
    /// certificate authority is derived from it. A node that joins with a token, or already has a certificate, does not
    /// need it.
    pub secret_file: Option<PathBuf>,
    /// The lifetime of the node's certificate in days: 1 to 3650. It is renewed when a third of it is left.
    #[serde(default = "certificate_days")]
    pub certificate_days: u64,
    /// Overrides `certificate_days`, in seconds. For tests.
    pub certificate_seconds: Option<u64>,
}

fn certificate_days() -> u64 {
    90
}

/// The lower limit leaves a third of a day to renew a certificate, so that clocks may differ by hours.
const CERTIFICATE_DAYS: std::ops::RangeInclusive<u64> = 1..=3650;

/// How the founding nodes create the cluster; ignored once it exists. One node needs this table, and the others may
/// have it too. It requires `node_id`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bootstrap {
    /// A node without a quorum also tries these addresses, which helps after the members' addresses have changed.
    pub members: Vec<BootstrapMember>,
    /// The file to which the first admin key is written, with mode 0600, on the node that creates the cluster. If the
    /// file exists, its key is used.
    pub root_key_file: PathBuf,
}

/// One of the first voters. This node must be among them.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BootstrapMember {
    /// Its `node_id`.
    pub id: u64,
    /// The `host:port` at which clients reach it.
    pub http: String,
    /// The `host:port` at which other nodes reach it.
    pub peer: String,
}

/// The shortest secret: 128 bits in hexadecimal.
const SECRET_MIN_CHARS: usize = 32;

/// Reads only `data_dir` from a configuration. So cleaning up after a node works also if other settings are invalid.
pub(crate) fn data_dir_in(path: &Path) -> anyhow::Result<PathBuf> {
    Ok(folder_of(path)?.join(written_data_dir(path)?))
}

/// Like [`data_dir_in`], but the path may be relative.
pub(crate) fn written_data_dir(path: &Path) -> anyhow::Result<PathBuf> {
    #[derive(Deserialize)]
    struct File {
        data_dir: PathBuf,
    }
    Ok(deserialize::<File>(&read(path)?, path)?.data_dir)
}

fn read(path: &Path) -> anyhow::Result<String> {
    muster_files::text::read(path)
        .with_context(|| format!("cannot read the configuration {}", path.display()))
}

fn deserialize<T: DeserializeOwned>(text: &str, path: &Path) -> anyhow::Result<T> {
    let parsed = muster_quantity::units::parse(text, |text| {
        toml::from_str(text).map_err(|error| {
            let span = error.span().filter(|span| span.end > 0);
            let key = span.as_ref().and_then(|span| lines::key_at(text, span.start));
            let line = span.as_ref().map_or(0, |span| text[..span.start].matches('\n').count()) + 1;
            ((anyhow::Error::new(error), key, line), span.map(|span| span.end))
        })
    });
    parsed.map_err(|muster_quantity::units::Refused { error: (error, key, line), why }| {
        let key = key.map(|key| format!(": `{key}`")).unwrap_or_default();
        let error = why.map_or(error, |why| anyhow::anyhow!("line {line}: {why}"));
        error.context(format!("{} is not a valid configuration{key}", path.display()))
    })
}

/// Adds the file and the line to an error that names a key.
fn invalid(path: &Path, text: &str, error: anyhow::Error) -> anyhow::Error {
    lines::locate(text, error).context(format!("{} is not a valid configuration", path.display()))
}

/// The folder to which the paths in a configuration file are relative.
fn folder_of(path: &Path) -> anyhow::Result<PathBuf> {
    let path = std::path::absolute(path).context("cannot read the current directory")?;
    Ok(path.parent().context("the configuration is a directory")?.to_owned())
}

impl Config {
    pub fn load(path: &Path) -> anyhow::Result<Self> {
        let text = read(path)?;
        let mut config = Config::parse(&text, path)?;
        config.engine.check_registry_hosts().map_err(|why| invalid(path, &text, anyhow::Error::msg(why)))?;
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        config.telemetry.complete(variables.collect());
        config.telemetry.validate().map_err(|error| lines::locate(&text, error))?;
        Ok(config)
    }

    /// The configuration of a file with this text, without what the environment adds.
    pub(crate) fn parse(text: &str, path: &Path) -> anyhow::Result<Self> {
        let mut config: Config = deserialize(text, path)?;
        config.validate().map_err(|error| invalid(path, text, error))?;
        config.resolve_paths(&folder_of(path)?);
        if config.secrets.key_file.as_ref().is_some_and(|file| file.starts_with(&config.data_dir)) {
            let why = "`secrets.key_file` must be outside of `data_dir`, so that a copy of the data reveals no secret";
            return Err(invalid(path, text, anyhow::Error::msg(why)));
        }
        Ok(config)
    }

    /// Makes paths absolute, because a service manager and a shell start the node in different folders.
    fn resolve_paths(&mut self, folder: &Path) {
        self.secrets.key_file.get_or_insert_with(|| "secrets.key".into());
        for path in self.paths_mut() {
            *path = folder.join(&*path);
        }
    }

    /// All files and directories that the configuration names.
    pub(crate) fn paths(&self) -> Vec<PathBuf> {
        self.clone()
            .paths_mut()
            .into_iter()
            .map(std::mem::take)
            .chain(self.engine.host_paths.clone())
            .collect()
    }

    fn paths_mut(&mut self) -> Vec<&mut PathBuf> {
        let Config {
            data_dir,
            http,
            peer,
            engine,
            bootstrap,
            join,
            secrets,
            oidc,
            acme,
            telemetry,
            backup,
            volumes,
            ..
        } = self;
        let tls = http.tls.iter_mut().flat_map(|tls| [&mut tls.certificate_file, &mut tls.key_file]);
        let paths = [
            peer.secret_file.as_mut(),
            secrets.key_file.as_mut(),
            engine.registry_auth_file.as_mut(),
            engine.adapter.as_mut(),
            volumes.shared_dir.as_mut(),
            backup.as_mut().and_then(DailyBackups::local_dir_mut),
            bootstrap.as_mut().map(|bootstrap| &mut bootstrap.root_key_file),
            join.as_mut().and_then(|join| join.token_file.as_mut()),
        ];
        let registries = engine.registries.iter_mut().filter_map(|registry| registry.auth_file.as_mut());
        let registries =
            registries.chain(engine.registry_hosts.iter_mut().filter_map(|host| host.ca_file.as_mut()));
        let providers =
            oidc.iter_mut().flat_map(|provider| [&mut provider.client_secret_file, &mut provider.ca_file]);
        let receivers = telemetry
            .traces
            .iter_mut()
            .chain(telemetry.logs.values_mut())
            .map(|endpoint| &mut endpoint.ca_file);
        let acme = acme.iter_mut().flat_map(|acme| [&mut acme.ca_file, &mut acme.eab_hmac_key_file]);
        let others = registries.chain(providers.chain(receivers).chain(acme).flatten());
        tls.chain(paths.into_iter().flatten()).chain(others).chain([data_dir]).collect()
    }

    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        ensure!(self.node_id != Some(0), "`node_id` must be above 0");
        ensure!(!self.data_dir.as_os_str().is_empty(), "`data_dir` must name a directory");
        if let Some(join) = &self.join {
            ensure!(
                self.bootstrap.is_none(),
                "`join` and `bootstrap` exclude each other: remove one of them"
            );
            ensure!(
                self.node_id.is_none(),
                "`join` and `node_id` exclude each other: a node that joins gets its id from the cluster"
            );
            ensure!(!join.addresses.is_empty(), "`join.addresses` must contain the peer address of a member");
        }
        if let Some(cost) = &self.cost_per_hour {
            cost.parse::<Decimal>().context("`cost_per_hour`")?;
        }
        self.raft.validate().map_err(anyhow::Error::msg)?;
        self.gateway.validate().context("`gateway`")?;
        ensure!(
            self.http.apps_domain.is_none() || self.app_hosts().is_some(),
            "`http.apps_domain` must be a domain such as `apps.example.com`: at most 189 characters, and no address, port, scheme or `*`"
        );
        ensure!(
            self.http.api_hosts.iter().all(|host| is_host_name(host)),
            "`http.api_hosts` must contain host names in lower case, without a port or `*`"
        );
        let Http { tls, cluster_tls, cluster_tls_names, .. } = &self.http;
        ensure!(
            !(*cluster_tls && tls.is_some()),
            "`http.cluster_tls` and `http.tls` exclude each other: remove one of them"
        );
        ensure!(
            cluster_tls_names.iter().all(|name| is_host_name(name) || name.parse::<IpAddr>().is_ok()),
            "`http.cluster_tls_names` must contain IP addresses, or full host names in lower case, without a port or `*`"
        );
        ensure!(self.backup.as_ref().is_none_or(|backup| backup.keep > 0), "`backup.keep` must be above 0");
        if let Some(backup) = self.backup.as_ref().filter(|backup| backup.is_in_bucket()) {
            backup.dir.to_string_lossy().parse::<muster_s3::Location>().context("`backup.dir`")?;
        }
        self.acme.iter().try_for_each(|acme| acme.validate(tls.is_some() || *cluster_tls))?;
        self.oidc.iter().try_for_each(ProviderConfig::validate).context("`oidc`")?;
        for (name, value) in [
            ("agent.report_every_ms", self.agent.report_every_ms),
            ("agent.reconcile_every_ms", self.agent.reconcile_every_ms),
            ("controller.plan_every_ms", self.controller.plan_every_ms),
            ("ledger.hours_for_days", self.ledger.hours_for_days.into()),
            ("ledger.days_for_months", self.ledger.days_for_months.into()),
            ("capacity.cpu_overcommit", self.capacity.cpu_overcommit.into()),
            ("packages.max_mb", self.packages.max_mb),
            ("packages.keep_unused_seconds", self.packages.keep_unused_seconds),
        ] {
            ensure!(value > 0, "`{name}` must be above 0");
        }
        for (name, value) in [
            ("http.connections_max", self.http.connections_max),
            ("http.connections_per_address", self.http.connections_per_address),
            ("http.connections_per_account", self.http.connections_per_account),
        ] {
            ensure!(value != Some(0), "`{name}` must be above 0");
        }
        ensure!(self.http.connection_idle_ms != Some(0), "`http.connection_idle_ms` must be above 0");
        for path in &self.engine.host_paths {
            let is_plain = path.parent().is_some() && path.canonicalize().is_ok_and(|real| real == *path);
            ensure!(
                is_plain,
                "`engine.host_paths`: {} must be an existing absolute path without links",
                path.display()
            );
        }
        let max = muster_engine::PREPARED_MAX;
        ensure!(self.engine.prepared_namespaces <= max, "`engine.prepared_namespaces` must be at most {max}");
        ensure!(
            self.controller.down_after_ms > 2 * self.agent.report_every_ms,
            "`controller.down_after_ms` must be more than twice `agent.report_every_ms`"
        );
        let min = CERTIFICATE_DAYS.start();
        let max = CERTIFICATE_DAYS.end();
        ensure!(
            CERTIFICATE_DAYS.contains(&self.peer.certificate_days),
            "`peer.certificate_days` must be between {min} and {max}"
        );
        ensure!(self.peer.certificate_seconds != Some(0), "`peer.certificate_seconds` must be above 0");
        if let Some(bootstrap) = &self.bootstrap {
            let node = self.node_id.context("`node_id` must be set if `bootstrap` is")?;
            let own = bootstrap.members.iter().any(|member| member.id == node);
            ensure!(own, "`bootstrap.members` must contain this node, {node}");
        }
        ensure!(self.disk.keep_free_percent < 100, "`disk.keep_free_percent` must be below 100");
        ensure!(
            (1..=86_400).contains(&self.volumes.snapshot_every_seconds),
            "`volumes.snapshot_every_seconds` must be from 1 to 86,400"
        );
        addresses::check(self)
    }

    /// # Panics
    /// On a node that joins, before its store was opened: it has no id until then.
    pub fn node(&self) -> NodeId {
        NodeId(self.node_id.expect("the id is known once the store was opened"))
    }

    /// `host:port` at which clients reach this node.
    pub(crate) fn http_address(&self) -> String {
        self.http.advertise.clone().unwrap_or_else(|| self.http.listen.to_string())
    }

    /// The addresses at which the node listens from its start, with their keys.
    pub(crate) fn listeners(&self) -> Vec<(&'static str, SocketAddr)> {
        let plain = self.acme.iter().map(|acme| ("acme.listen", acme.listen));
        [("http.listen", self.http.listen), ("peer.listen", self.peer.listen)]
            .into_iter()
            .chain(plain)
            .collect()
    }

    /// Whether it is certain that no node has run on the data directory.
    pub(crate) fn is_new(&self) -> bool {
        [self.data_dir.join("format"), self.credentials_dir(), crate::rebuild::member_file::path(self)]
            .iter()
            .all(|path| matches!(path.try_exists(), Ok(false)))
    }

    /// `None` without a valid `http.apps_domain`.
    pub(crate) fn app_hosts(&self) -> Option<AppHosts> {
        let Http { apps_domain, api_hosts, dashboard_host, advertise, .. } = &self.http;
        let certified = self.acme.iter().flat_map(|acme| &acme.hosts);
        let own = certified.chain(api_hosts).chain(dashboard_host).chain(advertise).map(String::as_str);
        AppHosts::new(apps_domain.as_ref()?, own.chain([muster_dashboard::Settings::LOCAL_HOST]))
    }

    /// Whether the public listener speaks TLS.
    pub(crate) fn is_https(&self) -> bool {
        self.http.tls.is_some() || self.http.cluster_tls || self.acme.is_some()
    }

    /// The port at which containers invoke other functions.
    pub(crate) fn calls_port(&self) -> u16 {
        // Below the ports that Linux gives to outgoing connections.
        self.engine.calls_port.unwrap_or_else(|| 20_000 + self.http.listen.port() % 10_000)
    }

    /// `host:port` at which other nodes reach this node.
    pub(crate) fn peer_address(&self) -> String {
        self.peer.advertise.clone().unwrap_or_else(|| self.peer.listen.to_string())
    }

    /// Addresses at which to look for other members if those in the log do not work.
    pub(crate) fn hints(&self) -> muster_consensus::Hints {
        let members = self.bootstrap.iter().flat_map(|bootstrap| &bootstrap.members);
        muster_consensus::Hints {
            members: members.map(|member| (NodeId(member.id), member.peer.clone())).collect(),
            others: self.join.iter().flat_map(|join| join.addresses.clone()).collect(),
        }
    }

    pub(crate) fn certificate_lasts(&self) -> Duration {
        let days = self.peer.certificate_days * 24 * 3600;
        Duration::from_secs(self.peer.certificate_seconds.unwrap_or(days))
    }

    /// What this node registers about itself, before the host is examined.
    pub(crate) fn host(&self) -> muster_agent::host::Description {
        muster_agent::host::Description {
            http: self.http_address(),
            peer: self.peer_address(),
            listeners: self.listeners().into_iter().map(|(_, address)| address).collect(),
            capacity: self.capacity,
            labels: self.labels.clone(),
            cost_per_hour: self.cost_per_hour.clone(),
            has_shared_volumes: self.volumes.shared_dir.is_some(),
        }
    }

    pub(crate) fn host_engines(&self) -> muster_agent::HostEngines {
        muster_agent::HostEngines {
            node: self.node(),
            data_dir: self.data_dir.clone(),
            engine: self.engine.clone(),
            capacity: self.capacity,
            logs: self.logs.limits(self.disk),
            refusal: Default::default(),
        }
    }

    /// The folder with the node's certificate and key.
    pub(crate) fn credentials_dir(&self) -> PathBuf {
        self.data_dir.join("tls")
    }

    /// Reads the secret of the founding nodes, if `secret_file` is set.
    pub(crate) fn peer_secret(&self) -> anyhow::Result<Option<String>> {
        let Some(path) = &self.peer.secret_file else { return Ok(None) };
        let text = muster_files::text::read(path)
            .with_context(|| format!("cannot read `peer.secret_file` {}", path.display()))?;
        let secret = text.trim();
        if secret.len() < SECRET_MIN_CHARS || !secret.bytes().all(|b| b.is_ascii_graphic()) {
            bail!(
                "`peer.secret_file` {}: the peer secret must be at least {SECRET_MIN_CHARS} printable characters",
                path.display()
            );
        }
        Ok(Some(secret.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = r#"
        node_id = 1
        data_dir = "/tmp/x"
        [http]
        listen = "127.0.0.1:8081"
        [peer]
        listen = "127.0.0.1:9081"
        secret_file = "/tmp/x.secret"
    "#;

    fn parse(text: &str) -> anyhow::Result<Config> {
        let config: Config = toml::from_str(text)?;
        config.validate()?;
        Ok(config)
    }

    #[test]
    fn durations_and_sizes_may_have_units() {
        let load = |more: &str| Config::parse(&format!("{GOOD}{more}"), Path::new("/etc/node.toml"));
        let written =
            load("certificate_days = \"2w\"\n[gateway]\nbody_max_bytes = \"8MiB\"\npoll_ms = \"1.5s\"");
        let plain = load("certificate_days = 14\n[gateway]\nbody_max_bytes = 8388608\npoll_ms = 1500");
        assert_eq!(format!("{:?}", written.unwrap()), format!("{:?}", plain.unwrap()));
        let error = format!("{:#}", load("certificate_days = \"36h\"").unwrap_err());
        let named = ["`peer.certificate_days`: line ", "\"36h\" is not a whole number of days"];
        assert!(named.iter().all(|part| error.contains(part)), "{error}");
    }

    #[test]
    fn errors_name_the_invalid_setting() {
        parse(GOOD).unwrap();
        for (text, named) in [
            (GOOD.replace("node_id = 1", "node_id = 0"), "node_id"),
            (GOOD.replace("listen = \"127.0.0.1:8081\"", "listen = \"nowhere\""), "listen"),
            (format!("{GOOD}\n[join]\naddresses = [\"a:1\"]"), "exclude each other"),
            (GOOD.replace("node_id = 1", "join = { addresses = [] }"), "join.addresses"),
            (format!("{GOOD}\n[raft]\nvoters_max = 4"), "raft.voters_max"),
            (format!("{GOOD}\ncertificate_days = 0"), "peer.certificate_days"),
            (format!("{GOOD}\n[http.tls]\nkey_file = \"k\""), "certificate_file"),
            (GOOD.replace("[peer]", "connections_max = 0\n[peer]"), "http.connections_max"),
            (GOOD.replace("[peer]", "connection_idle_ms = 0\n[peer]"), "http.connection_idle_ms"),
            (format!("{GOOD}\n[raft]\nheartbeat_ms = 500"), "raft.heartbeat_ms"),
            (format!("{GOOD}\n[raft]\nhartbeat_ms = 500"), "hartbeat_ms"),
            (format!("{GOOD}\n[controller]\ndown_after_ms = 100"), "controller.down_after_ms"),
            (format!("{GOOD}\n[ledger]\nhours_for_days = 0"), "ledger.hours_for_days"),
            (format!("{GOOD}\n[engine]\nprepared_namespaces = 33"), "engine.prepared_namespaces"),
            (format!("{GOOD}\n[engine]\nsandbox_network = \"10.1.0.0/24\""), "/12 to /16"),
            (format!("{GOOD}\n[engine]\nsandbox_network = \"127.1.0.0/16\""), "special use"),
            (format!("{GOOD}\n[engine]\nsandbox_network = \"0.0.0.0/12\""), "special use"),
            (format!("{GOOD}\n[engine]\nsandbox_network = \"224.0.0.0/16\""), "special use"),
            (format!("{GOOD}\n[[engine.registries]]\npattern = \"registry.test\""), "has no `/`"),
            (format!("{GOOD}\n[[engine.images]]\npattern = \"acme/*\""), "accounts"),
            (format!("{GOOD}\n[bootstrap]\nmembers = []\nroot_key_file = \"k\""), "bootstrap.members"),
            (format!("{GOOD}\n[backup]\ndir = \"b\"\nkeep = 0"), "backup.keep"),
            (format!("{GOOD}\n[backup]\ndir = \"s3://b//daily\""), "backup.dir"),
            (GOOD.replace("[peer]", "cluster_tls_names = [\"a.test:1\"]\n[peer]"), "http.cluster_tls_names"),
            (
                GOOD.replace(
                    "[peer]",
                    "cluster_tls = true\ntls = { certificate_file = 'c', key_file = 'k' }\n[peer]",
                ),
                "exclude each other",
            ),
            (format!("{GOOD}\n[disk]\nkeep_free_percent = 100"), "disk.keep_free_percent"),
            (format!("{GOOD}\n[volumes]\nsnapshot_every_seconds = 0"), "volumes.snapshot_every_seconds"),
        ] {
            let error = format!("{:#}", parse(&text).unwrap_err());
            assert!(error.contains(named), "{error} does not name {named}");
        }
    }

    #[test]
    fn addresses_that_other_hosts_cannot_use_are_refused() {
        let at = |http: &str, peer: &str, more: &str| {
            let text = GOOD.replace("listen = \"127.0.0.1:8081\"", http);
            text.replace("listen = \"127.0.0.1:9081\"", peer) + more
        };
        let http = "listen = \"10.0.0.1:8081\"";
        let peer = "listen = \"10.0.0.1:9081\"";
        let everywhere = "listen = \"0.0.0.0:9081\"\nadvertise = ";
        let member =
            |id: u64, address: &str| format!("{{ id = {id}, http = \"{address}1\", peer = \"{address}2\" }}");
        let members =
            |all: &[String]| format!("\n[bootstrap]\nroot_key_file = \"k\"\nmembers = [{}]", all.join(","));
        for good in [
            at(http, peer, &members(&[member(1, "10.0.0.1:908"), member(2, "node2:908")])),
            at(http, &format!("{everywhere}\"[fd00::1]:9081\""), ""),
            at(http, &format!("{everywhere}\"node1.example:9081\""), ""),
        ] {
            parse(&good).unwrap();
        }
        for (text, named) in [
            (at("listen = \"0.0.0.0:8081\"", peer, ""), "set `http.advertise`"),
            (at(http, "listen = \"0.0.0.0:9081\"", ""), "set `peer.advertise`"),
            (at(http, "listen = \"[::]:9081\"", ""), "set `peer.advertise`"),
            (at(http, "listen = \"[::ffff:0.0.0.0]:9081\"", ""), "set `peer.advertise`"),
            (at("listen = \"10.0.0.1:0\"", peer, ""), "`http.listen`"),
            (at(http, &format!("{everywhere}\"0.0.0.0:9081\""), ""), "`peer.advertise` is `0.0.0.0:9081`"),
            (at(http, &format!("{everywhere}\"[::]:9081\""), ""), "`peer.advertise`"),
            (at(http, &format!("{everywhere}\"10.0.0.1:0\""), ""), "`peer.advertise`"),
            (at(http, &format!("{everywhere}\"10.0.0.1\""), ""), "`peer.advertise` must be `host:port`"),
            (
                at(http, peer, &members(&[member(1, "10.0.0.1:908"), member(2, "0.0.0.0:908")])),
                "`bootstrap.members`",
            ),
            (at(http, peer, &members(&[member(1, "a:908"), member(1, "b:908")])), "node 1 twice"),
            (at(http, peer, &members(&[member(1, "a:908"), member(2, "a:908")])), "two nodes at `a:9082`"),
            // The same file was copied to all hosts.
            (
                at(
                    http,
                    "listen = \"10.0.0.2:9082\"",
                    &members(&[member(1, "10.0.0.1:908"), member(2, "10.0.0.2:908")]),
                ),
                "each host needs a `node_id` of its own",
            ),
            (
                at(http, peer, "\n[join]\naddresses = [\"[::]:9081\"]").replace("node_id = 1", ""),
                "`join.addresses`",
            ),
        ] {
            let error = format!("{:#}", parse(&text).unwrap_err());
            assert!(error.contains(named), "{error} does not say {named}");
        }
    }

    #[test]
    fn paths_are_relative_to_the_folder_of_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.toml");
        let text = GOOD.replace("/tmp/x\"", "data\"").replace("/tmp/x.secret", "../peer.secret");
        let members = "members = [{ id = 1, http = \"127.0.0.1:8081\", peer = \"127.0.0.1:9081\" }]";
        std::fs::write(&file, format!("{text}\n[bootstrap]\nroot_key_file = \"/etc/root.key\"\n{members}"))
            .unwrap();
        let config = Config::load(&file).unwrap();
        assert_eq!(config.data_dir, dir.path().join("data"));
        assert_eq!(config.secrets.key_file, Some(dir.path().join("secrets.key")));
        assert_eq!(config.peer.secret_file.unwrap(), dir.path().join("../peer.secret"));
        assert_eq!(config.bootstrap.unwrap().root_key_file, Path::new("/etc/root.key"));
    }
}
