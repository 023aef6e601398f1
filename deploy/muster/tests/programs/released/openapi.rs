//! Compares OpenAPI documents. The names of schemas and operations count, because generated clients use them.

use serde_json::{Value, json};

use crate::node::Fixture;

#[test]
fn released_routes_and_fields_stay() {
    let (_node, url, _) = Fixture::serving();
    let fetch = async { muster_client::Client::new([url], None)?.openapi().await };
    let document = tokio::runtime::Runtime::new().unwrap().block_on(fetch).unwrap();
    super::check("openapi.json", &format!("{document}\n"), |released, present| {
        let mut used: Value = released.parse().unwrap();
        let schemas = used["components"]["schemas"].as_object_mut().unwrap();
        schemas.retain(|name, _| released.contains(&format!("/schemas/{name}\"")));
        breaks(&used, &present.parse().unwrap(), "")
    });
}

#[test]
fn breaks_are_told_from_additions() {
    let released = json!({
        "parameters": [{ "name": "a" }],
        "request": { "additionalProperties": false, "description": "Old." },
        "response": { "required": ["a"], "properties": { "description": { "type": ["string", "null"] } } },
        "role": { "type": "string", "enum": ["a", "b"], "default": "a" },
    });
    for (object, key, value, is_break) in [
        ("", "parameters", json!([{ "name": "b" }, { "name": "a" }]), false),
        ("", "parameters", json!([{ "name": "b", "required": true }, { "name": "a" }]), true),
        ("", "parameters", json!([{ "name": "b" }]), true),
        ("/request", "description", json!("New."), false),
        ("/request", "required", json!(["b"]), true),
        ("/response", "required", json!(["b", "a"]), false),
        ("/response", "required", json!([]), true),
        ("/response", "properties", json!({}), true),
        ("/response/properties", "b", json!({}), false),
        ("/response/properties/description", "type", json!(["string", "null", "integer"]), true),
        ("/role", "enum", json!(["c", "b", "a"]), false),
        ("/role", "enum", json!(["a"]), true),
        ("/role", "type", json!("integer"), true),
        ("/role", "default", json!("b"), true),
    ] {
        let mut present = released.clone();
        present.pointer_mut(object).unwrap()[key] = value;
        assert_eq!(!breaks(&released, &present, "").is_empty(), is_break, "{present}");
    }
}

fn breaks(released: &Value, present: &Value, at: &str) -> Vec<String> {
    let key = at.rsplit(' ').next().unwrap();
    match (released, present) {
        _ if released == present || at == " info" => Vec::new(),
        (Value::String(_), _) if matches!(key, "description" | "summary") => Vec::new(),
        (Value::Object(fields), Value::Object(_)) => {
            let changed =
                fields.iter().flat_map(|(key, old)| breaks(old, &present[key], &format!("{at} {key}")));
            let new = required(present).filter(|name| required(released).all(|old| old != *name));
            changed.chain(new.map(|name| format!("{at}: {name} has become required"))).collect()
        }
        // Other lists are sets, so each item is compared with the most similar one.
        (Value::Array(old), Value::Array(new)) if !new.is_empty() && !matches!(key, "type" | "default") => {
            let fewest = |old| new.iter().map(|new| breaks(old, new, at)).min_by_key(Vec::len).unwrap();
            old.iter().flat_map(fewest).collect()
        }
        _ => vec![format!("{at}: {released} has become {present}")],
    }
}

/// What a client must send for an operation or a schema. Only the schemas of requests refuse unknown fields.
fn required(object: &Value) -> impl Iterator<Item = &Value> {
    let items = |key: &str| object[key].as_array().into_iter().flatten();
    let fields = items("required").filter(|_| object["additionalProperties"] == false);
    let parameters = items("parameters").filter(|parameter| parameter["required"] == true);
    fields.chain(parameters.map(|parameter| &parameter["name"]))
}
