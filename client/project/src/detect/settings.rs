//! What detection finds, and its form as a `function.toml`.

use std::collections::{BTreeMap, BTreeSet};

use toml::Value;

use super::shell;
use crate::random_secrets;

/// A kind of project, and the settings for it.
#[derive(Debug, Default)]
pub(super) struct Detected {
    /// Completes "found …".
    pub(super) what: String,
    /// The command, as a line for a shell. Empty for an image.
    pub(super) line: String,
    pub(super) memory_mb: u32,
    pub(super) concurrency: u32,
    pub(super) server: Server,
    /// Whether only `build` is known, and the rest depends on what that writes.
    pub(super) awaits_build: bool,
    /// Further settings, by their dotted keys.
    pub(super) more: BTreeMap<String, Value>,
    /// The variables whose value Muster has chosen, so that it cannot lead to production.
    pub(super) shared: BTreeSet<String>,
    /// The variables that get a secret with a random value.
    pub(super) random: BTreeSet<String>,
    /// The text of a `requirements.txt` to write, for a project that lacks one.
    pub(super) requirements: Option<String>,
    pub(super) uses_sqlite: bool,
    /// The paths of its SQLite file and its uploads, if its kind says where they are.
    pub(super) database: Option<String>,
    pub(super) uploads: Vec<String>,
    pub(super) volumes: Vec<muster_api::VolumeSpec>,
    /// What the user should know about these choices.
    pub(super) notes: Vec<String>,
}

/// What is known about the process between its requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Server {
    #[default]
    Unknown,
    /// Runs none of the project's code.
    Files,
    /// Runs the project's code only during a request.
    PerRequest,
    /// Is unharmed by sleep, but the app may still work after a response.
    Known,
    /// Gets no requests.
    Worker,
}

impl Detected {
    pub(super) fn new(what: &str, line: &str, memory_mb: u32, concurrency: u32) -> Self {
        Detected {
            what: what.to_owned(),
            line: line.to_owned(),
            memory_mb,
            concurrency,
            ..Detected::default()
        }
    }

    pub(super) fn set(&mut self, key: &str, value: impl Into<Value>) {
        self.more.insert(key.to_owned(), value.into());
    }

    pub(super) fn set_shared(&mut self, variable: &str, value: impl Into<Value>) {
        self.set(&format!("env.{variable}"), value);
        self.shared.insert(variable.to_owned());
    }

    /// For an app that keeps state in its memory or its files.
    pub(super) fn single_instance(&mut self, because: &str) {
        self.set("scaling.max", 1);
        self.notes.push(format!("`scaling.max` is 1, because {because}"));
    }

    /// A Lambda handler returns its whole response at once.
    pub(super) fn can_stream(&self) -> bool {
        self.server != Server::Worker && self.more.get("protocol").and_then(Value::as_str) != Some("lambda")
    }

    /// `mark`: one more line.
    pub(super) fn to_toml(&self, name: &str, mark: &str) -> String {
        let program = if self.line.is_empty() {
            format!("image = \"{}\"", crate::image::default_name(name))
        } else {
            format!("command = {}", Value::from(shell::words_of(&self.line)))
        };
        let mut text = format!("name = \"{name}\"\n{program}\nmemory_mb = {}\n", self.memory_mb);
        if self.server != Server::Worker {
            text += &format!("concurrency = {}\ncompress = true\n", self.concurrency);
        }
        if self.can_stream() && !self.more.contains_key("stream_idle_ms") {
            text += "stream_idle_ms = \"5m\"\n";
        }
        if !self.shared.is_empty() {
            let shared: Vec<_> = self.shared.iter().cloned().collect();
            text += &format!("shared_env = {}\n", Value::from(shared));
        }
        let mut more: Vec<_> = self.more.iter().collect();
        more.sort_by_key(|(key, _)| key.contains('.'));
        text.extend(more.iter().map(|(key, value)| format!("{key} = {value}\n")));
        for variable in &self.random {
            text += &format!("secret_env.{variable} = \"{}\"\n", random_secrets::name_for(name, variable));
        }
        text + mark + &crate::volumes::to_toml(&self.volumes)
    }
}
