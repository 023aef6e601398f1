//! Decides which service is the app, and what becomes of the others.

use std::collections::BTreeSet;

use super::service::{COMPLETED, Role, Service};
use crate::compose::Model;
use crate::detect::tree::matches;
use crate::detect::usage::{entries, items};

/// Images and services that are published for a developer's clients, and never for visitors.
const STORES: &str = r"(^|/)(db|database|cache|postgres(ql)?|postgis|pgvector|pgbouncer|timescaledb|mysql(-server)?|mariadb|mongo(db)?|mssql/server|redis(-stack(-server)?)?|valkey|memcached|rabbitmq|nats|(cp-)?(kafka|zookeeper)|elasticsearch|opensearch|clickhouse-server)(:|@|$)";
/// Web servers that are the app only if nothing else is.
const TOOLS: &str = r"(^|/)(adminer|pgadmin4?|phpmyadmin|mongo-express|redis-commander|mailhog|mailpit|maildev|minio|flower)(:|@|$)";
const PROXIES: &str = r"(^|/)(nginx(-unprivileged)?|caddy|haproxy|traefik)(:|@|$)";
/// What a proxy does that a node would not do in its place: guard paths, or speak another protocol than HTTP.
const PROXY_RULES: &str = r"\b(deny|auth_basic|auth_request|basic_?auth|forward_auth|internal;|return 40\d|respond |fastcgi|php_fastcgi|uwsgi_pass)";
pub(super) const USUAL_NAMES: &str = "^(web|app|server|frontend|client|ui|www)$";

/// The active services, each with its role.
pub(super) struct Stack<'d> {
    pub(super) services: Vec<Service<'d>>,
    /// An index of `services`.
    web: usize,
}

impl<'d> Stack<'d> {
    /// `None` if no service can be the app.
    pub(super) fn new(model: &'d Model) -> Option<Self> {
        let active = entries(&model.document["services"]).filter(|(name, _)| !model.inactive.contains(*name));
        let services = active.map(|(name, keys)| Service::new(name, keys, &model.document)).collect();
        let mut stack = Stack { services, web: 0 };
        let all = 0..stack.services.len();
        for at in all.clone() {
            stack.services[at].role =
                stack.obstacle(&stack.services[at]).map_or(Role::Accessory, Role::Skipped);
        }
        let candidates = all.clone().rev().filter(|at| stack.may_be_web(&stack.services[*at]));
        stack.web = candidates.max_by_key(|at| stack.rank(&stack.services[*at]))?;
        for at in all {
            stack.services[at].role = stack.role_of(&stack.services[at]);
        }
        Some(stack)
    }

