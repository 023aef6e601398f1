//! Turns services into the keys of `function.toml`. `variables`, `images` and `mounts` add their parts.

use std::collections::BTreeMap;
use std::path::Path;

use muster_api::{FunctionSpec, VolumeSpec};
use serde_json::Value;
use toml::Value as Toml;

use super::passwords::Passwords;
use super::roles::Stack;
use super::service::{COMPLETED, Role, Service};
use crate::compose::Model;
use crate::detect::shell::quote;
use crate::detect::tree::{capture, matches, regex};
use crate::detect::usage::{Usage, entries, items};

/// The memory of a service without a limit. It is also the default of an accessory.
pub(super) const MEMORY_MB: u32 = 512;

/// The settings of the app or of one accessory.
#[derive(Default)]
pub(super) struct Part {
    /// By their dotted keys.
    pub(super) keys: BTreeMap<String, Toml>,
    pub(super) volumes: Vec<VolumeSpec>,
}

impl Part {
    pub(super) fn set(&mut self, key: &str, value: impl Into<Toml>) {
        self.keys.insert(key.to_owned(), value.into());
    }

    /// Sets an entry whose name is the user's text.
    pub(super) fn set_in(&mut self, table: &str, name: &str, value: &str) {
        let name = if matches(r"\A[\w-]+\z", name) { name.to_owned() } else { Value::from(name).to_string() };
        self.set(&format!("{table}.{name}"), value);
    }
}

/// What a Compose file becomes.
#[derive(Default)]
pub(super) struct Converted {
    pub(super) app: Part,
    pub(super) accessories: BTreeMap<String, Part>,
    /// The value of each secret that the settings name.
    pub(super) secrets: BTreeMap<String, Vec<u8>>,
    /// The text of each file to write, by its path in the project.
    pub(super) files: BTreeMap<String, String>,
    pub(super) notes: Vec<String>,
    /// Why these settings would not do what the Compose file says.
    pub(super) refusals: Vec<String>,
    /// See [`Usage::unused`].
    pub(super) unused: Vec<String>,
    pub(super) passwords: Passwords,
}

pub(super) struct Converter<'a, 'd> {
    pub(super) dir: &'a Path,
    /// The app's name.
    pub(super) name: &'a str,
    pub(super) stack: &'a Stack<'d>,
    pub(super) usage: Usage<'d>,
    pub(super) passwords: Passwords,
    pub(super) out: Converted,
}

/// The volumes of `earlier` stay, with their names.
pub(super) fn convert<'d>(
    dir: &Path,
    name: &str,
    earlier: &FunctionSpec,
    model: &'d Model,
    stack: &Stack<'d>,
) -> Converted {
    let passwords = Passwords::new(stack, &model.trace);
    let usage = Usage::new(&model.document);
    let mut converter = Converter { dir, name, stack, usage, passwords, out: Converted::default() };
    let mut app = converter.server(stack.web(), earlier.volumes.clone());
    for worker in stack.with_role(Role::Worker) {
        converter.worker(worker, &mut app);
    }
    converter.release(&mut app);
    for service in stack.with_role(Role::Accessory) {
        let volumes = earlier.accessories.get(&service.key()).map(|it| it.volumes.clone());
        let accessory = converter.accessory(service, volumes.unwrap_or_default());
        converter.out.accessories.insert(service.key(), accessory);
    }
    stack.services.iter().for_each(|service| converter.relations(service));
    if model.document["name"] == name {
        converter.usage.take(&model.document["name"]);
    }
    // They hold anchors, which are reported where they are used.
    for (_, extension) in entries(&model.document).filter(|(key, _)| key.starts_with("x-")) {
        converter.usage.take(extension);
    }
    Converted { app, unused: converter.usage.unused(), passwords: converter.passwords, ..converter.out }
}

