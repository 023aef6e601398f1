//! How a later file, or a service with `extends`, changes what is there.

use serde_json::Value;

/// Lists that are one value.
const REPLACED: [&str; 3] = ["command", "entrypoint", "test"];
/// Lists with one entry for each `target`.
const MOUNTS: [&str; 3] = ["volumes", "secrets", "configs"];

/// `key` is the one that both values have.
pub(super) fn merge(base: &mut Value, over: Value, key: &str) {
    match (base, over) {
        (Value::Object(base), Value::Object(over)) => {
            for (key, value) in over {
                merge(base.entry(key.as_str()).or_insert(Value::Null), value, &key);
            }
        }
        (Value::Array(base), Value::Array(over)) if !REPLACED.contains(&key) => {
            for item in over {
                let is_mount = MOUNTS.contains(&key) && !item["target"].is_null();
                match base.iter().position(|old| *old == item || is_mount && old["target"] == item["target"])
                {
                    Some(at) => base[at] = item,
                    None => base.push(item),
                }
            }
        }
        (Value::Object(_) | Value::Array(_), Value::Null) if !REPLACED.contains(&key) => {}
        (base, over) => *base = over,
    }
}

pub(super) fn remove(value: &mut Value, keys: &[String]) {
    let Some((last, parents)) = keys.split_last() else { return };
    let parent = parents.iter().try_fold(value, |value, key| value.get_mut(key));
    if let Some(Value::Object(table)) = parent {
        table.remove(last);
    }
}

/// Of several mounts with one target, the last one counts.
pub(super) fn without_repeats(mounts: Value) -> Value {
    let mut kept = Value::Array(Vec::new());
    merge(&mut kept, mounts, "volumes");
    kept
}
