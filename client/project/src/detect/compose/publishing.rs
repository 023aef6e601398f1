//! Decides which ports get a host name, and which service has the name of the project.

use std::collections::BTreeSet;

use muster_core::functions::THE_APP;

use super::service::Service;
use crate::compose::Model;
use crate::detect::tree::{self, capture, matches};
use crate::detect::usage::{entries, items};

/// Ports of other protocols than plain HTTP: of TLS, mail, shells, databases, brokers and debuggers.
const NOT_HTTP: [u16; 38] = [
    21, 22, 25, 53, 110, 143, 222, 389, 443, 465, 587, 636, 993, 995, 1025, 1433, 1521, 1883, 2022, 2181,
    2222, 2345, 2525, 3306, 4222, 5005, 5432, 5671, 5672, 6379, 6432, 8443, 8883, 9092, 9229, 9443, 11211,
    27017,
];
/// Of several ports of a service, these most likely have its pages.
const USUAL_PORTS: [u16; 5] = [80, 3000, 5000, 8000, 8080];
/// They have the project's name only if nothing else can.
const TOOLS: &str = r"(^|/)(adminer|pgadmin4?|phpmyadmin|mongo-express|redis-commander|mailhog|mailpit|maildev|minio|flower)(:|@|$)";
const PROXIES: &str = r"(^|/)(nginx(-unprivileged)?|caddy|haproxy|traefik)(:|@|$)";
pub(super) const USUAL_NAMES: &str = "^(web|app|server|frontend|client|ui|www)$";

/// The services that run.
pub(super) struct Project<'d> {
    pub(super) services: Vec<Service<'d>>,
    /// Proxies whose work the nodes do.
    pub(super) routers: Vec<Service<'d>>,
    /// An index of `services`.
    app: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Published {
    pub(super) port: u16,
    pub(super) is_http: bool,
    /// Whether the file publishes it only on the loopback.
    pub(super) is_local: bool,
}

impl<'d> Project<'d> {
    /// `app`: the service that is to have the project's name.
    pub(super) fn new(model: &'d Model, app: Option<&str>) -> Result<Self, String> {
        let active = entries(&model.document["services"]).filter(|(name, _)| !model.inactive.contains(*name));
        let active = active.map(|(name, keys)| Service::new(name, keys, &model.document));
        let (routers, services) = active.filter(|service| service.replicas() > 0).partition(is_router);
        let mut project = Project { services, routers, app: 0 };
        let mut all = project.services.iter().enumerate().rev();
        let chosen = match app {
            Some(name) => all.find(|(_, service)| service.name == name).ok_or_else(|| {
                format!("no service `{name}` runs, but `compose.app` in function.toml names it: name another one there")
            }),
            None => all.max_by_key(|(_, service)| project.rank(service, &model.project_name())).ok_or_else(|| "no service runs".to_owned()),
        };
        project.app = chosen?.0;
        Ok(project)
    }

    pub(super) fn app(&self) -> &Service<'d> {
        &self.services[self.app]
    }

    pub(super) fn is_app(&self, service: &Service<'_>) -> bool {
        service.name == self.app().name
    }

    /// What stands for it in a `stack`.
    pub(super) fn key_of(&self, service: &Service<'_>) -> String {
        if self.is_app(service) { THE_APP.to_owned() } else { service.key() }
    }

    pub(super) fn others<'a>(&'a self, service: &'a Service<'_>) -> impl Iterator<Item = &'a Service<'d>> {
        self.services.iter().filter(|other| other.name != service.name)
    }

    /// The host names of a service, in lower case. A name that several have is the first one's.
    pub(super) fn names(&self, service: &Service<'_>) -> BTreeSet<String> {
        let mut names = self.declared_names(service);
        for earlier in self.services.iter().take_while(|other| other.name != service.name) {
            names = &names - &self.declared_names(earlier);
        }
        names.retain(|name| self.services.iter().all(|other| !other.name.eq_ignore_ascii_case(name)));
        names.retain(|name| matches(r"\A\w([\w.-]*\w)?\z", name) && name != "localhost");
        names.insert(service.name.to_lowercase());
        names
    }

    /// Whether another service waits for it to complete.
    pub(super) fn runs_once(&self, service: &Service<'_>) -> bool {
        self.services
            .iter()
            .any(|other| other.condition_for(service) == Some("service_completed_successfully"))
    }

    fn declared_names(&self, service: &Service<'_>) -> BTreeSet<String> {
        let keys = service.keys;
        let aliases = entries(&keys["networks"]).flat_map(|(_, network)| items(&network["aliases"]));
        let own = [&keys["container_name"], &keys["hostname"]].into_iter().chain(aliases);
        let links = self.services.iter().flat_map(|other| items(&other.keys["links"]));
        let linked = links.filter_map(|link| link.as_str()?.strip_prefix(service.name)?.strip_prefix(':'));
        own.filter_map(|name| name.as_str()).chain(linked).map(str::to_lowercase).collect()
    }

    /// The most telling sign is first.
    fn rank(&self, service: &Service<'_>, project_name: &str) -> [bool; 10] {
        let is_needed = |other: &Service<'_>| {
            has_pages(other) && !is_tool(other) && other.condition_for(service).is_some()
        };
        [
            !self.runs_once(service),
            !service.is_store(),
            !is_tool(service),
            has_pages(service),
            service.is_based_on(PROXIES),
            service.name == project_name,
            !self.others(service).any(is_needed),
            matches(USUAL_NAMES, service.name),
            service.is_built(),
            service.exposed_port().is_some() || service.line().is_empty(),
        ]
    }
}

