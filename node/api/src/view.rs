//! A type that holds only a part of a JSON document is a view of it. Not covered by the compatibility promise.

mod lenient;

pub use lenient::read;
use serde_json::Value;

/// Changes in `sent` what differs between `before` and `after`.
pub fn merge(sent: &mut Value, before: &Value, after: &Value) {
    match (sent, before, after) {
        _ if before == after => {}
        (Value::Object(sent), Value::Object(before), Value::Object(after)) => {
            sent.retain(|name, _| after.contains_key(name) || !before.contains_key(name));
            for (name, new) in after.iter().filter(|(name, new)| before.get(*name) != Some(*new)) {
                merge(sent.entry(name).or_insert(Value::Null), before.get(name).unwrap_or(&Value::Null), new);
            }
        }
        (Value::Array(sent), Value::Array(before), Value::Array(after)) if sent.len() == before.len() => {
            let item = |(at, new): (usize, &Value)| match origin(before, after, at) {
                Some(from) => {
                    let mut edited = sent[from].clone();
                    merge(&mut edited, &before[from], new);
                    edited
                }
                None => new.clone(),
            };
            *sent = after.iter().enumerate().map(item).collect();
        }
        (sent, ..) => sent.clone_from(after),
    }
}

/// The item of `before` that has become `after[at]`: an equal one, the one with its name, or the one in its place.
fn origin(before: &[Value], after: &[Value], at: usize) -> Option<usize> {
    let new = &after[at];
    let is_namesake = |old: &Value, new: &Value| old.get("name").is_some_and(|name| *name == new["name"]);
    let is_replaced = || {
        before.len() == after.len()
            && !after.iter().any(|new| *new == before[at] || is_namesake(&before[at], new))
    };
    match before.get(at) {
        Some(old) if old == new => Some(at),
        _ => before
            .iter()
            .position(|old| old == new || is_namesake(old, new))
            .or_else(|| is_replaced().then_some(at)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_a_view_lacks_stays_with_its_own_item() {
        let before = json!([{"name": "a"}, {"name": "b"}]);
        for (after, want) in [
            (json!([{"name": "b", "n": 1}]), json!([{"name": "b", "n": 1, "new": 2}])),
            (json!([{"name": "b"}, {"name": "c"}]), json!([{"name": "b", "new": 2}, {"name": "c"}])),
            (
                json!([{"name": "c"}, {"name": "b"}]),
                json!([{"name": "c", "new": 1}, {"name": "b", "new": 2}]),
            ),
        ] {
            let mut sent = json!([{"name": "a", "new": 1}, {"name": "b", "new": 2}]);
            merge(&mut sent, &before, &after);
            assert_eq!(sent, want);
        }
    }
}
