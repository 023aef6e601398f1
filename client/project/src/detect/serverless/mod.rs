//! A project of the Serverless Framework or of AWS SAM. It becomes one function, which passes each event to its handler.
//!
//! [`framework`] and [`sam`] read their files into a [`Service`], which [`settings`] turns into those of the function. [`guards`]
//! finds what may restrict callers. Each guard either closes its [`routes`], or makes [`exposure`] refuse `--public`.

mod conditions;
mod cron;
mod exposure;
mod framework;
mod guards;
mod plain_routes;
mod routes;
mod sam;
mod sam_api;
mod sdk;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::tree::Tree;
use super::usage::{self, Usage};
use super::{Found, node};
use crate::failure::Failure;
use crate::terminal::escaped;
pub(crate) use exposure::{exposure_warning, refuse_exposure};
use guards::Guards;
use routes::Route;
pub(crate) use routes::lambda_handlers;

/// What a file says, in the terms that both kinds share.
#[derive(Default)]
pub(super) struct Service {
    pub(super) file: String,
    /// The handlers that can run. They are all in one language.
    handlers: Vec<Handler>,
    /// The routes on which API Gateway would refuse some callers, including those of functions that are left out.
    guarded_routes: Vec<Route>,
    guards: Guards,
    /// Each function that is left out, with the reason.
    skipped_functions: Vec<String>,
    pub(super) unused_keys: Vec<String>,
}

#[derive(Default)]
struct Handler {
    name: String,
    /// Empty for the project's own.
    directory: String,
    /// Such as `app.handler`.
    entry: String,
    runtime: String,
    /// The name of the condition under which the function exists.
    condition: Option<String>,
    memory_mb: Option<u64>,
    timeout_s: Option<u64>,
    /// A value is `None` if only AWS knows it.
    variables: BTreeMap<String, Option<String>>,
    routes: Vec<Route>,
    schedules: Vec<Schedule>,
    /// Each event that is left out, with the reason.
    skipped_events: Vec<String>,
}

struct Schedule {
    /// In Muster's syntax.
    cron: String,
    time_zone: Option<String>,
    input: Option<Value>,
}

/// Why a function or an event is left out. The message completes "because".
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("its runtime is neither Python nor Node")]
    Runtime,
    #[error("its handler is in no .py or .js file")]
    NoFile,
    #[error("it is in another language than the first")]
    OtherLanguage,
    #[error("the condition {0} is false")]
    FalseCondition(String),
    #[error("the condition {0} cannot be evaluated")]
    UnknownCondition(String),
    #[error("Muster has no such events")]
    EventType,
    #[error("{0} may restrict its callers, and Muster would not check them")]
    Guarded(String),
    #[error("its method or path is not known")]
    UnknownRoute,
    #[error("it is no proxy integration")]
    Integration,
    #[error("it is disabled")]
    Disabled,
    #[error("it is not known whether it is enabled")]
    MaybeDisabled,
    #[error("its times are not known")]
    UnknownTimes,
    #[error("Muster has no schedule like `{0}`")]
    Times(String),
}

/// A server of the project's own needs no handler around it.
pub(super) fn detect(tree: &Tree) -> Found {
    if node::script(tree, "start").is_some_and(|line| line.starts_with("node ")) {
        return Ok(None);
    }
    match read(tree) {
        Ok(Some(service)) if !service.handlers.is_empty() => Ok(Some(settings::of(&service, tree))),
        _ => Ok(None),
    }
}

/// For a project of no other kind: says why none of its handlers can run.
pub(super) fn refuse(tree: &Tree) -> Found {
    let Some(service) = read(tree)? else { return Ok(None) };
    let mut message = format!("{} has no function that Muster can run", service.file);
    for function in &service.skipped_functions {
        message += &format!("\n  not {}", escaped(function));
    }
    Err(Failure::Usage(message))
}

/// The path of the project's `serverless.yml`, or else of its SAM template.
pub(super) fn file(tree: &Tree) -> Option<&str> {
    let templates = tree.paths(r"^template\.(ya?ml|json)$").into_iter();
    let sam_templates = templates.filter(|path| tree.text(path).contains("AWS::Serverless::Function"));
    tree.paths(r"^serverless\.ya?ml$").into_iter().chain(sam_templates).next()
}

/// `None` if the project has neither kind of file.
pub(super) fn read(tree: &Tree) -> Result<Option<Service>, Failure> {
    file(tree).map(|file| read_file(tree, file)).transpose()
}

