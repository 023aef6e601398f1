//! `serverless.yml`.

use serde_json::Value;

use super::super::tree::regex;
use super::{Handler, Route, Schedule, Service, entries};

/// Variables may refer to each other in a circle.
const NESTING_MAX: usize = 5;
const TEXT_BYTES_MAX: usize = 4096;
/// The route of an HTTP API that takes what no other matches.
const EVERY_PATH: &str = "{proxy*}";

pub(super) fn read(file: &str, written: &Value) -> Service {
    let (mut service, document) =
        (Service { file: file.to_owned(), ..Service::default() }, resolved(written, written));
    let provider = &document["provider"];
    service.note_others("", &document, "service org app frameworkVersion provider functions custom params");
    service.note_others("provider.", provider, "name runtime environment memorySize timeout stage region");
    for (name, function) in entries(&document["functions"]) {
        let own_or_common = |key: &str| function.get(key).unwrap_or(&provider[key]);
        let variables = entries(&provider["environment"]).chain(entries(&function["environment"]));
        let mut handler = Handler {
            name: name.clone(),
            entry: function["handler"].as_str().unwrap_or_default().trim_start_matches("./").to_owned(),
            runtime: own_or_common("runtime").as_str().unwrap_or("nodejs").to_owned(),
            memory_mb: super::number(own_or_common("memorySize")),
            timeout_s: super::number(own_or_common("timeout")),
            variables: variables.map(|(name, value)| (name.clone(), value.clone())).collect(),
            ..Handler::default()
        };
        let known = "handler runtime memorySize timeout environment events name description";
        service.note_others(&format!("functions.{name}."), function, known);
        // API Gateway would refuse other callers.
        let has_policy =
            provider["apiGateway"].get("resourcePolicy").is_some() || provider["endpointType"] == "PRIVATE";
        for (kind, event) in function["events"].as_array().into_iter().flatten().flat_map(entries) {
            let unused = match kind.as_str() {
                "http" | "httpApi" => add_route(&mut handler, event, kind == "http", has_policy),
                "schedule" => add_schedules(&mut handler, event),
                _ => Some(""),
            };
            service.unused.extend(unused.map(|why| format!("the `{kind}` event of {name}{why}")));
        }
        service.handlers.push(handler);
    }
    service
}

/// Returns why it is left out.
fn add_route(handler: &mut Handler, event: &Value, is_rest: bool, has_policy: bool) -> Option<&'static str> {
    if has_policy || event.get("authorizer").is_some() || event["private"] == true {
        return Some(", because Muster would not check who may send it");
    }
    if event["integration"].as_str().is_some_and(|kind| !kind.to_lowercase().ends_with("proxy")) {
        return Some(", because it is no proxy integration");
    }
    let (method, path) = match event.as_str() {
        Some("*") => ("*", EVERY_PATH),
        Some(line) => line.split_once(' ').unwrap_or(("", line)),
        None => (event["method"].as_str().unwrap_or("*"), event["path"].as_str().unwrap_or("${")),
    };
    if method.is_empty() || method.contains(' ') || path.contains("${") {
        return Some(", because its method or path is not known");
    }
    let path = if path == "*" { EVERY_PATH } else { path.trim() };
    handler.routes.push(Route { method: method.to_owned(), path: path.to_owned(), is_rest });
    None
}

fn add_schedules(handler: &mut Handler, event: &Value) -> Option<&'static str> {
    if let Some(why) = super::why_not_enabled(&event["enabled"]) {
        return Some(why);
    }
    let rates = event.get("rate").unwrap_or(event);
    for rate in rates.as_array().map_or(std::slice::from_ref(rates), Vec::as_slice) {
        handler.schedules.push(Schedule {
            expression: rate.as_str().unwrap_or_default().to_owned(),
            time_zone: event["timezone"].as_str().map(str::to_owned),
            input: event.get("input").cloned(),
        });
    }
    None
}

/// Fills in `${self:…}`, and takes the default of a variable from elsewhere. Other variables stay as they are.
fn resolved(value: &Value, document: &Value) -> Value {
    match value {
        Value::Object(table) => {
            table.iter().map(|(key, value)| (key.clone(), resolved(value, document))).collect()
        }
        Value::Array(items) => items.iter().map(|item| resolved(item, document)).collect(),
        Value::String(text) if text.contains("${") => {
            let variable = regex(r#"\$\{\s*(\w+):([\w.-]*)\s*(?:,\s*["']([^"'{}]*)["']\s*)?\}"#);
            let fill = |found: &regex_lite::Captures<'_>| {
                let own = found[2].split('.').fold(document, |value, key| &value[key]);
                match (&found[1], own, found.get(3)) {
                    ("self", Value::String(text), _) => text.clone(),
                    ("self", Value::Number(_) | Value::Bool(_), _) => own.to_string(),
                    ("self" | "opt", _, Some(default)) => default.as_str().to_owned(),
                    _ => found[0].to_owned(),
                }
            };
            let step = |text: String, _| match text.len() <= TEXT_BYTES_MAX {
                true => variable.replace_all(&text, &fill).into_owned(),
                false => text,
            };
            (0..NESTING_MAX).fold(text.clone(), step).into()
        }
        _ => value.clone(),
    }
}