    pub(super) fn web(&self) -> &Service<'d> {
        &self.services[self.web]
    }

    pub(super) fn with_role(&self, role: Role) -> Vec<&Service<'d>> {
        self.services.iter().filter(|service| service.role == role).collect()
    }

    /// The host names of a service.
    pub(super) fn names(&self, service: &Service<'_>) -> Vec<String> {
        let keys = service.keys;
        let aliases = entries(&keys["networks"]).flat_map(|(_, network)| items(&network["aliases"]));
        let own = [&keys["container_name"], &keys["hostname"]].into_iter().chain(aliases);
        let links = self.services.iter().flat_map(|other| items(&other.keys["links"]));
        let linked = links.filter_map(|link| link.as_str()?.strip_prefix(service.name)?.strip_prefix(':'));
        let mut names = BTreeSet::from([service.name.to_owned()]);
        names.extend(own.filter_map(|name| name.as_str()).map(str::to_owned));
        names.extend(linked.map(str::to_owned));
        names.remove("");
        names.into_iter().collect()
    }

    /// The port at which other services expect it.
    pub(super) fn expected_port(&self, service: &Service<'_>) -> Option<u16> {
        let names = self.names(service);
        let mut others = self.others(service);
        others.sort_by_key(|other| other.role != Role::Web);
        others.iter().find_map(|other| other.port_for(&names))
    }

    fn others(&self, service: &Service<'_>) -> Vec<&Service<'d>> {
        self.services.iter().filter(|other| other.name != service.name).collect()
    }

    fn needs(&self, service: &Service<'_>, other: &Service<'_>) -> bool {
        service.depends_on(other) || service.mentions(&self.names(other))
    }

    fn obstacle(&self, service: &Service<'_>) -> Option<&'static str> {
        if !service.is_built() && service.image().is_empty() {
            Some("it has neither `image` nor `build`")
        } else if service.is_built() && !service.context().is_dir() {
            Some("the context of its build is no directory on this machine")
        } else if self.upstream(service).is_some() {
            Some("the nodes pass requests to the app themselves, without its rules and static files")
        } else if matches(PROXIES, service.image())
            && service.binds().iter().any(|(source, _)| source.ends_with(".sock"))
        {
            Some("it needs the Docker socket, and the nodes pass requests to the app themselves")
        } else {
            None
        }
    }

    /// The only service behind a reverse proxy that does nothing which the app depends on.
    fn upstream(&self, proxy: &Service<'_>) -> Option<&Service<'d>> {
        let has_site = proxy.binds().iter().any(|(_, target)| matches("^/(usr/share|srv|var/www)", target));
        if !is_proxy(proxy) || has_site || proxy.mounted.is_empty() || matches(PROXY_RULES, &proxy.mounted) {
            return None;
        }
        let mut behind = self.others(proxy);
        behind.retain(|other| proxy.mentions(&self.names(other)));
        if behind.len() == 1 { behind.pop() } else { None }
    }

    fn is_one_off(&self, service: &Service<'_>) -> bool {
        self.services.iter().any(|other| other.awaits(service, COMPLETED))
            || service.name.contains("migrat") && service.ports().is_empty()
    }

    fn may_be_web(&self, service: &Service<'_>) -> bool {
        service.role == Role::Accessory && !is_store(service) && !self.is_one_off(service)
    }

    /// The most telling sign is first.
    fn rank(&self, service: &Service<'_>) -> [bool; 8] {
        let others = self.others(service);
        let is_proxied =
            others.iter().filter_map(|other| self.upstream(other)).any(|it| it.name == service.name);
        let is_published = service.is_published() || is_proxied;
        [
            !is_tool(service),
            is_published,
            is_proxied || is_proxy(service),
            service.is_built(),
            !others.iter().any(|other| other.is_published() && !is_tool(other) && self.needs(other, service)),
            matches(USUAL_NAMES, service.name),
            !service.ports().is_empty() || service.checked_page().is_some(),
            service.line().is_empty(),
        ]
    }

    fn role_of(&self, service: &Service<'_>) -> Role {
        let web = self.web();
        let has_code_of_app = service.has_image_of(web) && !service.line().is_empty();
        let listens = !service.ports().is_empty() || self.expected_port(service).is_some();
        let others = self.others(service);
        let is_needed = others.iter().any(|other| self.needs(other, service));
        let is_client = service.has_image_of(web) || others.iter().any(|other| service.depends_on(other));
        match service.role {
            Role::Skipped(_) => service.role,
            _ if service.name == web.name => Role::Web,
            _ if self.is_one_off(service) && has_code_of_app => Role::Release,
            _ if self.is_one_off(service) => {
                Role::Skipped("only a command in the app's image can run once, as `release`")
            }
            _ if !listens && matches(r"\A(/bin/)?(true|echo .*)\z", &service.line().join(" ")) => {
                Role::Skipped("it only holds volumes")
            }
            _ if has_code_of_app && !listens => Role::Worker,
            _ if service.binds().iter().any(|(source, _)| source.ends_with("docker.sock")) => {
                Role::Skipped("it needs the Docker socket")
            }
            _ if is_tool(service) && is_client && !is_needed => {
                Role::Skipped("it is a tool for developers, and only the app is exposed")
            }
            _ if is_client && !listens && !is_needed && !is_store(service) => Role::Skipped(
                "it has no port, and a worker needs a command in the app's image; deploy it as a function of its own",
            ),
            _ => Role::Accessory,
        }
    }
}

pub(super) fn is_store(service: &Service<'_>) -> bool {
    matches(STORES, if service.is_built() { service.name } else { service.image() })
}

fn is_proxy(service: &Service<'_>) -> bool {
    !service.is_built() && matches(PROXIES, service.image())
}

fn is_tool(service: &Service<'_>) -> bool {
    // With a colon, a word of the command is the address of another service.
    let is_started = service.line().iter().any(|word| !word.contains(':') && matches(TOOLS, word));
    is_started || matches(TOOLS, service.image()) || matches(TOOLS, service.name)
}
