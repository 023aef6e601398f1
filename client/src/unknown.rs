//! What a newer node has sent and this client does not know: it is reported, and kept when a resource is updated.

use std::collections::BTreeSet;

use muster_api::{FunctionSpec, view};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Client, Error};

/// The most entries that a client keeps, because a program may never take them.
const UNKNOWN_MAX: usize = 64;

/// A field or value of a response that this version of the client does not know.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Unknown {
    /// The field was left out. `path` has the names that lead to it, such as `spec.scaling.burst`.
    Field { path: String },
    /// The caller got `substitute` instead of `value`. Both are JSON.
    Value { path: String, value: String, substitute: String },
}

impl Client {
    /// What this client and its clones did not know in responses since the last call, at most 64 entries. New fields that
    /// only nodes write may be missing from the list.
    pub fn take_unknown(&self) -> Vec<Unknown> {
        std::mem::take(&mut *self.transport.unknown.entries.lock()).into_iter().collect()
    }
}

#[derive(Debug, Default)]
pub(crate) struct UnknownLog {
    entries: Mutex<BTreeSet<Unknown>>,
    /// The functions whose spec did not fit into the [`FunctionSpec`] that the program got.
    read_in_part: Mutex<BTreeSet<String>>,
}

impl UnknownLog {
    pub(crate) fn note_read(&self, function: &Value) {
        let name = function["name"].as_str().unwrap_or_default();
        match <FunctionSpec as Deserialize>::deserialize(&function["spec"]) {
            Ok(_) => self.read_in_part.lock().remove(name),
            Err(_) => self.read_in_part.lock().insert(name.to_owned()),
        };
    }

    pub(crate) fn was_read_in_part(&self, function: &str) -> bool {
        self.read_in_part.lock().contains(function)
    }

    /// Records where the JSON that was `sent` differs from the value that was `read` from it.
    pub(crate) fn record(&self, sent: &Value, read: &impl Serialize) {
        if let Ok(read) = serde_json::to_value(read) {
            compare("", sent, &read, &mut self.entries.lock());
        }
    }
}

fn compare(path: &str, sent: &Value, read: &Value, found: &mut BTreeSet<Unknown>) {
    match (sent, read) {
        _ if found.len() >= UNKNOWN_MAX => {}
        (Value::Object(sent), Value::Object(read)) => {
            for (name, value) in sent {
                let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
                match read.get(name) {
                    Some(read) => compare(&path, value, read, found),
                    None if is_unset(value) || found.len() >= UNKNOWN_MAX => {}
                    None => {
                        found.insert(Unknown::Field { path });
                    }
                }
            }
        }
        (Value::Array(sent), Value::Array(read)) if sent.len() == read.len() => {
            sent.iter().zip(read).for_each(|(sent, read)| compare(path, sent, read, found));
        }
        // A whole number may have been read as a float.
        _ if sent == read || sent.is_number() => {}
        _ => {
            let value = sent.to_string();
            let substitute = read.to_string();
            found.insert(Unknown::Value { path: path.to_owned(), value, substitute });
        }
    }
}

/// The API's types omit such values when they are serialized.
fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_unset),
        _ => false,
    }
}

/// The JSON that a node has `sent`, with the changes that `change` makes to the value that was `read` from it.
pub(crate) fn updated<T: Serialize>(
    mut sent: Value,
    mut read: T,
    change: impl FnOnce(&mut T),
) -> Result<Value, Error> {
    let json =
        |value: &T| serde_json::to_value(value).map_err(|e| Error::invalid("the request", e.to_string()));
    let before = json(&read)?;
    change(&mut read);
    view::merge(&mut sent, &before, &json(&read)?);
    Ok(sent)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_update_changes_only_what_the_caller_has_changed() {
        let sent = json!({"a": 1, "new": 2, "kind": "new", "list": [{"n": 1, "new": 3}, {"n": 2, "new": 4}]});
        let read = json!({"a": 1, "kind": "old", "list": [{"n": 1}, {"n": 2}], "default": 5});
        for (field, value, want) in [
            ("a", json!(1), json!(1)),
            ("a", json!(7), json!(7)),
            ("kind", json!("other"), json!("other")),
            ("default", json!(6), json!(6)),
            ("list", json!([{"n": 2}]), json!([{"n": 2, "new": 4}])),
            ("list", json!([{"n": 9}, {"n": 2}]), json!([{"n": 9, "new": 3}, {"n": 2, "new": 4}])),
            ("list", json!([{"n": 9}]), json!([{"n": 9}])),
        ] {
            let mut expected = sent.clone();
            expected[field] = want;
            assert_eq!(updated(sent.clone(), read.clone(), |read| read[field] = value).unwrap(), expected);
        }
        let removed = updated(sent, read, |read| drop(read.as_object_mut().unwrap().remove("a"))).unwrap();
        assert_eq!((removed.get("a"), &removed["new"]), (None, &json!(2)));
    }

    #[test]
    fn the_log_is_limited() {
        let log = UnknownLog::default();
        let sent: serde_json::Map<_, _> = (0..1000).map(|n| (n.to_string(), json!(n))).collect();
        log.record(&sent.into(), &json!({}));
        assert_eq!(log.entries.lock().len(), UNKNOWN_MAX);
    }
}