fn read_file(tree: &Tree, file: &str) -> Result<Service, Failure> {
    let mut document = usage::parse(tree, file)?;
    for section in ["functions", "resources"] {
        if let Some(value) = document.get_mut(section) {
            framework::include_files(tree, value);
        }
    }
    sam_api::include_definitions(tree, &mut document);
    let usage = Usage::new(&document);
    let mut service = Service { file: file.to_owned(), ..Service::default() };
    if file.starts_with("template.") {
        sam::read(tree, &usage, &mut service);
    } else {
        framework::read(tree, &usage, &mut service);
    }
    routes::resolve_overlaps(&mut service);
    service.unused_keys = usage.unused();
    Ok(service)
}

impl Service {
    /// The functions, events and variables that are left out. `set`: the variables that the function has anyway.
    pub(super) fn skipped(&self, set: &BTreeSet<&str>) -> Vec<String> {
        let mut parts = self.skipped_functions.clone();
        for handler in &self.handlers {
            parts.extend_from_slice(&handler.skipped_events);
        }
        for (name, value) in settings::variables(self) {
            if value.is_none() && !set.contains(name) {
                parts.push(format!("the variable {name}"));
            }
        }
        parts
    }

    fn is_python(&self) -> bool {
        self.handlers.first().is_some_and(Handler::is_python)
    }

    /// The first handler that can run decides the language.
    fn check_runnable(&self, tree: &Tree, handler: &Handler) -> Result<(), Obstacle> {
        if !handler.is_python() && !handler.runtime.starts_with("nodejs") {
            return Err(Obstacle::Runtime);
        }
        if !handler.has_file(tree) {
            return Err(Obstacle::NoFile);
        }
        if !self.handlers.is_empty() && handler.is_python() != self.is_python() {
            return Err(Obstacle::OtherLanguage);
        }
        Ok(())
    }

    fn close(&mut self, mut route: Route) {
        route.format = routes::CLOSED;
        if !self.guarded_routes.contains(&route) {
            self.guarded_routes.push(route);
        }
    }

    /// `route` is `None` if the event's path is not known.
    fn close_event(&mut self, route: Option<Route>, guard: String) -> Obstacle {
        match route {
            Some(route) => self.close(route),
            None => self.guards.add_unknown(guard.clone()),
        }
        Obstacle::Guarded(guard)
    }

    fn skip_function(&mut self, name: &str, obstacle: &Obstacle) {
        self.skipped_functions.push(format!("the function {name}, because {obstacle}"));
    }
}

impl Handler {
    /// Its name, as far as it is valid for a schedule.
    fn key(&self) -> String {
        let is_valid = |letter: &char| letter.is_ascii_alphanumeric() || "_-".contains(*letter);
        self.name.chars().filter(is_valid).take(60).collect()
    }

    fn is_python(&self) -> bool {
        self.runtime.starts_with("python")
    }

    fn has_file(&self, tree: &Tree) -> bool {
        let Some((module, _function)) = self.entry.rsplit_once('.') else { return false };
        let file = if self.is_python() { module.replace('.', "/") } else { module.to_owned() };
        let endings = if self.is_python() { r"(/__init__)?\.py" } else { r"(/index)?\.[cm]?js" };
        let path = format!("{}/{file}", self.directory);
        let pattern = format!("^{}{endings}$", regex_lite::escape(path.trim_start_matches('/')));
        // The router's table separates its columns by spaces.
        !path.contains(char::is_whitespace) && !tree.paths(&pattern).is_empty()
    }
}

/// For the switch of a schedule. One that depends on the stage may be meant for production alone.
fn check_enabled(switch: &Value) -> Result<(), Obstacle> {
    if switch.is_null() {
        return Ok(());
    }
    match scalar(switch).unwrap_or_default().to_ascii_lowercase().as_str() {
        "true" | "enabled" => Ok(()),
        "false" | "disabled" => Err(Obstacle::Disabled),
        _ => Err(Obstacle::MaybeDisabled),
    }
}

fn cron_of(expression: Option<String>) -> Result<String, Obstacle> {
    let expression = expression.ok_or(Obstacle::UnknownTimes)?;
    cron::of(&expression).ok_or(Obstacle::Times(expression))
}

/// A string, number or boolean, as a string. `None` for anything else, and for a string with a variable in it.
fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) if text.contains("${") || text.contains("{{resolve:") => None,
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}

fn number(value: &Value) -> Option<u64> {
    scalar(value)?.trim().parse().ok()
}
