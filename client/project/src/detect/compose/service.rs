//! What one service of a Compose file declares.

use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::detect::tree::{self, capture, matches};
use crate::detect::usage::{entries, items};

/// The condition with which services wait for a one-off command.
pub(super) const COMPLETED: &str = "service_completed_successfully";
/// The base image of a Dockerfile's stage, and its name.
const STAGE: &str = r"(?i)\A\s*FROM\s+(?:--\S+\s+)*(\S+)(?:\s+AS\s+(\S+))?\s*\z";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Web,
    Worker,
    Release,
    Accessory,
    /// With the reason.
    Skipped(&'static str),
}

pub(super) struct Service<'d> {
    pub(super) name: &'d str,
    pub(super) keys: &'d Value,
    /// Its own, or that of the service which builds its `image`.
    pub(super) build: &'d Value,
    pub(super) role: Role,
    /// The text of the configuration files that it mounts.
    pub(super) mounted: String,
}

/// One stage of a Dockerfile.
struct Stage<'t> {
    /// Empty if it has none.
    name: &'t str,
    entrypoint: Option<Vec<String>>,
}

impl<'d> Service<'d> {
    pub(super) fn new(name: &'d str, keys: &'d Value, document: &'d Value) -> Self {
        let is_builder = |other: &&Value| {
            other["build"].is_object() && keys["image"].is_string() && other["image"] == keys["image"]
        };
        let builder = entries(&document["services"]).map(|(_, other)| other).find(is_builder);
        let build =
            if keys["build"].is_object() { &keys["build"] } else { &builder.unwrap_or(keys)["build"] };
        let mut service = Service { name, keys, build, role: Role::Accessory, mounted: String::new() };
        for (source, _) in service.binds() {
            let inside = std::fs::read_dir(source).into_iter().flatten().flatten().map(|entry| entry.path());
            let is_configuration =
                |path: &PathBuf| matches(r"(\.(conf|cfg|template)|Caddyfile)$", &path.to_string_lossy());
            let files = inside.chain([PathBuf::from(source)]).filter(is_configuration);
            service.mounted.extend(files.map(|path| tree::read(&path)));
        }
        service
    }

    /// Its name as a key of `workers` or `accessories`.
    pub(super) fn key(&self) -> String {
        self.name.replace(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_', "-")
    }

    pub(super) fn image(&self) -> &'d str {
        self.keys["image"].as_str().unwrap_or_default()
    }

    pub(super) fn is_built(&self) -> bool {
        self.build.is_object()
    }

