//! The workers in a spec.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::Printing;
use crate::spec::printed::{Printed, printed};

/// A process without a port that runs beside an app, with its code, variables, secrets and volumes. A list of strings stands for a
/// table with only a `command`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, remote = "Self")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Worker {
    /// An executable and its arguments. For an image, they replace `CMD`.
    pub command: Vec<String>,
    /// How many instances run: 0 to 1,000.
    #[serde(default = "one")]
    #[cfg_attr(feature = "openapi", schema(default = one))]
    pub count: u32,
    /// The memory of each instance, in MiB. If absent, that of the app.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_mb: Option<u32>,
    /// The time between SIGTERM and SIGKILL, in milliseconds. If absent, the app's `stop_grace_ms`, or else 30 seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_grace_ms: Option<u64>,
}

impl Worker {
    pub fn new(command: Vec<String>) -> Self {
        Worker { command, count: one(), memory_mb: None, stop_grace_ms: None }
    }
}

printed!(Worker; shown: count, memory_mb, stop_grace_ms; hidden: command);

impl Printed for BTreeMap<String, Worker> {
    fn at(path: &[&str]) -> Printing {
        match path {
            [] | [_] => Printing::Hidden,
            [_, rest @ ..] => {
                Some(Worker::at(rest)).filter(|it| *it == Printing::Shown).unwrap_or(Printing::Hidden)
            }
        }
    }
}

fn one() -> u32 {
    1
}

impl Serialize for Worker {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Worker::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Worker {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(EitherForm)
    }
}

/// Unlike an untagged enum, it names the field that is wrong.
struct EitherForm;

impl<'de> Visitor<'de> for EitherForm {
    type Value = Worker;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list with an executable and its arguments, or a table with a `command`")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, words: A) -> Result<Worker, A::Error> {
        let command = Vec::deserialize(SeqAccessDeserializer::new(words))?;
        Ok(Worker { command, count: one(), memory_mb: None, stop_grace_ms: None })
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Worker, A::Error> {
        Worker::deserialize(MapAccessDeserializer::new(fields))
    }
}