/// Its TCP ports that clients outside of the project reach, the most important first.
pub(super) fn published(service: &Service<'_>) -> Vec<Published> {
    let mut routed: Vec<u16> = Vec::new();
    if is_routed(service) {
        let labels =
            service.labels().filter(|(name, _)| matches(r"(?i)\Atraefik\.http\..*\.server\.port\z", name));
        routed.extend(labels.filter_map(|(_, port)| port.parse::<u16>().ok()));
        if routed.is_empty() {
            routed.extend(service.exposed_port());
        }
    }
    let mut all: Vec<_> =
        routed.iter().map(|&port| Published { port, is_http: true, is_local: false }).collect();
    let is_store = service.is_store();
    for entry in items(&service.keys["ports"]).filter(|entry| entry["protocol"] != "udp") {
        let Some(port) = entry["target"].as_u64().and_then(|port| u16::try_from(port).ok()) else { continue };
        let is_local = entry["host_ip"].as_str().is_some_and(|host| matches(r"\A(127\.|::1\z)", host));
        if all.iter().all(|known| known.port != port) {
            all.push(Published {
                port,
                is_http: !is_store && !NOT_HTTP.contains(&port) && !is_fastcgi(service, port),
                is_local,
            });
        }
    }
    let told = told_port(service);
    all.sort_by_key(|it| {
        (!it.is_http, !routed.contains(&it.port), Some(it.port) != told, !USUAL_PORTS.contains(&it.port))
    });
    all
}

/// The port at which a service is told to listen.
pub(super) fn told_port(service: &Service<'_>) -> Option<u16> {
    let line = service.line().join(" ");
    let variables = if service.is_store() { &["PGPORT", "MYSQL_TCP_PORT"][..] } else { &["PORT"] };
    let option = capture(r"(?:--port|\s-p|\A-p|-c port)[= ](\d+)", &line);
    option.or(variables.iter().find_map(|name| service.variable(name)))?.parse().ok()
}

/// Whether labels tell Traefik to pass requests to it.
pub(super) fn is_routed(service: &Service<'_>) -> bool {
    service.keys["labels"]["traefik.enable"] != "false"
        && service.labels().any(|(name, _)| matches(r"(?i)\Atraefik\.http\.routers\.", name))
}

fn is_fastcgi(service: &Service<'_>, port: u16) -> bool {
    port == 9000 && (service.is_based_on("fpm") || matches("fpm", service.name))
}

fn has_pages(service: &Service<'_>) -> bool {
    is_routed(service) || published(service).iter().any(|port| port.is_http)
}

/// A Traefik that takes all of its rules from labels. Those that do more than choose a host are refused.
fn is_router(service: &Service<'_>) -> bool {
    let binds = service.binds();
    let mut settings = service.line().join(" ");
    settings.extend(service.variables().into_iter().map(|(name, _)| name));
    settings.extend(binds.iter().map(|(source, _)| tree::read(source.as_ref())));
    service.is_based_on(r"(^|/)traefik(:|@|$)")
        && !service.is_built()
        && binds.iter().any(|(source, _)| source.ends_with(".sock"))
        && !matches(r"(?i)middlewares|routers|providers[._]file|^\s+file:", &settings)
}

fn is_tool(service: &Service<'_>) -> bool {
    // With a colon, a word of the command is the address of another service.
    let is_started = service.line().iter().any(|word| !word.contains(':') && matches(TOOLS, word));
    is_started || matches(TOOLS, service.image()) || matches(TOOLS, service.name)
}
