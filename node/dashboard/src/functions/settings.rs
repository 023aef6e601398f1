//! The common settings of a function as a form, its whole spec as JSON, and its deletion.

use std::collections::BTreeMap;

use axum::extract::Path;
use axum::response::Response;
use maud::{Html, html};
use muster_api::{Function, FunctionSpec, KeepAlive};
use serde_json::{Value, json};

use super::deployment::{put, revision_field, unchanged};
use super::{api_path, changeable, function_page, path_of};
use crate::failure::Failure;
use crate::forms::{Fields, delete_form, done, form, textarea};
use crate::visitor::{VerifiedForm, Visitor};

const PAGE: &str = "/settings";
/// The key in the spec, the label, and what an empty field means.
const NUMBERS: [(&str, &str, &str); 10] = [
    ("memory_mb", "Memory (MiB)", "default"),
    ("cpu_millis", "CPU (millicores)", "default"),
    ("concurrency", "Requests per instance", "default"),
    ("timeout_ms", "Timeout (ms)", "default"),
    ("scaling.min", "Minimum instances", "default"),
    ("scaling.max", "Maximum instances", "default"),
    ("scaling.sleep_after_ms", "Sleep after (ms or adaptive)", "never"),
    ("scaling.keep_alive_ms", "Stop after (ms or adaptive)", "default"),
    ("queue.max_waiting", "Queue length", "default"),
    ("rate.requests_per_second", "Requests per second", "no limit"),
];
const EMPTY_VARIABLES: usize = 2;

pub(super) async fn show(visitor: Visitor, Path(function): Path<String>) -> Result<Html, Failure> {
    let (function, _) = changeable(&visitor, &function).await?;
    let path = path_of(&function.name);
    let whole = serde_json::to_string_pretty(&function.spec).map_err(Failure::unexpected)?;
    let effect = "Its versions, aliases, routes and logs are deleted too, and its instances are drained. Its volumes are kept, and \
                  muster undelete brings it back for seven days.";
    let content = html! {
        (form(&visitor, &format!("{path}{PAGE}"), common_fields(&function)))
        details {
            summary { "All settings as JSON" }
            (form(&visitor, &format!("{path}/spec"), html! {
                (revision_field(&function))
                label.wide data-editor { "Spec" (textarea("spec", 22, &whole)) }
                div.actions { button { "Deploy this spec" } small { "A key that you remove returns to its default." } }
            }))
        }
        h2 { "Delete" }
        (delete_form(&visitor, &format!("{path}/delete"), "function", &function.name, effect))
    };
    Ok(function_page(&visitor, &function, PAGE, content).await)
}

fn common_fields(function: &Function) -> Html {
    let spec = &function.spec;
    let values = json!(function.spec);
    let shown = |key: &str| match key.split('.').fold(&values, |table, part| &table[part]) {
        Value::Null => String::new(),
        Value::String(word) => word.clone(),
        number => number.to_string(),
    };
    html! {
        (revision_field(function))
        @for (key, label, if_empty) in NUMBERS {
            label title=(key) { (label) input name=(key) value=(shown(key)) placeholder=(if_empty); }
        }
        label.wide.check { input type="checkbox" name="public" checked[spec.public]; "Public: anyone may invoke it without a key, and the owner pays" }
        label.wide.check { input type="checkbox" name="close_old_versions" checked[spec.close_old_versions]; "Close old versions: invoking one by its number needs a grant" }
        label.wide {
            span { "Secrets of " (function.owner) " that it reads, separated by spaces" }
            input name="secrets" value=(spec.secrets.join(" "));
        }
        fieldset.wide.pairs {
            legend { "Environment. To remove a variable, clear its name" }
            @for (index, (name, value)) in pairs(&spec.env).enumerate() {
                label { span.unseen { "Variable " (index + 1) } input.code name={ "variable." (index) } value=(name) placeholder="NAME"; }
                label { span.unseen { "Value " (index + 1) } (textarea(&format!("value.{index}"), value.lines().count().clamp(1, 6), value)) }
            }
        }
        fieldset.wide.pairs {
            legend { "Variables whose values are secrets of " (function.owner) }
            @for (index, (name, secret)) in pairs(&spec.secret_env).enumerate() {
                label { span.unseen { "Environment name of secret " (index + 1) } input.code name={ "secret_variable." (index) } value=(name) placeholder="NAME"; }
                label { span.unseen { "Its secret " (index + 1) } input.code name={ "secret_value." (index) } value=(secret) placeholder="the secret's name, not its value"; }
            }
        }
        div.actions {
            button.primary { "Save and deploy" }
            small { "Other settings stay as they are." @if spec.image.is_some() { " If the image's tag has moved, the new image is used." } }
        }
    }
}

