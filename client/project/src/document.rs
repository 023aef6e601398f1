//! Looks values up in the manifests and lock files of other tools. A path has its keys separated by dots.

use std::path::Path;

use serde_json::Value;

use super::tools;
use crate::failure::Failure;

/// Empty if there is no such file.
pub(super) fn toml(path: &Path) -> Result<Value, Failure> {
    Ok(serde_json::to_value(tools::read_toml(path)?).unwrap_or_default())
}

/// Empty if there is no such file.
pub(super) fn json(path: &Path) -> Result<Value, Failure> {
    if !path.is_file() {
        return Ok(Value::Null);
    }
    serde_json::from_str(&tools::read(path)?)
        .map_err(|why| Failure::Usage(format!("in {}: {why}", path.display())))
}

pub(super) fn at<'a>(value: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('.').try_fold(value, |value, key| value.get(key))
}

pub(super) fn text<'a>(value: &'a Value, path: &str) -> Option<&'a str> {
    at(value, path)?.as_str()
}

pub(super) fn list<'a>(value: &'a Value, path: &str) -> std::slice::Iter<'a, Value> {
    at(value, path).map(one_or_many).unwrap_or_default()
}

pub(super) fn texts<'a>(value: &'a Value, path: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    list(value, path).filter_map(Value::as_str)
}

pub(super) fn entries<'a>(
    value: &'a Value,
    path: &str,
) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
    at(value, path).and_then(Value::as_object).into_iter().flatten()
}

pub(super) fn one_or_many(value: &Value) -> std::slice::Iter<'_, Value> {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice).iter()
}
