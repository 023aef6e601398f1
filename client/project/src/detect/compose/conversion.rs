//! Turns services into the keys of a function file. `variables`, `images`, `mounts` and `sharing` add their parts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use muster_core::functions::{FORWARDER, TCP_CONCURRENCY};
use serde_json::{Value, json};

use super::passwords::Passwords;
use super::publishing::{Project, USUAL_NAMES, is_routed, published, told_port};
use super::service::{Service, scalar};
use super::{Composed, deployed, listed, refusals};
use crate::compose::Model;
use crate::detect::tree::{matches, regex};
use crate::detect::usage::items;

/// What is reserved for a service that states no size.
const MEMORY_MB: u32 = 512;
/// Compose limits no request. This one only ends what hangs.
const TIMEOUT_MS: u32 = 600_000;
/// For this long, a failing health check does not end a start that has no limit of its own.
const CHECKS_FAIL_FOR_MS: u64 = 240_000;
const STARTUP_MAX_MS: u64 = 3_600_000;
/// The programs with which the image of a store runs its server, and not a client.
const SERVERS: &str =
    r"\A(-|(\S*/)?(postgres|mysqld|mariadbd|mongod|(redis|valkey|keydb|rabbitmq)-server|memcached)\z)";

pub(super) struct Converter<'a, 'd> {
    pub(super) dir: &'a Path,
    /// The app's name.
    pub(super) name: &'a str,
    pub(super) document: &'d Value,
    pub(super) project: &'a Project<'d>,
    /// The settings of each service, by its name.
    pub(super) parts: BTreeMap<&'d str, Value>,
    /// Why these settings would not do what the Compose file says.
    refusals: Vec<String>,
    pub(super) out: Composed,
}

pub(super) fn convert<'d>(
    dir: &Path,
    name: &str,
    model: &'d Model,
    project: &Project<'d>,
) -> Result<(Value, Composed), String> {
    let mut converter = Converter::new(dir, name, model, project);
    let mut forwarders = Vec::new();
    for service in &project.services {
        for why in refusals::of_service(project, service, &model.document) {
            converter.refuse(service, &why);
        }
        let mut part = json!({"stack": {}});
        converter.values(service, &mut part);
        converter.image(service, &mut part);
        converter.limits(service, &mut part);
        forwarders.extend(converter.ports(service, &mut part));
        converter.relations(service, &mut part);
        converter.parts.insert(service.name, part);
    }
    project.services.iter().for_each(|service| converter.order(service));
    converter.mount_all();
    converter.report(model);
    let Converter { mut parts, refusals, out, .. } = converter;
    if !refusals.is_empty() {
        return Err(format!("nothing was changed, because\n  - {}", refusals.join("\n  - ")));
    }
    let mut app = parts.remove(project.app().name).expect("each service has its settings");
    app["name"] = name.into();
    app["annotations"] = deployed::annotations(model);
    let accessories = project.services.iter().filter_map(|it| Some((it.key(), parts.remove(it.name)?)));
    for (key, part) in accessories.chain(forwarders) {
        if !std::mem::replace(&mut app["accessories"][&key], part).is_null() {
            return Err(format!("two services or ports would be the function `{name}-{key}`: rename one"));
        }
    }
    Ok((app, out))
}

/// Only the secrets.
pub(super) fn secrets<'d>(dir: &Path, name: &str, model: &'d Model, project: &Project<'d>) -> Composed {
    let mut converter = Converter::new(dir, name, model, project);
    project.services.iter().for_each(|service| converter.values(service, &mut json!({})));
    converter.out
}

impl<'a, 'd> Converter<'a, 'd> {
    fn new(dir: &'a Path, name: &'a str, model: &'d Model, project: &'a Project<'d>) -> Self {
        let out = Composed {
            app: project.app().name.to_owned(),
            unset: model
                .trace
                .is_set
                .iter()
                .filter(|(_, is_set)| !**is_set)
                .map(|(name, _)| name.clone())
                .collect(),
            passwords: Passwords::new(project, &model.trace),
            ..Composed::default()
        };
        Converter {
            dir,
            name,
            document: &model.document,
            project,
            parts: BTreeMap::new(),
            refusals: Vec::new(),
            out,
        }
    }

    pub(super) fn note(&mut self, service: &Service<'_>, text: &str) {
        self.out.notes.push(format!("service `{}` {text}", service.name));
    }

    pub(super) fn refuse(&mut self, service: &Service<'_>, why: &str) {
        self.refusals.push(format!("service `{}` {why}", service.name));
    }

    pub(super) fn function_of(&self, service: &Service<'_>) -> String {
        if self.project.is_app(service) {
            self.name.to_owned()
        } else {
            format!("{}-{}", self.name, service.key())
        }
    }

    pub(super) fn part(&mut self, service: &Service<'_>) -> &mut Value {
        self.parts.get_mut(service.name).expect("each service has its settings")
    }

