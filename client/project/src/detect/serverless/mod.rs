//! A project of the Serverless Framework or of AWS SAM. It becomes one function, which passes each event to its handler.

mod cron;
mod framework;
mod sam;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::settings::{Detected, Server};
use super::tree::{Tree, matches};
use super::{Found, helpers, node, shell};
use crate::failure::Failure;
use crate::terminal::escaped;

/// Lambda's default of 128 MB is not enough for several handlers, and the framework's reserves a gigabyte.
const MEMORY_MB: u64 = 256;

/// What a file says, in the terms that both kinds share.
#[derive(Default)]
pub(super) struct Service {
    pub(super) file: String,
    handlers: Vec<Handler>,
    pub(super) unused: Vec<String>,
}

#[derive(Default)]
struct Handler {
    name: String,
    /// Empty for the project's own.
    directory: String,
    /// Such as `app.handler`.
    entry: String,
    runtime: String,
    memory_mb: Option<u64>,
    timeout_s: Option<u64>,
    variables: BTreeMap<String, Value>,
    routes: Vec<Route>,
    schedules: Vec<Schedule>,
}

struct Route {
    method: String,
    path: String,
    /// Whether the handler expects the events of a REST API, and not those of an HTTP API.
    is_rest: bool,
}

struct Schedule {
    /// As EventBridge writes it.
    expression: String,
    time_zone: Option<String>,
    input: Option<Value>,
}

/// A server of the project's own needs no handler around it.
pub(super) fn detect(tree: &Tree) -> Found {
    let has_server = node::script(tree, "start").is_some_and(|line| line.starts_with("node "));
    Ok(read(tree).ok().flatten().and_then(|(found, _)| found).filter(|_| !has_server))
}

/// For a project of no other kind: says why none of its handlers can run.
pub(super) fn refuse(tree: &Tree) -> Found {
    let Some((_, Service { file, unused, .. })) = read(tree)? else { return Ok(None) };
    let reasons = unused.iter().filter(|part| part.starts_with("the function "));
    let reasons: String = reasons.map(|part| format!("\n  not {}", escaped(part))).collect();
    Err(Failure::Usage(format!("{file} has no function that Muster can run{reasons}")))
}

/// The settings, if any handler can run, and what they leave out.
pub(super) fn read(tree: &Tree) -> Result<Option<(Option<Detected>, Service)>, Failure> {
    let is_sam = |path: &&str| tree.text(path).contains("AWS::Serverless::Function");
    let mut service = match tree.paths(r"^serverless\.ya?ml$").first() {
        Some(file) => framework::read(file, &parse(tree, file)?),
        None => match tree.paths(r"^template\.(ya?ml|json)$").into_iter().find(is_sam) {
            Some(file) => sam::read(file, &parse(tree, file)?),
            None => return Ok(None),
        },
    };
    let is_python = service.keep_runnable(tree);
    Ok(Some(((!service.handlers.is_empty()).then(|| service.settings(tree, is_python)), service)))
}

/// A tag such as `!Ref` becomes a table with that key.
fn parse(tree: &Tree, file: &str) -> Result<Value, Failure> {
    let mistake = |why: &dyn std::fmt::Display| Failure::Usage(format!("in {file}: {why}"));
    let mut document: serde_norway::Value =
        serde_norway::from_str(tree.text(file)).map_err(|why| mistake(&why))?;
    document.apply_merge().map_err(|why| mistake(&why))?;
    serde_json::to_value(document).map_err(|why| mistake(&why))
}

/// For the switch of a schedule. One that depends on the stage may be meant for production alone.
fn why_not_enabled(switch: &Value) -> Option<&'static str> {
    match switch.to_string().trim_matches('"').to_ascii_lowercase().as_str() {
        "null" | "true" | "enabled" => None,
        "false" | "disabled" => Some(", which is disabled"),
        _ => Some(", because it is not known whether it is enabled"),
    }
}

/// Also in quotes, as a variable gives it.
fn number(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.trim().parse().ok())
}

fn entries(table: &Value) -> impl Iterator<Item = (&String, &Value)> {
    table.as_object().into_iter().flatten()
}

impl Service {
    /// Notes the keys of a table that are not `known`.
    fn note_others(&mut self, place: &str, table: &Value, known: &str) {
        let others = entries(table).filter(|(key, _)| !known.split(' ').any(|known| known == *key));
        self.unused.extend(others.map(|(key, _)| format!("{place}{key}")));
    }

    /// Keeps the handlers in the language of the first one that can run. Returns whether that is Python.
    fn keep_runnable(&mut self, tree: &Tree) -> bool {
        let mut language = None;
        self.handlers.retain(|handler| {
            let is_python = handler.runtime.starts_with("python");
            let obstacle = if !is_python && !handler.runtime.starts_with("nodejs") {
                "its runtime is neither Python nor Node"
            } else if !handler.has_file(tree, is_python) {
                "its handler is in no .py or .js file"
            } else if *language.get_or_insert(is_python) != is_python {
                "it is in another language than the first"
            } else {
                return true;
            };
            self.unused.push(format!("the function {}, because {obstacle}", handler.name));
            false
        });
        language == Some(true)
    }