/// With empty rows for new variables.
fn pairs(variables: &BTreeMap<String, String>) -> impl Iterator<Item = (&str, &str)> {
    variables.iter().map(|(name, value)| (name.as_str(), value.as_str())).chain([("", ""); EMPTY_VARIABLES])
}

pub(super) async fn save(
    Path(function): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    let function = unchanged(&visitor, &function, &fields).await?;
    put(&visitor, &function.name, function.version, &changed(&function.spec, &fields)?, PAGE).await
}

fn changed(spec: &FunctionSpec, fields: &Fields) -> Result<FunctionSpec, Failure> {
    let mut values = json!(spec);
    for (key, label, _) in NUMBERS {
        let (table, name) = match key.split_once('.') {
            Some((table, name)) => (&mut values[table], name),
            None => (&mut values, key),
        };
        let table = table.as_object_mut().expect("a spec has all of these tables");
        match fields.text(key) {
            // The parser fills in the default, which may depend on other settings.
            "" => table.remove(name),
            "adaptive" if label.contains("adaptive") => table.insert(name.into(), json!(KeepAlive::ADAPTIVE)),
            _ => table.insert(name.into(), json!(fields.number::<u32>(key, label)?)),
        };
    }
    let secrets = fields.text("secrets").split([' ', ',']).filter(|name| !name.is_empty());
    let mut changed: FunctionSpec = serde_json::from_value(values).map_err(Failure::bad_request)?;
    changed.public = fields.is_checked("public");
    changed.close_old_versions = fields.is_checked("close_old_versions");
    changed.secrets = secrets.map(str::to_owned).collect();
    changed.env = environment(&spec.env, fields, "")?;
    // The form of an earlier release has no such fields.
    if fields.0.contains_key("secret_variable.0") {
        changed.secret_env = environment(&spec.secret_env, fields, "secret_")?;
    }
    Ok(changed)
}

fn environment(
    before: &BTreeMap<String, String>,
    fields: &Fields,
    prefix: &str,
) -> Result<BTreeMap<String, String>, Failure> {
    let mut env = BTreeMap::new();
    for index in fields.0.keys().filter_map(|field| field.strip_prefix(prefix)?.strip_prefix("variable.")) {
        let name = fields.text(&format!("{prefix}variable.{index}"));
        let value = fields.lines(&format!("{prefix}value.{index}"));
        // A browser changes the line ends even of a value that nobody has touched.
        let kept = before.get(name).filter(|old| old.replace("\r\n", "\n").replace('\r', "\n") == value);
        if !name.is_empty() && env.insert(name.to_owned(), kept.cloned().unwrap_or(value)).is_some() {
            return Err(Failure::bad_request(format!("the variable `{name}` is there twice")));
        }
    }
    Ok(env)
}

pub(super) async fn replace(
    Path(function): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    let mut spec: FunctionSpec = serde_json::from_str(&fields.lines("spec"))
        .map_err(|why| Failure::bad_request(format!("the spec is not valid: {why}")))?;
    let function = unchanged(&visitor, &function, &fields).await?;
    spec.update_default_max(&function.spec);
    put(&visitor, &function.name, function.version, &spec, PAGE).await
}

pub(super) async fn delete(
    Path(function): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    fields.must_confirm(&function)?;
    visitor.delete(&format!("{}?force=true", api_path(&function)?)).await?;
    Ok(done(&visitor, "/ui/", &format!("The function {function} is deleted.")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_maximum_gets_the_default_for_the_functions_volumes() {
        for (volumes, max) in [(json!([]), 10), (json!([{"name": "data", "path": "data"}]), 1)] {
            let spec: FunctionSpec =
                serde_json::from_value(json!({"volumes": volumes, "scaling": {"max": 5}})).unwrap();
            assert_eq!(changed(&spec, &Fields(BTreeMap::new())).unwrap().scaling.max, max, "{volumes}");
        }
    }
}