    pub(super) fn context(&self) -> &'d Path {
        Path::new(self.build["context"].as_str().unwrap_or_default())
    }

    pub(super) fn dockerfile(&self) -> PathBuf {
        self.context().join(self.build["dockerfile"].as_str().unwrap_or("Dockerfile"))
    }

    /// Empty unless the service is built.
    pub(super) fn dockerfile_text(&self) -> String {
        if !self.is_built() {
            return String::new();
        }
        self.build["dockerfile_inline"].as_str().map_or_else(|| tree::read(&self.dockerfile()), str::to_owned)
    }

    pub(super) fn has_image_of(&self, other: &Service<'_>) -> bool {
        if !self.is_built() || !other.is_built() {
            return self.is_built() == other.is_built() && self.image() == other.image();
        }
        self.dockerfile() == other.dockerfile()
            && ["context", "target", "args", "dockerfile_inline"]
                .iter()
                .all(|key| self.build[key] == other.build[key])
    }

    /// `command` or `entrypoint`, if it is set.
    pub(super) fn words(&self, key: &str) -> Option<Vec<String>> {
        Some(self.keys[key].as_array()?.iter().filter_map(Value::as_str).map(str::to_owned).collect())
    }

    /// The entrypoint that its Dockerfile names as a list.
    pub(super) fn built_entrypoint(&self) -> Vec<String> {
        let target = self.build["target"].as_str().filter(|target| !target.is_empty());
        let words = stage_entrypoint(&self.dockerfile_text(), target).unwrap_or_default();
        // `[""]` resets the entrypoint of a base image.
        if words == [""] { Vec::new() } else { words }
    }

    /// `entrypoint` and `command` together.
    pub(super) fn line(&self) -> Vec<String> {
        ["entrypoint", "command"].iter().filter_map(|key| self.words(key)).flatten().collect()
    }

    pub(super) fn variables(&self) -> Vec<(&'d str, &'d str)> {
        let all = entries(&self.keys["environment"]);
        all.filter_map(|(name, value)| Some((name.as_str(), value.as_str()?))).collect()
    }

    pub(super) fn variable(&self, name: &str) -> Option<&'d str> {
        self.keys["environment"][name].as_str()
    }

    /// The source and the target of each bind mount.
    pub(super) fn binds(&self) -> Vec<(&'d str, &'d str)> {
        let binds = items(&self.keys["volumes"]).filter(|mount| mount["type"] == "bind");
        binds.filter_map(|mount| Some((mount["source"].as_str()?, mount["target"].as_str()?))).collect()
    }

    /// Each TCP port of `ports` and `expose`, with its entry.
    pub(super) fn ports(&self) -> Vec<(u16, &'d Value)> {
        let published = items(&self.keys["ports"]).filter(|entry| entry["protocol"] != "udp");
        let published =
            published.filter_map(|entry| Some((u16::try_from(entry["target"].as_u64()?).ok()?, entry)));
        let exposed = items(&self.keys["expose"])
            .filter_map(|entry| Some((entry.as_str()?.trim_end_matches("/tcp").parse::<u16>().ok()?, entry)));
        published.chain(exposed).collect()
    }

    /// The port in a label for a proxy such as Traefik.
    pub(super) fn routed_port(&self) -> Option<u16> {
        let mut labels = entries(&self.keys["labels"]);
        labels.find(|(name, _)| name.ends_with(".loadbalancer.server.port"))?.1.as_str()?.parse().ok()
    }

    /// Whether clients outside of the project reach it.
    pub(super) fn is_published(&self) -> bool {
        items(&self.keys["ports"]).next().is_some()
            || entries(&self.keys["labels"]).any(|(name, _)| name.starts_with("traefik.http.routers."))
    }

    /// The port and the path of a health check that requests a page.
    pub(super) fn checked_page(&self) -> Option<(u16, String)> {
        const LOCAL: &str = r#"(?:http://|\s)(?:localhost|127\.0\.0\.1|0\.0\.0\.0)(?::(\d+))?(/[\w/.~?=%-]*)?(?:[\s"'`);]|$)"#;
        let check = &self.keys["healthcheck"];
        let line = items(&check["test"]).filter_map(Value::as_str).collect::<Vec<_>>().join(" ");
        if check["disable"] == true || !matches(r"http://|\b(curl|wget)\b", &line) {
            return None;
        }
        let url = tree::regex(LOCAL).captures(&line)?;
        let port = url.get(1).map_or("80", |port| port.as_str()).parse().ok()?;
        Some((port, url.get(2).map_or("/", |path| path.as_str()).to_owned()))
    }

    pub(super) fn depends_on(&self, other: &Service<'_>) -> bool {
        self.keys["depends_on"].get(other.name).is_some()
    }

    pub(super) fn awaits(&self, other: &Service<'_>, condition: &str) -> bool {
        self.keys["depends_on"][other.name]["condition"] == condition
    }

    /// Whether its settings have one of these host names.
    pub(super) fn mentions(&self, hosts: &[String]) -> bool {
        let pattern = format!(r"(^|[@/=,\s])({})(:|/|;|$)", alternatives(hosts));
        matches(&pattern, &self.settings())
    }

    /// The port at which its settings expect one of these hosts.
    pub(super) fn port_for(&self, hosts: &[String]) -> Option<u16> {
        let names = alternatives(hosts);
        let settings = self.settings();
        let in_address = capture(&format!(r"(?:^|[@/=,\s])(?:{names})[:,](\d+)(?:[/?,;\s]|$)"), &settings);
        let in_variable = self.variables().into_iter().find_map(|(name, value)| {
            let prefix = capture("(.*)HOST(?:NAME)?$", name)?;
            if hosts.iter().any(|host| host == value) {
                self.variable(&format!("{prefix}PORT"))
            } else {
                None
            }
        });
        // Brokers expose several ports, and clients leave this one out.
        let of_scheme = matches(&format!(r"amqp://(\S*@)?({names})(/|$)"), &settings).then_some("5672");
        in_address.or(in_variable).or(of_scheme)?.parse().ok()
    }

    fn settings(&self) -> String {
        let mut lines = self.line();
        lines.extend(self.variables().into_iter().map(|(_, value)| value.to_owned()));
        lines.join("\n") + "\n" + &self.mounted
    }
}

/// The entrypoint of the stage `target`, or of the last one. A stage inherits that of its base.
fn stage_entrypoint(dockerfile: &str, target: Option<&str>) -> Option<Vec<String>> {
    let without_comments = tree::regex(r"^[ \t]*#.*\n").replace_all(dockerfile, "");
    let text = tree::regex(r"\\[ \t\r]*\n").replace_all(&without_comments, "");
    let from = tree::regex(STAGE);
    let instruction = tree::regex(r"(?i)\A\s*ENTRYPOINT\s+(.*)");
    let mut stages: Vec<Stage<'_>> = Vec::new();
    for line in text.lines() {
        if let Some(found) = from.captures(line) {
            let base = &found[1];
            let earlier = stages.iter().find(|stage| stage.name.eq_ignore_ascii_case(base));
            let entrypoint = earlier.and_then(|stage| stage.entrypoint.clone());
            stages.push(Stage { name: found.get(2).map_or("", |name| name.as_str()), entrypoint });
        } else if let Some(found) = instruction.captures(line) {
            stages.last_mut()?.entrypoint = serde_json::from_str(&found[1]).ok();
        }
    }
    let is_target = |stage: &Stage<'_>| target.is_none_or(|name| stage.name.eq_ignore_ascii_case(name));
    stages.into_iter().rfind(is_target)?.entrypoint
}

fn alternatives(hosts: &[String]) -> String {
    hosts.iter().map(|host| regex_lite::escape(host)).collect::<Vec<_>>().join("|")
}