    fn limits(&mut self, service: &Service<'d>, part: &mut Value) {
        let keys = service.keys;
        let resources = &keys["deploy"]["resources"];
        let size = |given: [&Value; 2]| given.into_iter().find_map(|size| mebibytes(&scalar(size)));
        let limit_mb = size([&resources["limits"]["memory"], &keys["mem_limit"]]);
        let reserved_mb = size([&resources["reservations"]["memory"], &keys["mem_reservation"]]);
        part["memory_mb"] = limit_mb.or(reserved_mb).unwrap_or(MEMORY_MB).into();
        part["container"]["memory_grows"] = limit_mb.is_none().into();
        if let Some((limit_mb, shared_mb)) = limit_mb.zip(mebibytes(&scalar(&keys["shm_size"])))
            && limit_mb / 2 < shared_mb
        {
            self.note(
                service,
                &format!("gets only {} MiB in /dev/shm, which is half of its memory", limit_mb / 2),
            );
        }
        let millis =
            |cores: &Value| format!("{:.0}", scalar(cores).parse::<f64>().ok()? * 1000.0).parse::<u32>().ok();
        if let Some(millis @ 1..) = millis(&resources["limits"]["cpus"]).or(millis(&keys["cpus"])) {
            part["cpu_millis"] = millis.into();
        }
        if let Some(grace_ms) = duration_ms(&keys["stop_grace_period"]) {
            part["stop_grace_ms"] = grace_ms.into();
        }
        let check = &keys["healthcheck"];
        let retries = scalar(&check["retries"]).parse::<u64>().unwrap_or(3);
        let checked_ms = duration_ms(&check["interval"]).unwrap_or(0).saturating_mul(retries);
        if duration_ms(&check["start_period"]).unwrap_or(0).saturating_add(checked_ms) > CHECKS_FAIL_FOR_MS {
            part["startup_timeout_ms"] = STARTUP_MAX_MS.into();
        }
    }

    /// Sets how a service is reached and when it runs. Returns the accessories that give its further ports a host name.
    fn ports(&mut self, service: &Service<'d>, part: &mut Value) -> Vec<(String, Value)> {
        let is_app = self.project.is_app(service);
        let runs_once = self.project.runs_once(service) && !is_app;
        let (pages, others): (Vec<_>, Vec<_>) =
            published(service).into_iter().partition(|it| it.is_http && !runs_once);
        let publish = |is_local: bool| if is_local { "private" } else { "as_app" };
        let is_http =
            !pages.is_empty() || is_routed(service) && !runs_once || is_app && may_have_pages(service);
        let port = match pages.first() {
            Some(first) => Some(first.port),
            None if is_http => service.exposed_port().or(told_port(service)),
            None if runs_once => Some(0),
            None => self.awaited_port(service, others.first().map(|it| it.port)),
        };
        if let Some(port) = port {
            part["port"] = port.into();
        }
        let count = service.replicas();
        let may_stop = is_http && !service.always_runs();
        part["scaling"] = json!({"min": if may_stop { 0 } else { count }, "max": count});
        if is_app {
            part["protocol"] = if is_http { "http" } else { "tcp" }.into();
            part["concurrency"] = TCP_CONCURRENCY.into();
            part["timeout_ms"] = TIMEOUT_MS.into();
            part["compress"] = is_http.into();
        } else if is_http {
            part["publish"] = publish(pages.first().is_some_and(|it| it.is_local)).into();
        } else if runs_once {
            part["stack"]["restart"] = "no".into();
            part["disposable_files"] = true.into();
        } else if port == Some(0) && !service.always_runs() {
            part["stack"]["restart"] = "on_failure".into();
        }

        let key =
            if is_app { "scaling".to_owned() } else { format!("accessories.{}.scaling", service.key()) };
        if may_stop {
            self.note(
                service,
                "stops after five minutes without requests; `restart: always` keeps it running",
            );
        } else if is_http {
            self.note(
                service,
                &format!("always runs; `{key}.sleep_after_ms` in function.toml would let it sleep"),
            );
        }
        let function = self.function_of(service);
        for other in if runs_once { &[][..] } else { &others } {
            let how = if Some(other.port) == port {
                format!("reach it with `muster tunnel {function} {}`", other.port)
            } else {
                "only the other services reach it".to_owned()
            };
            self.note(service, &format!("stays private at its port {}: {how}", other.port));
        }
        let forwarder = |port: u16, is_local: bool| {
            let settings = json!({
                "command": [FORWARDER, format!("{}:{port}", service.name.to_lowercase())],
                "port": 8080,
                "memory_mb": 32,
                "publish": publish(is_local),
                "scaling": {"min": 0},
                "stack": {},
            });
            (format!("{}-{port}", service.key()), settings)
        };
        pages.iter().skip(1).map(|it| forwarder(it.port, it.is_local)).collect()
    }

