//! What one service of a Compose file declares.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::detect::tree::{self, matches};
use crate::detect::usage::{entries, items};

/// Images and services that are published for a developer's clients, and never for visitors.
const STORES: &str = r"(^|/)(db|database|cache|postgres(ql)?|postgis|pgvector|pgbouncer|timescaledb(-ha)?|mysql(-server)?|mariadb|mongo(db)?|mssql/server|redis(-stack(-server)?)?|valkey|keydb|dragonfly|memcached|rabbitmq|nats|etcd|(cp-)?(kafka|zookeeper)|elasticsearch|opensearch|solr|clickhouse(-server)?|couchdb|cassandra|neo4j|influxdb|qdrant|cockroach)(:|@|$)";

pub(super) struct Service<'d> {
    pub(super) name: &'d str,
    pub(super) keys: &'d Value,
    /// Its own, or that of the service which builds its `image`.
    pub(super) build: &'d Value,
}

impl<'d> Service<'d> {
    pub(super) fn new(name: &'d str, keys: &'d Value, document: &'d Value) -> Self {
        let is_builder = |other: &&Value| {
            other["build"].is_object() && keys["image"].is_string() && other["image"] == keys["image"]
        };
        let builder = entries(&document["services"]).map(|(_, other)| other).find(is_builder);
        let build =
            if keys["build"].is_object() { &keys["build"] } else { &builder.unwrap_or(keys)["build"] };
        Service { name, keys, build }
    }

    /// Its name as a key of `accessories`.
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

    /// Whether the pattern matches its image, or the base of its Dockerfile's last stage.
    pub(super) fn is_based_on(&self, pattern: &str) -> bool {
        let text = self.dockerfile_text();
        let base = tree::regex(r"(?i)^\s*FROM\s+(?:--\S+\s+)*(\S+)").captures_iter(&text).last();
        matches(pattern, base.as_ref().map_or(self.image(), |base| &base[1]))
    }

    /// Whether it is a database, a cache or a broker, or has the image of one.
    pub(super) fn is_store(&self) -> bool {
        self.is_based_on(STORES) || self.is_built() && matches(STORES, self.name)
    }

    pub(super) fn has_image_of(&self, other: &Service<'_>) -> bool {
        if self.is_built() || other.is_built() {
            self.build == other.build
        } else {
            self.image() == other.image()
        }
    }

    /// `command` or `entrypoint`, if it is set.
    pub(super) fn words(&self, key: &str) -> Option<Vec<String>> {
        Some(self.keys[key].as_array()?.iter().filter_map(Value::as_str).map(str::to_owned).collect())
    }

    /// `entrypoint` and `command` together.
    pub(super) fn line(&self) -> Vec<String> {
        ["entrypoint", "command"].iter().filter_map(|key| self.words(key)).flatten().collect()
    }

    pub(super) fn health_command(&self) -> Option<Vec<String>> {
        let check = &self.keys["healthcheck"];
        let words: Vec<String> = items(&check["test"]).map(scalar).collect();
        match words.split_first() {
            _ if scalar(&check["disable"]) == "true" => None,
            Some((kind, rest)) if kind == "CMD" => Some(rest.to_vec()),
            Some((kind, rest)) if kind == "CMD-SHELL" => {
                Some(vec!["/bin/sh".into(), "-c".into(), rest.join(" ")])
            }
            _ => None,
        }
    }

    pub(super) fn variables(&self) -> Vec<(&'d str, &'d str)> {
        let all = entries(&self.keys["environment"]);
        all.filter_map(|(name, value)| Some((name.as_str(), value.as_str()?))).collect()
    }

    pub(super) fn variable(&self, name: &str) -> Option<&'d str> {
        self.keys["environment"][name].as_str()
    }

    pub(super) fn labels(&self) -> impl Iterator<Item = (&'d str, &'d str)> + use<'d> {
        entries(&self.keys["labels"]).map(|(name, value)| (name.as_str(), value.as_str().unwrap_or_default()))
    }

    /// The source and the target of each bind mount.
    pub(super) fn binds(&self) -> Vec<(&'d str, &'d str)> {
        let binds = items(&self.keys["volumes"]).filter(|mount| mount["type"] == "bind");
        binds.filter_map(|mount| Some((mount["source"].as_str()?, mount["target"].as_str()?))).collect()
    }

    pub(super) fn exposed_port(&self) -> Option<u16> {
        items(&self.keys["expose"]).find_map(|entry| entry.as_str()?.trim_end_matches("/tcp").parse().ok())
    }

    pub(super) fn replicas(&self) -> u32 {
        let given = [&self.keys["scale"], &self.keys["deploy"]["replicas"]];
        given.into_iter().find_map(|count| scalar(count).parse().ok()).unwrap_or(1)
    }

    /// Whether it starts again even after the exit code 0.
    pub(super) fn always_runs(&self) -> bool {
        let policy = &self.keys["deploy"]["restart_policy"];
        matches(r"\A(always|unless-stopped)\z", &scalar(&self.keys["restart"]))
            || policy.is_object() && policy["condition"].as_str().is_none_or(|condition| condition == "any")
    }

    /// The condition with which it waits for the other to start. Links imply one.
    pub(super) fn condition_for(&self, other: &Service<'_>) -> Option<&'d str> {
        let mut links = items(&self.keys["links"]).filter_map(|link| link.as_str()?.split(':').next());
        let implied = links.any(|name| name == other.name).then_some("service_started");
        let stated = self.keys["depends_on"].get(other.name);
        stated.map(|it| it["condition"].as_str().unwrap_or("service_started")).or(implied)
    }

    pub(super) fn networks(&self) -> BTreeSet<&'d str> {
        let listed: BTreeSet<&str> = entries(&self.keys["networks"]).map(|(name, _)| name.as_str()).collect();
        if listed.is_empty() { ["default"].into() } else { listed }
    }
}

/// Interpolation turns numbers into strings.
pub(super) fn scalar(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
