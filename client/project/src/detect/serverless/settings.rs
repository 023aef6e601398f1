//! The settings of the one function that runs all handlers of a service.

use std::collections::{BTreeMap, BTreeSet};

use super::super::settings::{Detected, Server};
use super::super::tree::{Tree, matches};
use super::super::{helpers, shell};
use super::{Service, routes, sdk};

/// Lambda's default of 128 MB is not enough for several handlers, and the framework's reserves a gigabyte.
const MEMORY_MB: u64 = 256;

pub(super) fn of(service: &Service, tree: &Tree) -> Detected {
    let runner = if service.is_python() { "python3 -m" } else { "node -r" };
    let line = format!("{runner} muster_lambda {}", helpers::LAMBDA_ROUTER);
    let memory_mb = service.handlers.iter().filter_map(|handler| handler.memory_mb).fold(MEMORY_MB, u64::max);
    let what = format!("the handlers of {}", service.file);
    let mut found = Detected::new(&what, &line, u32::try_from(memory_mb).unwrap_or(u32::MAX), 1);
    found.server = Server::PerRequest;
    found.set("protocol", "lambda");
    if let Some(seconds) = service.handlers.iter().filter_map(|handler| handler.timeout_s).max() {
        found.set("timeout_ms", format!("{seconds}s"));
    }
    found.set_shared(routes::TABLE_VARIABLE, routes::table(service));
    for (name, value) in variables(service) {
        if let Some(value) = value {
            found.set(&format!("env.{name}"), value);
        }
    }
    add_schedules(service, &mut found);

    let directories = service.handlers.iter().map(|handler| handler.directory.as_str()).collect();
    if service.is_python() {
        add_requirements(tree, &directories, &mut found);
        found.notes.extend(sdk::python_warning(tree, &directories));
    } else {
        add_npm_installs(tree, &directories, &mut found);
        found.notes.extend(sdk::node_warning(tree, &directories));
    }
    found
}

/// The variables of all handlers. A value is `None` if it is not known, if handlers disagree, or if the name is reserved.
pub(super) fn variables(service: &Service) -> BTreeMap<&str, Option<&str>> {
    let mut all = BTreeMap::new();
    for (name, value) in service.handlers.iter().flat_map(|handler| &handler.variables) {
        let is_free = matches(r"\A[A-Za-z_]\w*\z", name) && !matches("^(PORT$|MUSTER_|LAMBDA_ROUTES$)", name);
        let shared = all.entry(name.as_str()).or_insert(value.as_deref());
        if !is_free || *shared != value.as_deref() {
            *shared = None;
        }
    }
    all
}

fn add_schedules(service: &Service, found: &mut Detected) {
    let mut all = Vec::new();
    for handler in &service.handlers {
        for (index, schedule) in handler.schedules.iter().enumerate() {
            let mut table = toml::Table::new();
            table.insert("name".to_owned(), format!("{}-{}", handler.key(), index + 1).into());
            table.insert("cron".to_owned(), schedule.cron.clone().into());
            if let Some(zone) = &schedule.time_zone {
                table.insert("time_zone".to_owned(), zone.clone().into());
            }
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

/// SAM has a `requirements.txt` beside each handler.
fn add_requirements(tree: &Tree, directories: &BTreeSet<&str>, found: &mut Detected) {
    let lists = directories.iter().map(|directory| format!("{directory}/requirements.txt"));
    let includes: String = lists.filter(|list| tree.has(list)).map(|list| format!("-r {list}\n")).collect();
    if !includes.is_empty() && !tree.has("requirements.txt") {
        found.requirements = Some(includes);
    }
}

/// SAM has a `package.json` beside each handler.
fn add_npm_installs(tree: &Tree, directories: &BTreeSet<&str>, found: &mut Detected) {
    let mut installs = Vec::new();
    for directory in directories {
        if matches(r#""dependencies"\s*:\s*\{\s*""#, tree.text(&format!("{directory}/package.json"))) {
            installs.push(format!("npm install --omit=dev --no-save --prefix {}", shell::quote(directory)));
        }
    }
    if !installs.is_empty() {
        found.set("build", installs.join(" && "));
    }
}