impl<'d> Converter<'_, 'd> {
    pub(super) fn note(&mut self, service: &Service<'_>, text: &str) {
        self.out.notes.push(format!("warning: service `{}` {text}", service.name));
    }

    /// What the app and accessories have in common.
    fn server(&mut self, service: &Service<'d>, volumes: Vec<VolumeSpec>) -> Part {
        let mut part = Part { volumes, ..Part::default() };
        let copies = self.mounts(service, &mut part);
        self.image(service, &copies, &mut part);
        self.variables(service, &mut part);
        self.command(service, &mut part);
        self.port(service, &mut part);
        self.limits(service, "", &mut part);
        let keys = service.keys;
        if let Some(directory) = keys["working_dir"].as_str() {
            self.usage.take(&keys["working_dir"]);
            part.set("container.working_dir", directory);
        }
        for limit in [&keys["cpus"], &keys["deploy"]["resources"]["limits"]["cpus"]] {
            if let Ok(millis @ 1..) =
                format!("{:.0}", scalar(limit).parse().unwrap_or(0.0_f64) * 1000.0).parse::<u32>()
            {
                self.usage.take(limit);
                part.set("cpu_millis", millis);
            }
        }
        // A start takes as long as it makes progress.
        self.usage.take(&keys["healthcheck"]["start_period"]);
        part
    }

    fn accessory(&mut self, service: &Service<'d>, volumes: Vec<VolumeSpec>) -> Part {
        let mut part = self.server(service, volumes);
        let mut aliases: Vec<String> =
            self.stack.names(service).iter().map(|name| name.to_lowercase()).collect();
        aliases.retain(|alias| *alias != service.key().to_lowercase());
        if !aliases.is_empty() {
            part.set("aliases", aliases);
        }
        let keys = service.keys;
        self.usage.take(&keys["container_name"]);
        self.usage.take(&keys["hostname"]);
        entries(&keys["networks"]).for_each(|(_, network)| self.usage.take(&network["aliases"]));
        part
    }

    fn worker(&mut self, service: &Service<'d>, app: &mut Part) {
        let web = self.stack.web();
        // The words of a worker follow the entrypoint of the app.
        let is_program = web.is_built()
            && web.words("entrypoint").is_none()
            && !matches(r"(?i)^\s*ENTRYPOINT\s", &web.dockerfile_text());
        let mut words = self.join_app(service, is_program, app);
        words.extend(if is_program {
            service.line()
        } else {
            service.words("command").unwrap_or_else(|| service.line())
        });
        if is_program || service.keys["entrypoint"] == web.keys["entrypoint"] {
            self.usage.take(&service.keys["entrypoint"]);
        }
        let prefix = format!("workers.{}.", service.key());
        let words = self.without_secrets(service, &words, app).map_or(words, in_shell);
        app.set(&format!("{prefix}command"), words);
        for replicas in [&service.keys["scale"], &service.keys["deploy"]["replicas"]] {
            if let Ok(count) = scalar(replicas).parse::<u32>() {
                self.usage.take(replicas);
                app.set(&format!("{prefix}count"), count);
            }
        }
        self.limits(service, &prefix, app);
    }

    fn release(&mut self, app: &mut Part) {
        let mut pending = self.stack.with_role(Role::Release);
        let mut lines = Vec::new();
        while !pending.is_empty() {
            let is_due = |service: &&Service<'_>| !pending.iter().any(|other| service.depends_on(other));
            let next = pending.iter().position(is_due).unwrap_or_default();
            let service = pending.remove(next);
            let mut words = self.join_app(service, true, app);
            // A release runs without the image's entrypoint, which may be the program.
            if service.words("entrypoint").is_none() {
                if !service.is_built() {
                    self.note(
                        service,
                        "runs as `release`, without its image's ENTRYPOINT: if its command needs that, repeat it in the service's `entrypoint`",
                    );
                }
                words.extend(service.built_entrypoint());
            }
            words.extend(service.line());
            self.usage.take(&service.keys["entrypoint"]);
            let plain = || words.iter().map(|word| quote(word)).collect::<Vec<_>>().join(" ");
            lines.push(self.without_secrets(service, &words, app).unwrap_or_else(plain));
        }
        if !lines.is_empty() {
            app.set("release", lines.join(" && "));
        }
    }

    /// For a service that runs with the app's image and settings. Returns the words that set its own variables, if `is_program`
    /// says that its command may begin with any program.
    fn join_app(&mut self, service: &Service<'d>, is_program: bool, app: &mut Part) -> Vec<String> {
        let web = self.stack.web();
        for key in ["image", "build", "command"] {
            self.usage.take(&service.keys[key]);
        }
        for key in ["working_dir", "user"].into_iter().filter(|key| service.keys[key] == web.keys[key]) {
            self.usage.take(&service.keys[key]);
        }
        self.shared_mounts(service, app);
        self.own_variables(service, is_program, app)
    }

    fn command(&mut self, service: &Service<'d>, part: &mut Part) {
        let mut entrypoint = service.words("entrypoint");
        let mut args = service.words("command");
        let mut line = service.line();
        if line.first().is_some_and(|word| word.starts_with('-')) {
            // Options are for the image's entrypoint, which has this name in the official images.
            line.insert(0, "docker-entrypoint.sh".to_owned());
        }
        if let Some(script) = self.without_secrets(service, &line, part) {
            self.note(
                service,
                "has a secret in its command, so `sh` starts it: check that its image allows this",
            );
            args = None;
            *(if entrypoint.is_some() { &mut entrypoint } else { &mut args }) = Some(in_shell(script));
        }
        if let Some(words) = entrypoint {
            part.set("container.entrypoint", words);
        }
        if let Some(words) = args {
            part.set("container.args", words);
        }
        self.usage.take(&service.keys["entrypoint"]);
        self.usage.take(&service.keys["command"]);
    }

    /// Without a port in the file, the image decides.
    fn port(&mut self, service: &Service<'d>, part: &mut Part) {
        let ports = service.ports();
        let page = service.checked_page();
        let checked = page.as_ref().map(|(port, _)| *port);
        let told = service.variable("PORT").and_then(|port| port.parse::<u16>().ok());
        let expected = self.stack.expected_port(service);
        let declared = || ports.iter().map(|(port, _)| *port);
        let port = if service.role == Role::Web {
            let plain = declared().find(|port| ![22, 443].contains(port));
            let is_declared = |port: &u16| plain.is_none() || declared().any(|other| other == *port);
            [service.routed_port(), told, expected, checked].into_iter().flatten().find(is_declared).or(plain)
        } else {
            let line = service.line().join(" ");
            let option = capture(r"--port[= ](\d+)", &line).and_then(|port| port.parse::<u16>().ok());
            expected.or(told).or(option).or(declared().min()).or(checked)
        };
        let Some(port) = port else { return };
        part.set("port", u32::from(port));
        for (_, entry) in ports.iter().filter(|(other, _)| *other == port) {
            // An accessory is not published.
            if service.role == Role::Web || entry.is_string() {
                self.usage.take(entry);
            }
        }
        if told == Some(port) {
            self.usage.take(&service.keys["environment"]["PORT"]);
        }
        if let Some((_, path)) = page.filter(|(checked, _)| *checked == port) {
            self.usage.take(&service.keys["healthcheck"]["test"]);
            // A first page often redirects, which curl accepts and a readiness probe does not.
            if path != "/" {
                part.set("readiness_path", path);
            }
        }
    }

    /// The limits that workers have too. `prefix` begins their keys.
    fn limits(&mut self, service: &Service<'d>, prefix: &str, part: &mut Part) {
        let keys = service.keys;
        for limit in [&keys["mem_limit"], &keys["deploy"]["resources"]["limits"]["memory"]] {
            if let Some(memory_mb) = mebibytes(&scalar(limit)) {
                self.usage.take(limit);
                part.set(&format!("{prefix}memory_mb"), memory_mb);
            }
        }
        if let Some(grace) = self.duration_ms(&keys["stop_grace_period"]) {
            part.set(&format!("{prefix}stop_grace_ms"), grace);
        }
        if keys["stop_signal"].as_str().is_some_and(|signal| !matches(r"(?i)\A((SIG)?TERM|15)\z", signal)) {
            self.note(
                service,
                "is stopped with SIGTERM or its image's STOPSIGNAL, not its `stop_signal`: make it finish its work on that signal, or a deployment interrupts it",
            );
        }
        let limit = part.keys.get(&format!("{prefix}memory_mb")).or(part.keys.get("memory_mb"));
        self.shared_memory(service, limit.and_then(Toml::as_integer).unwrap_or(i64::from(MEMORY_MB)));
    }

    /// `/dev/shm` has half of an instance's memory. Memory is reserved and billed, so the user decides whether to raise it.
    fn shared_memory(&mut self, service: &Service<'d>, memory_mb: i64) {
        let keys = service.keys;
        let Some(size_mb) = mebibytes(&scalar(&keys["shm_size"])) else { return };
        let needed_mb = i64::from(size_mb) * 2;
        if needed_mb <= memory_mb {
            self.usage.take(&keys["shm_size"]);
        } else {
            self.note(
                service,
                &format!(
                    "gets only {} MiB in /dev/shm, which is half of its memory: its `shm_size` needs `mem_limit: {needed_mb}m`",
                    memory_mb / 2
                ),
            );
        }
    }

    fn duration_ms(&self, value: &'d Value) -> Option<i64> {
        let duration_ms = muster_quantity::duration::parse_ms(value.as_str()?).ok()?;
        self.usage.take(value);
        i64::try_from(duration_ms).ok()
    }

    /// Accessories start first, then `release`, then the app and its workers. Only accessories have host names.
    fn relations(&mut self, service: &Service<'d>) {
        let stack = self.stack;
        if let Role::Skipped(reason) = service.role {
            let mut running = stack.services.iter().filter(|other| !matches!(other.role, Role::Skipped(_)));
            if let Some(other) = running.find(|other| other.awaits(service, COMPLETED)) {
                self.out.refusals.push(format!(
                    "service `{}` waits for `{}` to complete, which cannot run: {reason}\n  \
                     change that, or remove it from `depends_on` and do its work yourself",
                    other.name, service.name
                ));
            }
            return self.note(service, &format!("does not run: {reason}"));
        }
        if service.checked_page().is_none()
            && stack.services.iter().any(|other| other.awaits(service, "service_healthy"))
        {
            self.note(
                service,
                "counts as healthy once it accepts a connection, or a query if it is PostgreSQL or Redis: its health check does not run",
            );
        }
        for other in stack.services.iter().filter(|other| other.name != service.name) {
            let is_earlier = matches!(other.role, Role::Accessory | Role::Release)
                || other.role == Role::Web && service.role == Role::Worker;
            if is_earlier && service.role != Role::Accessory {
                self.usage.take(&service.keys["depends_on"][other.name]);
            }
            if other.role == Role::Accessory {
                let is_link =
                    |link: &&Value| link.as_str().and_then(|link| link.split(':').next()) == Some(other.name);
                items(&service.keys["links"]).filter(is_link).for_each(|link| self.usage.take(link));
            } else if service.port_for(&stack.names(other)).is_some() {
                self.note(
                    service,
                    &format!("connects to `{}`, but only accessories have such a host name", other.name),
                );
            }
        }
    }
}

fn in_shell(line: String) -> Vec<String> {
    vec!["sh".to_owned(), "-c".to_owned(), format!("exec {line}")]
}

/// Interpolation turns numbers into strings.
fn scalar(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Compose's units are powers of 1024, however they are written.
fn mebibytes(size: &str) -> Option<u32> {
    let size = size.to_lowercase();
    let (_, [number, unit]) = regex(r"\A([\d.]+) ?([kmg]?)i?b?\z").captures(&size)?.extract();
    let power = ["", "k", "m", "g"].into_iter().zip(-2..).find(|(name, _)| *name == unit)?.1;
    let rounded = (number.parse::<f64>().ok()? * 1024_f64.powi(power)).ceil();
    rounded.to_string().parse::<u32>().ok().filter(|memory_mb| *memory_mb > 0)
}