    fn settings(&mut self, tree: &Tree, is_python: bool) -> Detected {
        let runner = if is_python { "python3 -m" } else { "node -r" };
        let line = format!("{runner} muster_lambda {}", helpers::LAMBDA_ROUTER);
        let memory_mb = self.handlers.iter().filter_map(|it| it.memory_mb).fold(MEMORY_MB, u64::max);
        let what = format!("the handlers of {}", self.file);
        let mut found = Detected::new(&what, &line, u32::try_from(memory_mb).unwrap_or(u32::MAX), 1);
        found.server = Server::PerRequest;
        found.set("protocol", "lambda");
        if let Some(seconds) = self.handlers.iter().filter_map(|it| it.timeout_s).max() {
            found.set("timeout_ms", format!("{seconds}s"));
        }
        found.set("env.LAMBDA_ROUTES", self.handlers.iter().map(Handler::lines).collect::<String>());
        self.add_variables(&mut found);
        self.add_schedules(&mut found);
        self.add_dependencies(tree, is_python, &mut found);
        if tree.needs("boto3").is_none() && tree.find(r"\.py$", r"^\s*(import|from) boto3").is_some() {
            found.notes.push(
                "warning: Lambda provides boto3, but Muster does not: list it in requirements.txt".into(),
            );
        }
        found
    }

    fn add_variables(&mut self, found: &mut Detected) {
        let mut all = BTreeMap::<_, BTreeSet<_>>::new();
        for (name, value) in self.handlers.iter().flat_map(|handler| &handler.variables) {
            let text = match value {
                Value::String(text) => {
                    Some(text.clone()).filter(|text| !text.contains("${") && !text.contains("{{resolve:"))
                }
                Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
                _ => None,
            };
            all.entry(name).or_default().insert(text);
        }
        for (name, mut values) in all {
            let is_free =
                matches(r"\A[A-Za-z_]\w*\z", name) && !matches("^(PORT$|MUSTER_|LAMBDA_ROUTES$)", name);
            match values.pop_first().flatten().filter(|_| values.is_empty() && is_free) {
                Some(value) => found.set(&format!("env.{name}"), value),
                None => self.unused.push(format!("the variable {name}")),
            }
        }
    }

    fn add_schedules(&mut self, found: &mut Detected) {
        let mut all = Vec::new();
        for handler in &self.handlers {
            for (number, schedule) in (1..).zip(&handler.schedules) {
                let Some(cron) = cron::of(&schedule.expression) else {
                    self.unused.push(format!("the schedule `{}` of {}", schedule.expression, handler.name));
                    continue;
                };
                let name = format!("{}-{number}", handler.key());
                let mut table = toml::toml! { name = name cron = cron };
                table.extend(schedule.time_zone.clone().map(|zone| ("time_zone".to_owned(), zone.into())));
                if let Some(event) = &schedule.input {
                    let body = serde_json::json!({ "lambda_function": handler.key(), "event": event });
                    table.insert("body".to_owned(), body.to_string().into());
                }
                all.push(toml::Value::from(table));
            }
        }
        if !all.is_empty() {
            found.set("schedules", all);
        }
    }

    /// SAM has them beside each handler.
    fn add_dependencies(&self, tree: &Tree, is_python: bool, found: &mut Detected) {
        let list = if is_python { "requirements.txt" } else { "package.json" };
        let mut places: BTreeSet<&str> =
            self.handlers.iter().map(|handler| handler.directory.as_str()).collect();
        places.retain(|place| tree.has(&format!("{place}/{list}")));
        if is_python && !places.is_empty() && !tree.has(list) {
            found.requirements = Some(places.iter().map(|place| format!("-r {place}/{list}\n")).collect());
        }
        places.retain(|place| {
            !is_python && matches(r#""dependencies"\s*:\s*\{\s*""#, tree.text(&format!("{place}/{list}")))
        });
        let installs = places
            .iter()
            .map(|place| format!("npm install --omit=dev --no-save --prefix {}", shell::quote(place)));
        if !places.is_empty() {
            found.set("build", Vec::from_iter(installs).join(" && "));
        }
    }
}

impl Handler {
    /// Its name, as far as it is valid for a schedule.
    fn key(&self) -> String {
        self.name
            .chars()
            .filter(|letter| letter.is_ascii_alphanumeric() || "_-".contains(*letter))
            .take(60)
            .collect()
    }

    fn has_file(&self, tree: &Tree, is_python: bool) -> bool {
        let (module, endings) = match is_python {
            true => {
                (self.entry.rsplit_once('.').map(|(module, _)| module.replace('.', "/")), r"(/__init__)?\.py")
            }
            false => (self.entry.rsplit_once('.').map(|(file, _)| file.to_owned()), r"(/index)?\.[cm]?js"),
        };
        let path = format!("{}/{}", self.directory, module.unwrap_or_default());
        !path.contains(char::is_whitespace)
            && !tree
                .paths(&format!("^{}{endings}$", regex_lite::escape(path.trim_start_matches('/'))))
                .is_empty()
    }

    /// Its part of the table that the router reads.
    fn lines(&self) -> String {
        let routes = self.routes.iter().map(|Route { method, path, is_rest }| {
            let method = if method == "*" { "ANY".to_owned() } else { method.to_uppercase() };
            format!(
                "  {method} /{} {}\n",
                path.trim_matches('/').replace(' ', "%20"),
                if *is_rest { "1.0" } else { "2.0" }
            )
        });
        let directory = if self.directory.is_empty() { "." } else { &self.directory };
        format!("{} {directory} {}\n{}", self.key(), self.entry, routes.collect::<String>())
    }
}
