//! What a provider says about a person or service, and how rules name a part of it.

use std::collections::BTreeMap;

use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

/// The claims of a token, followed by those from other sources. The first source that has a claim decides.
#[derive(Clone, Debug)]
pub(super) struct Claims(Vec<Map<String, Value>>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Email {
    pub(super) address: String,
    pub(super) is_verified: bool,
}

impl Claims {
    pub(super) fn new(token: Map<String, Value>) -> Self {
        Claims(vec![token])
    }

    pub(super) fn add(&mut self, mut source: Map<String, Value>) {
        // It must not vouch for another address.
        if self.text("email").is_some_and(|email| source.get("email") != Some(&Value::String(email))) {
            source.remove("email_verified");
        }
        self.0.push(source);
    }

    pub(super) fn has(&self, name: &str) -> bool {
        !self.find(name).is_empty()
    }

    /// The value of a claim that is one string, number or boolean.
    pub(super) fn text(&self, name: &str) -> Option<String> {
        match self.find(name)[..] {
            [value] => text(value),
            _ => None,
        }
    }

    /// Only a source that has the address can say that it is verified.
    pub(super) fn email(&self) -> Option<Email> {
        let address = self.text("email")?;
        let with_address =
            |source: &&Map<String, Value>| source.get("email").and_then(text).as_ref() == Some(&address);
        let verified =
            self.0.iter().filter(with_address).find_map(|source| text(source.get("email_verified")?));
        Some(Email { address, is_verified: verified.as_deref() == Some("true") })
    }

    /// The values of a claim, which may be a list.
    pub(super) fn texts(&self, name: &str) -> impl Iterator<Item = String> {
        self.find(name).into_iter().flat_map(elements).filter_map(text)
    }

    fn find(&self, name: &str) -> Vec<&Value> {
        self.0.iter().map(|source| find(source, name)).find(|found| !found.is_empty()).unwrap_or_default()
    }
}

/// A dot leads into an object, or a list of objects. Names may contain dots themselves, as URLs and client ids do.
fn find<'a>(object: &'a Map<String, Value>, path: &str) -> Vec<&'a Value> {
    if let Some(value) = object.get(path).filter(|value| !value.is_null()) {
        return vec![value];
    }
    let mut found = Vec::new();
    for (dot, _) in path.match_indices('.') {
        let inner = object.get(&path[..dot]).into_iter().flat_map(elements).filter_map(Value::as_object);
        found.extend(inner.flat_map(|inner| find(inner, &path[dot + 1..])));
    }
    found
}

fn elements(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

pub(super) fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        // Some providers keep all numbers as floats, and write 42 as `42.0`.
        Value::Number(number) if number.is_f64() => number.as_f64().map(|number| number.to_string()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// Reads the `claims` of a rule. TOML turns `realm_access.roles = "a"` into nested tables.
pub(super) fn patterns<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<String, String>, D::Error> {
    let mut patterns = BTreeMap::new();
    let mut pending: Vec<_> = Map::deserialize(from)?.into_iter().collect();
    while let Some((name, value)) = pending.pop() {
        if let Some(table) = value.as_object().filter(|table| !table.is_empty()) {
            pending.extend(table.iter().map(|(inner, value)| (format!("{name}.{inner}"), value.clone())));
            continue;
        }
        let pattern = if patterns.contains_key(&name) { None } else { text(&value) };
        let pattern = pattern.ok_or_else(|| {
            D::Error::custom(format!(
                "the claim `{name}` needs one string, number or boolean; for several, write several rules"
            ))
        })?;
        patterns.insert(name, pattern);
    }
    Ok(patterns)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn object(value: &Value) -> Map<String, Value> {
        value.as_object().unwrap().clone()
    }

    #[test]
    fn a_name_finds_its_values() {
        let mut claims = Claims::new(object(&json!({
            "email": "a@acme.example",
            "groups": [],
            "team": null,
            "staff": 42.0,
            "https://acme.example/org": { "id": 9_007_199_254_740_993_u64 },
            "resource_access": { "muster.acme": { "roles": ["a", "b"] } },
            "sites": [{ "id": 1 }, { "id": 2 }],
            "a.b": "whole",
            "a": { "b": "nested" },
        })));
        claims.add(object(
            &json!({ "email": "b@acme.example", "email_verified": true, "groups": ["x"], "team": "t" }),
        ));
        for (name, expected) in [
            ("staff", "42"),
            ("https://acme.example/org.id", "9007199254740993"),
            ("resource_access.muster.acme.roles", "a b"),
            ("resource_access.muster.roles", ""),
            ("resource_access", ""),
            ("sites.id", "1 2"),
            ("a.b", "whole"),
            ("team", "t"),
            ("groups", ""),
            ("email", "a@acme.example"),
            ("email_verified", ""),
        ] {
            assert_eq!(claims.texts(name).collect::<Vec<_>>().join(" "), expected, "{name}");
        }
        assert_eq!(claims.text("sites.id"), None, "an account has one name");
    }

    #[test]
    fn an_address_is_verified_only_by_a_source_that_has_it() {
        for (token, user_info, is_verified) in [
            (json!({ "email": "a@x", "email_verified": true }), json!({}), true),
            (json!({ "email": "a@x", "email_verified": "true" }), json!({}), true),
            (json!({ "email": "a@x", "email_verified": "false" }), json!({}), false),
            (json!({ "email": "a@x" }), json!({}), false),
            (json!({ "email": "a@x" }), json!({ "email": "a@x", "email_verified": true }), true),
            (json!({ "email": "a@x" }), json!({ "email": "b@x", "email_verified": true }), false),
            (json!({ "email_verified": true }), json!({ "email": "a@x" }), false),
        ] {
            let mut claims = Claims::new(object(&token));
            claims.add(object(&user_info));
            assert_eq!(
                claims.email(),
                Some(Email { address: "a@x".into(), is_verified }),
                "{token} {user_info}"
            );
        }
    }
}
