//! Gives each key one form: the long syntax, with absolute paths.

use std::path::{Component, Path, PathBuf};

use serde_json::{Map, Value, json};

use super::{Scope, merge, services};
use crate::detect::{capture, matches, regex};
use crate::document::one_or_many;

/// `[[HOST:]PUBLISHED:]FIRST[-LAST][/PROTOCOL]`
const PORT: &str = r"\A(?:.*:)?(\d+)(?:-(\d+))?(?:/(\w+))?\z";
/// `[SOURCE:]TARGET[:OPTIONS]`. A source may begin with a drive letter.
const MOUNT: &str = r"\A(?:((?:[A-Za-z]:\\|[A-Z]:/)?[^:]+):)??([^:]+)(?::([a-zA-Z,]*))?\z";
/// Quoted strings, escapes, and the operator at which Compose stops reading a command.
const COMMAND_TOKEN: &str = r#"'[^']*'|"(?:[^"\\]|\\[\s\S])*"|\\[\s\S]|((?:\s\d)?>|[;&|<])"#;

pub(super) fn lengthen(document: &mut Value, scope: &Scope) -> Result<(), String> {
    for (name, service) in services(document) {
        if service.is_null() {
            *service = json!({});
        }
        let keys = service.as_object_mut().ok_or_else(|| format!("`services.{name}` must be a mapping"))?;
        for (key, value) in keys.iter_mut().filter(|(_, value)| !value.is_null()) {
            *value = long_form(key, value, scope)
                .ok_or_else(|| format!("`services.{name}.{key}` is not valid"))?;
        }
    }
    for kind in ["secrets", "configs"] {
        let declared = document.get_mut(kind).and_then(Value::as_object_mut);
        for source in declared.into_iter().flat_map(Map::values_mut) {
            if let Some(file) = source["file"].as_str() {
                source["file"] = path_value(file, scope);
            } else if let Some(variable) = source["environment"].as_str() {
                source["content"] = json!(scope.variables.get(variable));
            }
        }
    }
    Ok(())
}

/// Without `.` and `..`. Links are not followed.
pub(super) fn absolute(path: &str, scope: &Scope) -> PathBuf {
    let joined = match (path.strip_prefix('~'), scope.variables.get("HOME")) {
        (Some(rest), Some(home)) => Path::new(home).join(rest.trim_start_matches('/')),
        _ => scope.dir.join(path),
    };
    let mut clean = PathBuf::new();
    for component in joined.components() {
        if component == Component::ParentDir {
            clean.pop();
        } else {
            clean.push(component);
        }
    }
    clean
}

fn long_form(key: &str, value: &Value, scope: &Scope) -> Option<Value> {
    match key {
        "environment" | "labels" => assignments(value, scope),
        "command" | "entrypoint" => match value.as_str() {
            Some(line) => words(line).map(Value::from),
            None => each(value, |word| text(word).map(Value::from)),
        },
        "expose" => each(value, |port| text(port).map(Value::from)),
        "build" => build(value, scope),
        "ports" => Some(one_or_many(value).map(ports).collect::<Option<Vec<_>>>()?.concat().into()),
        "volumes" => each(value, |entry| mount(entry, scope)).map(merge::without_repeats),
        "secrets" => each(value, |entry| file_mount(entry, "/run/secrets/")),
        "configs" => each(value, |entry| file_mount(entry, "/")),
        "env_file" => each(value, |entry| {
            let mut file = table(entry, "path")?;
            file["path"] = path_value(file["path"].as_str()?, scope);
            Some(file)
        }),
        "depends_on" => named(value, &json!({"condition": "service_started"})),
        "networks" => named(value, &Value::Null),
        "healthcheck" => {
            let mut check = table(value, "test")?;
            if let Some(line) = check["test"].as_str() {
                check["test"] = json!(["CMD-SHELL", line]);
            }
            Some(check)
        }
        _ => Some(value.clone()),
    }
}

fn each(list: &Value, long: impl Fn(&Value) -> Option<Value>) -> Option<Value> {
    one_or_many(list).map(long).collect::<Option<Vec<Value>>>().map(Value::Array)
}

fn text(scalar: &Value) -> Option<String> {
    match scalar {
        Value::String(text) => Some(text.clone()),
        // `1.0` becomes `1`.
        Value::Number(number) if number.is_f64() => number.as_f64().map(|number| number.to_string()),
        Value::Number(_) | Value::Bool(_) => Some(scalar.to_string()),
        _ => None,
    }
}

fn path_value(path: &str, scope: &Scope) -> Value {
    absolute(path, scope).to_string_lossy().into()
}