    /// The port at which a private service must listen to be ready, so that a database is not taken for ready while it loads a dump.
    /// 0 if there is none, and `None` if its image names it.
    fn awaited_port(&self, service: &Service<'_>, published: Option<u16>) -> Option<u16> {
        let declared = published.or(service.exposed_port());
        if service.is_store() {
            let command = service.words("command").unwrap_or_default();
            let is_server = service.words("entrypoint").is_none()
                && command.first().is_none_or(|it| matches(SERVERS, it));
            let is_certain = is_server && !service.is_based_on("pgbouncer");
            return if is_certain { told_port(service).or(declared) } else { Some(published.unwrap_or(0)) };
        }
        // A worker often has the keys of its web service.
        let is_copied = |other: &Service<'_>| other.has_image_of(service) && other.exposed_port() == declared;
        let has_volume = items(&service.keys["volumes"]).any(|mount| mount["type"] == "volume");
        let is_awaited = published.is_some() || has_volume && !self.project.others(service).any(is_copied);
        Some(if is_awaited { declared.unwrap_or(0) } else { 0 })
    }

    fn relations(&self, service: &Service<'d>, part: &mut Value) {
        let project = self.project;
        let mut names = project.names(service);
        if project.is_app(service) {
            part["stack"]["aliases"] = json!(names);
        } else {
            names.remove(&service.key().to_lowercase());
            part["aliases"] = json!(names);
        }
        let own = service.networks();
        let apart = project.others(service).filter(|other| other.networks().is_disjoint(&own));
        part["stack"]["apart_from"] = apart.map(|other| project.key_of(other)).collect();
        if own.iter().all(|network| scalar(&self.document["networks"][network]["internal"]) == "true") {
            part["egress"] = json!([]);
        }
        // Some servers name their files after their host.
        let host_name = service.keys["hostname"].as_str().unwrap_or(service.name);
        if service.replicas() == 1 && matches(r"\A[a-zA-Z]([\w.-]{0,61}[a-zA-Z\d])?\z", host_name) {
            part["container"]["host_name"] = host_name.into();
        }
    }

    /// To have started means to be ready, so that no service fails while its database loads. But a health check may need the service
    /// that waits, so then that waits only for what the other one waits for.
    fn order(&mut self, service: &Service<'d>) {
        let project = self.project;
        let mut after = BTreeSet::new();
        let mut seen = BTreeSet::new();
        let mut next = vec![service];
        while let Some(waiting) = next.pop() {
            for other in project.others(waiting) {
                let Some(condition) = waiting.condition_for(other) else { continue };
                if condition != "service_started" || other.health_command().is_none() || other.is_store() {
                    after.insert(project.key_of(other));
                } else if seen.insert(other.name) {
                    next.push(other);
                }
            }
        }
        self.part(service)["stack"]["after"] = json!(after);
    }

    fn report(&mut self, model: &Model) {
        let project = self.project;
        for router in &project.routers {
            match refusals::of_labels(project, router) {
                Some(why) => self.refuse(router, &why),
                None => self
                    .note(router, "does not run, because the nodes pass requests to the services themselves"),
            }
        }
        let idle = project.services.iter().map(|service| (service.name, refusals::without_effect(service)));
        let idle: Vec<_> = idle
            .filter(|(_, keys)| !keys.is_empty())
            .map(|(name, keys)| format!("{name} ({})", keys.join(", ")))
            .collect();
        if !idle.is_empty() {
            self.out.notes.push(format!("not used from {}: {}", model.files.join(" with "), idle.join(", ")));
        }
        if !model.trace.unset.is_empty() {
            let unset = listed(&model.trace.unset);
            self.out
                .notes
                .push(format!("these variables are not set, so they are empty, as in Compose: {unset}"));
        }
    }
}

/// For the app, if it publishes no HTTP port: a proxy outside of the project may have reached it.
fn may_have_pages(service: &Service<'_>) -> bool {
    let may_expose = !service.is_built() || matches(r"(?i)^\s*EXPOSE\s", &service.dockerfile_text());
    let has_port = service.exposed_port().or(told_port(service)).is_some();
    !service.is_store()
        && published(service).is_empty()
        && (has_port || matches(USUAL_NAMES, service.name) || service.line().is_empty() && may_expose)
}

fn duration_ms(value: &Value) -> Option<u64> {
    muster_quantity::duration::parse_ms(value.as_str()?).ok()
}

/// Compose's units are powers of 1024, however they are written.
fn mebibytes(size: &str) -> Option<u32> {
    let size = size.to_lowercase();
    let (_, [number, unit]) = regex(r"\A([\d.]+) ?([kmg]?)i?b?\z").captures(&size)?.extract();
    let power = ["", "k", "m", "g"].into_iter().zip(-2..).find(|(name, _)| *name == unit)?.1;
    let rounded = (number.parse::<f64>().ok()? * 1024_f64.powi(power)).ceil();
    rounded.to_string().parse::<u32>().ok().filter(|memory_mb| *memory_mb > 0)
}
