//! What differs between the specs of two versions of a function.

use std::collections::BTreeSet;

use muster_client::api::FunctionSpec;
use serde_json::{Map, Value};

use super::functions::first_words;
use super::output::escaped;
use super::redact;

/// The most characters of a value.
const VALUE_WIDTH: usize = 24;

/// The fields of `after` that differ from `before`, such as `memory_mb 256` and `schedules.nightly removed`.
pub(super) fn changes(before: &FunctionSpec, after: &FunctionSpec) -> Vec<String> {
    let mut changes = Vec::new();
    compare("", &fields(before), &fields(after), &mut changes);
    changes.iter().map(|change| escaped(change)).collect()
}

/// The image or command, in the same form.
pub(super) fn program(spec: &FunctionSpec) -> String {
    let fields = fields(spec);
    let mut changes = Vec::new();
    ["image", "command"].iter().for_each(|name| compare(name, &Value::Null, &fields[name], &mut changes));
    changes.join(", ")
}

/// The spec as JSON, with its schedules by name.
fn fields(spec: &FunctionSpec) -> Value {
    let mut fields = serde_json::to_value(spec).expect("a spec is valid JSON");
    let schedules = spec.schedules.iter().map(|schedule| {
        let value = serde_json::to_value(schedule).expect("a schedule is valid JSON");
        (schedule.name.clone(), value)
    });
    // It describes the package.
    fields["commit"] = Value::Null;
    fields["schedules"] = Value::Object(schedules.collect());
    fields
}

fn compare(path: &str, before: &Value, after: &Value, changes: &mut Vec<String>) {
    match (before, after) {
        _ if before == after => {}
        (Value::Object(old), Value::Object(new)) => {
            let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
            for name in names {
                let of = |fields: &Map<String, Value>| fields.get(name).cloned().unwrap_or_default();
                let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
                compare(&path, &of(old), &of(new), changes);
            }
        }
        (_, Value::Null) => changes.push(format!("{path} removed")),
        _ => changes.push(match shown(path, after) {
            Some(value) => format!("{path} {}", first_words(value, VALUE_WIDTH)),
            None => path.to_owned(),
        }),
    }
}

fn shown(path: &str, value: &Value) -> Option<String> {
    match &redact::value(path, value) {
        // The digest of a package says little.
        _ if path == "package" || redact::is_private(path) && path != "command" => None,
        Value::String(image) if path == "image" => image.rsplit('/').next().map(str::to_owned),
        Value::String(text) => Some(text.clone()),
        Value::Array(words) if path == "command" => {
            Some(words.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(" "))
        }
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_list_fields_and_hide_environment_values() {
        let spec = |text: &str| -> FunctionSpec { serde_json::from_str(text).unwrap() };
        let nightly = r#"{"name":"nightly","cron":"@daily"}"#;
        let before = spec(&format!(
            r#"{{"image":"registry.test/a:1","env":{{"A":"secret","B":"1"}},"schedules":[{nightly}],
                "webhook":{{"scheme":"github","secret":"hook"}}}}"#
        ));
        let after = spec(
            r#"{"image":"registry.test/a:2","env":{"A":"changed"},"memory_mb":256,"scaling":{"max":5}}"#,
        );
        let removed = ["schedules.nightly removed", "webhook removed"];
        let changed = ["env.A", "env.B removed", "image a:2", "memory_mb 256", "scaling.max 5"];
        assert_eq!(changes(&before, &after), [&changed[..], &removed].concat());
        assert_eq!(changes(&after, &before)[5..], ["schedules.nightly", "webhook"]);
        assert!(changes(&before, &before).is_empty());
        let private =
            spec(r#"{"command":["a","pw"],"on_success":"http://a:pw@h","annotations":{"a\n":"pw"}}"#);
        let shown = ["annotations.a\\n", "command a (hidden)", "on_success http://(hidden)@h"];
        assert_eq!(changes(&spec("{}"), &private), shown);
        assert_eq!(program(&before), "image a:1");
    }
}