/// A mapping, for which a string is short if it has only `key`.
fn table(value: &Value, key: &str) -> Option<Value> {
    match value {
        Value::String(_) => Some(json!({key: value})),
        Value::Object(_) => Some(value.clone()),
        _ => None,
    }
}

/// A mapping, for which a list of names is short if each has the value `default`.
fn named(value: &Value, default: &Value) -> Option<Value> {
    if value.is_object() {
        return Some(value.clone());
    }
    let entries = value.as_array()?.iter().map(|name| Some((text(name)?, default.clone())));
    entries.collect::<Option<Map<String, Value>>>().map(Value::Object)
}

/// A name without a value gets that of the variable, or else null.
fn assignments(value: &Value, scope: &Scope) -> Option<Value> {
    let inherited = |name: &str| json!(scope.variables.get(name));
    let mut all = Map::new();
    if let Some(given) = value.as_object() {
        for (name, value) in given {
            all.insert(name.clone(), if value.is_null() { inherited(name) } else { text(value)?.into() });
        }
    } else {
        for entry in value.as_array()? {
            let entry = entry.as_str()?;
            match entry.split_once('=') {
                Some((name, value)) => all.insert(name.to_owned(), value.into()),
                None => all.insert(entry.to_owned(), inherited(entry)),
            };
        }
    }
    Some(all.into())
}

fn words(line: &str) -> Option<Vec<String>> {
    let operator = regex(COMMAND_TOKEN).captures_iter(line).find_map(|token| Some(token.get(1)?.start()));
    // Unlike a shell, Compose knows no comments. Text cannot have the character that stands in for their sign.
    let words = shlex::split(&line[..operator.unwrap_or(line.len())].replace('#', "\0"))?;
    Some(words.iter().map(|word| word.replace('\0', "#")).collect())
}

fn build(value: &Value, scope: &Scope) -> Option<Value> {
    let mut build = table(value, "context")?;
    if let Some(context) = build["context"].as_str().filter(|context| !matches("://|^git@", context)) {
        build["context"] = path_value(context, scope);
    }
    if !build["args"].is_null() {
        build["args"] = assignments(&build["args"], scope)?;
    }
    if !build["secrets"].is_null() {
        build["secrets"] = each(&build["secrets"], |entry| table(entry, "source"))?;
    }
    Some(build)
}

/// One entry for each port of a range.
fn ports(entry: &Value) -> Option<Vec<Value>> {
    if entry.is_object() {
        let mut port = entry.clone();
        port["target"] = text(&entry["target"])?.parse::<u16>().ok()?.into();
        return Some(vec![port]);
    }
    let short = text(entry)?;
    let parts = regex(PORT).captures(&short)?;
    let part = |index: usize| parts.get(index).map(|part| part.as_str());
    let first: u16 = part(1)?.parse().ok()?;
    let last: u16 = part(2).or(part(1))?.parse().ok()?;
    let protocol = part(3).unwrap_or("tcp").to_lowercase();
    // Of the host's side, it only matters whether that is its loopback.
    let host = capture(r"\A(127\.[\d.]+):|\A\[?(::1)\]?:", &short);
    let long = |target| match host {
        Some(host) => json!({"target": target, "protocol": protocol, "host_ip": host}),
        None => json!({"target": target, "protocol": protocol}),
    };
    Some((first..=last).map(long).collect())
}

fn mount(entry: &Value, scope: &Scope) -> Option<Value> {
    let mut mount = match entry.as_str() {
        None => table(entry, "target")?,
        Some(short) => {
            let parts = regex(MOUNT).captures(short)?;
            let source = parts.get(1).map(|source| source.as_str());
            let is_path = source.is_some_and(|source| matches(r"\A([./~\\]|\w:)", source));
            let mut mount = json!({"type": if is_path { "bind" } else { "volume" }, "target": &parts[2]});
            if let Some(source) = source {
                mount["source"] = source.into();
            }
            if parts.get(3).is_some_and(|options| options.as_str().split(',').any(|option| option == "ro")) {
                mount["read_only"] = true.into();
            }
            mount
        }
    };
    if mount["type"] == "bind" {
        mount["source"] = path_value(mount["source"].as_str()?, scope);
    }
    let target = mount["target"].as_str()?;
    mount["target"] = target.strip_suffix('/').filter(|rest| !rest.is_empty()).unwrap_or(target).into();
    Some(mount)
}

/// An entry of `secrets` or `configs`. A relative target is in `directory`.
fn file_mount(entry: &Value, directory: &str) -> Option<Value> {
    let mut mount = table(entry, "source")?;
    let target = mount["target"].as_str().or(mount["source"].as_str())?;
    if !target.starts_with('/') {
        mount["target"] = format!("{directory}{target}").into();
    }
    Some(mount)
}
