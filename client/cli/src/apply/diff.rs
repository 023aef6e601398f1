//! What a step changes, field by field.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use muster_client::api::{FunctionSpec, Printing};
use muster_outbound::redact::HIDDEN;
use serde::Serialize;
use serde_json::{Value, json};

use super::steps::{Kind, Step};
use crate::functions::first_words;
use crate::output::escaped;
use crate::redact;

/// The most characters of a value in the text. The JSON has all of them.
const VALUE_WIDTH: usize = 100;

#[derive(Serialize)]
pub(super) struct Difference {
    pub(super) action: Action,
    pub(super) kind: Kind,
    pub(super) name: String,
    fields: Vec<Field>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Action {
    Create,
    Update,
    Delete,
}

#[derive(Serialize)]
struct Field {
    /// Such as `scaling.max` or `routes[0].host`.
    field: String,
    before: Option<Value>,
    after: Option<Value>,
}

impl Difference {
    pub(super) fn new(step: &Step, before: Option<&Value>, after: Option<&Value>) -> Difference {
        let (action, mut fields) = match (before, after) {
            (Some(before), Some(after)) => (Action::Update, compare(before, after)),
            (None, Some(after)) => {
                let defaults = step.spec().map(|_| FunctionSpec::default());
                let set = compare(&json!(defaults), after).into_iter().filter(|field| field.after.is_some());
                (Action::Create, set.map(|field| Field { before: None, ..field }).collect())
            }
            (_, None) => (Action::Delete, Vec::new()),
        };
        if step.kind.namespace() == Kind::Function {
            fields.iter_mut().for_each(Field::hide_if_unknown);
        }
        Difference { action, kind: step.kind, name: step.name.clone(), fields }
    }

    pub(super) fn text(&self) -> String {
        let sign = match self.action {
            Action::Create => '+',
            Action::Update => '~',
            Action::Delete => '-',
        };
        let mut text = format!("{sign} {} {}\n", self.kind, escaped(&self.name));
        let shown = |value: &Value| first_words(escaped(&value.to_string()), VALUE_WIDTH);
        for Field { field, before, after } in &self.fields {
            let field = escaped(field);
            text += &match (before.as_ref().map(shown), after.as_ref().map(shown)) {
                (Some(before), Some(after)) => format!("    ~ {field} = {before} -> {after}\n"),
                (Some(before), None) => format!("    - {field} = {before}\n"),
                (None, after) => format!("    + {field} = {}\n", after.unwrap_or_default()),
            };
        }
        text
    }
}

impl Field {
    /// A setting of a newer release may be private. `health` and `settings` are not from the spec.
    fn hide_if_unknown(&mut self) {
        let is_of_spec = self.field != "health" && !self.field.starts_with("settings.");
        if is_of_spec && FunctionSpec::printing(&self.field) == Printing::Unknown {
            self.before.iter_mut().chain(&mut self.after).for_each(|value| *value = HIDDEN.into());
        }
    }
}

fn compare(before: &Value, after: &Value) -> Vec<Field> {
    let before = leaves(String::new(), before);
    let after = leaves(String::new(), after);
    let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    let changed = names.into_iter().filter(|name| before.get(*name) != after.get(*name)).map(|name| {
        let shown = |value: &&Value| redact::value(name, value);
        Field { field: name.clone(), before: before.get(name).map(shown), after: after.get(name).map(shown) }
    });
    changed.collect()
}

/// The values that are set, by their paths. A list of strings is one value.
fn leaves(path: String, value: &Value) -> BTreeMap<String, &Value> {
    match value {
        Value::Null => BTreeMap::new(),
        Value::Object(fields) => {
            let dot = if path.is_empty() { "" } else { "." };
            fields.iter().flat_map(|(name, value)| leaves(format!("{path}{dot}{name}"), value)).collect()
        }
        // An empty `egress` or `allowed_paths` refuses everything. Other empty lists mean the same as none.
        Value::Array(items)
            if items.iter().all(Value::is_object) && !matches!(&*path, "egress" | "allowed_paths") =>
        {
            items.iter().enumerate().flat_map(|(at, item)| leaves(format!("{path}[{at}]"), item)).collect()
        }
        _ => BTreeMap::from([(path, value)]),
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Action::Create => "create",
            Action::Update => "update",
            Action::Delete => "delete",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_value_of_a_newer_setting_is_hidden() {
        let before = json!({"novel": "hunter2", "port": 1});
        let after = json!({"port": 2});
        let text =
            Difference::new(&Step::new(Kind::Function, "a", Vec::new()), Some(&before), Some(&after)).text();
        assert_eq!(text, "~ function a\n    - novel = \"(hidden)\"\n    ~ port = 1 -> 2\n");
    }

    #[test]
    fn a_diff_has_one_line_for_each_field_and_no_private_value() {
        let spec = |word: &str| {
            json!({
                "annotations": {"a": word},
                "command": ["app", word],
                "container": {"args": [word]},
                "env": {"A": word},
                "labels": {"env": word.len(), "x\n- function \u{202e}b": word.len()},
                "on_failure": format!("https://me:{word}@h/{word}?t={word}"),
                "schedules": [{"body": {"token": word}}],
            })
        };
        let fields = compare(&spec("hunter2"), &spec("hunter22"));
        assert!(!json!(fields).to_string().contains("hunter2"));
        let text =
            Difference { action: Action::Update, kind: Kind::Function, name: "a".into(), fields }.text();
        let expected = r#"~ function a
    ~ annotations.a = "*" -> "*"
    ~ command = ["app","*"] -> ["app","*"]
    ~ container.args = "*" -> "*"
    ~ env.A = "*" -> "*"
    ~ labels.env = 7 -> 8
    ~ labels.x\n- function \u{202e}b = 7 -> 8
    ~ on_failure = "https://*@h/*" -> "https://*@h/*"
    ~ schedules[0].body.token = "*" -> "*"
"#;
        assert_eq!(text.replace("(hidden)", "*"), expected);
    }
}
