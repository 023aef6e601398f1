//! Reads JSON that has more than a type can hold, such as the response of a newer node.
//!
//! The API's types refuse unknown fields and variants, because nodes read requests with them. This deserializer hides
//! unknown fields from a type, and gives it a substitute for an unknown variant. Values of a wrong type are still errors.

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, IntoDeserializer, Visitor};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};
use serde_json::{Error, Map, Value};

use crate::{Action, CallState, KeepAlive};

/// Serde buffers the fields of a `#[serde(flatten)]` member, so read such a member with a call of its own.
pub fn read<T: DeserializeOwned>(json: &Value) -> Result<T, Error> {
    T::deserialize(Lenient(json.clone()))
}

/// The variant that replaces an unknown one. The first variant of most enums is their default.
fn substitute(name: &str, variants: &'static [&'static str]) -> &'static str {
    match name {
        // Never `not_started`, which would allow a retry.
        "InvocationState" => "unknown",
        "Grain" => "total",
        "WebhookScheme" => "standard",
        _ => variants.first().copied().unwrap_or_default(),
    }
}

/// Handles the unknown values of a struct for which one substitute per enum would be wrong.
fn repair(name: &str, fields: &mut Map<String, Value>) {
    match name {
        // A substitute would show a permission that the account lacks.
        "Grant" | "AccountGrant" => {
            if let Some(Value::Array(actions)) = fields.get_mut("actions") {
                actions.retain(|action| !is_unknown::<Action>(action));
            }
        }
        "Scaling" => fields.retain(|name, value| {
            !matches!(name.as_str(), "keep_alive_ms" | "sleep_after_ms") || !is_unknown::<KeepAlive>(value)
        }),
        // So that nobody waits for an invocation that has ended.
        "InvocationStatus"
            if fields.get("state").is_some_and(is_unknown::<CallState>)
                && fields.get("ended_at").is_some_and(Value::is_string) =>
        {
            fields.insert("state".to_owned(), "failed".into());
        }
        _ => {}
    }
}

/// Whether a value has the form of a variant, but is none of `T`.
fn is_unknown<T: DeserializeOwned>(value: &Value) -> bool {
    (value.is_string() || value.is_object()) && <T as Deserialize>::deserialize(value).is_err()
}

struct Lenient(Value);

impl<'de> Deserializer<'de> for Lenient {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Array(items) => {
                SeqDeserializer::new(items.into_iter().map(Lenient)).deserialize_any(visitor)
            }
            Value::Object(fields) => {
                let fields = fields.into_iter().map(|(name, value)| (name, Lenient(value)));
                MapDeserializer::new(fields).deserialize_any(visitor)
            }
            scalar => scalar.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        mut self,
        name: &'static str,
        known: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if let Value::Object(fields) = &mut self.0 {
            fields.retain(|field, _| known.contains(&field.as_str()));
            repair(name, fields);
        }
        self.deserialize_any(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let tag = match &self.0 {
            Value::String(tag) => Some(tag),
            Value::Object(fields) => fields.keys().next(),
            _ => None,
        };
        let is_new = tag.is_some_and(|tag| !variants.contains(&tag.as_str()));
        let value = if is_new { substitute(name, variants).into() } else { self.0 };
        value.deserialize_enum(name, variants, visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map identifier ignored_any
    }
}

impl IntoDeserializer<'_, Error> for Lenient {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}
