//! Reads and writes a [`FullSpec`] as one object.
//!
//! Reading with `#[serde(flatten)]` would accept unknown fields, and lose the position of an error. So the additions are taken
//! out of the map while [`FunctionSpec`] reads it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::OnceLock;

use serde::de::value::StrDeserializer;
use serde::de::{self, DeserializeSeed, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, forward_to_deserialize_any, ser};

use super::FullSpec;
use crate::{FunctionSpec, Protocol};

const ADDED_FIELDS: [&str; 3] = ["secret_env", "release", "release_timeout_ms"];

#[derive(Default, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub(super) struct Additions {
    /// Environment variables whose values are the owner's secrets, at most 100: `{ DATABASE_URL = "db-url" }` names the secret
    /// `db-url`. The values must be UTF-8 without NUL, and may take 256 KiB together. Needs cluster version 10.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    secret_env: BTreeMap<String, String>,
    /// A shell command, such as `python manage.py migrate`, that runs in an instance of each new version before the version gets
    /// requests. If it fails, the previous version keeps serving. Needs cluster version 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    release: Option<String>,
    /// How long `release` may run, in milliseconds: 1 to 86,400,000. If absent, 10 minutes.
    #[serde(skip_serializing_if = "Option::is_none")]
    release_timeout_ms: Option<u64>,
}

/// The protocol between Muster and a function.
#[derive(Clone, Copy, Default, PartialEq, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename = "Protocol", rename_all = "lowercase")]
pub(super) enum FullProtocol {
    /// The function is an HTTP/1.1 server.
    #[default]
    Http,
    /// The function is an HTTP/2 server without TLS (prior knowledge), such as a gRPC server.
    H2c,
    /// The `command` is started for each request. It reads the request body from stdin and writes the response body to
    /// stdout.
    Stdio,
    /// The `command` keeps running and exchanges one line of JSON for each request and response.
    Lines,
    /// The function polls for requests with the AWS Lambda Runtime API.
    Lambda,
    /// The function is a worker without a port. `scaling.min` instances run, and at least one. Needs cluster version 10.
    None,
}

#[derive(Serialize)]
struct Joined<B> {
    #[serde(flatten)]
    base: B,
    #[serde(flatten)]
    additions: Additions,
}

impl Serialize for FullSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let additions = Additions {
            secret_env: self.secret_env.clone(),
            release: self.release.clone(),
            release_timeout_ms: self.release_timeout_ms,
        };
        if !self.is_worker {
            return Joined { base: &self.base, additions }.serialize(serializer);
        }
        let mut base = serde_json::to_value(&self.base).map_err(ser::Error::custom)?;
        base["protocol"] = "none".into();
        Joined { base, additions }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for FullSpec {
    fn deserialize<D: Deserializer<'de>>(inner: D) -> Result<Self, D::Error> {
        let mut taken = Taken::default();
        let mut base = FunctionSpec::deserialize(Filter { inner, taken: &mut taken })?;
        base.protocol = match taken.protocol {
            FullProtocol::Http | FullProtocol::None => Protocol::Http,
            FullProtocol::H2c => Protocol::H2c,
            FullProtocol::Stdio => Protocol::Stdio,
            FullProtocol::Lines => Protocol::Lines,
            FullProtocol::Lambda => Protocol::Lambda,
        };
        let Additions { secret_env, release, release_timeout_ms } = taken.additions;
        let is_worker = taken.protocol == FullProtocol::None;
        Ok(FullSpec { base, is_worker, secret_env, release, release_timeout_ms })
    }
}

#[derive(Default)]
struct Taken {
    known: Fields,
    seen: Vec<&'static str>,
    protocol: FullProtocol,
    additions: Additions,
}

/// Wraps the deserializer, then the visitor, and finally the map, from which it takes the additions.
struct Filter<'a, T> {
    inner: T,
    taken: &'a mut Taken,
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Filter<'_, D> {
    type Error = D::Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        inner: V,
    ) -> Result<V::Value, D::Error> {
        static ALL: OnceLock<Vec<&str>> = OnceLock::new();
        let all = ALL.get_or_init(|| fields.iter().copied().chain(ADDED_FIELDS).collect());
        self.taken.known = Fields(all);
        self.inner.deserialize_struct(name, all, Filter { inner, taken: self.taken })
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.inner.deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Filter<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    fn visit_map<A: MapAccess<'de>>(self, inner: A) -> Result<V::Value, A::Error> {
        self.inner.visit_map(Filter { inner, taken: self.taken })
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Filter<'_, A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, A::Error> {
        let Taken { known, seen, protocol, additions } = &mut *self.taken;
        while let Some(field) = self.inner.next_key_seed(*known)? {
            match field {
                _ if seen.contains(&field) => return Err(de::Error::duplicate_field(field)),
                "protocol" => *protocol = self.inner.next_value()?,
                "secret_env" => additions.secret_env = self.inner.next_value()?,
                "release" => additions.release = self.inner.next_value()?,
                "release_timeout_ms" => additions.release_timeout_ms = self.inner.next_value()?,
                _ => return seed.deserialize(StrDeserializer::new(field)).map(Some),
            }
            seen.push(field);
        }
        Ok(None)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        self.inner.next_value_seed(seed)
    }
}

/// Reads one of these names.
#[derive(Clone, Copy, Default)]
struct Fields(&'static [&'static str]);

impl<'de> DeserializeSeed<'de> for Fields {
    type Value = &'static str;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<&'static str, D::Error> {
        let name = String::deserialize(deserializer)?;
        self.0
            .iter()
            .copied()
            .find(|known| *known == name)
            .ok_or_else(|| de::Error::unknown_field(&name, self.0))
    }
}
