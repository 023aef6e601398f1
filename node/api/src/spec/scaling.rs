//! The tables of a spec that say how many instances run, and how many requests wait for them.

use std::fmt;

use serde::de::{self, Deserializer, Unexpected, Visitor};
use serde::{Deserialize, Serialize};

use crate::spec::printed::{Printed, printed};

/// When instances are launched and stopped. A version that is invoked by its number or an alias is scaled separately:
/// `max` applies to each version, and `min` to each version with a share of an alias.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Scaling {
    /// The number of instances that are kept even without requests: 0 to `max`.
    pub min: u32,
    /// The maximum number of instances: 1 to 1,000. With a volume that is not `shared`, the default is 1, or `min` if that is
    /// higher. With `tenants`, it is how many of them may have an instance, and the default is 100.
    #[serde(default = "absent_max", deserialize_with = "given_max")]
    pub max: u32,
    /// How many instances may be starting at the same time: 1 to 1,000. If absent, as many as are ready, and at least
    /// 10.
    pub step: Option<u32>,
    /// The utilization that the autoscaler aims for, as the fraction of request slots or CPU in use, whichever is higher:
    /// 0.001 to 1. A lower value gives fewer cold starts for more instance time.
    pub target_utilization: f64,
    /// The window over which utilization is averaged, in milliseconds: 500 to 3,600,000. Demand must stay lower for
    /// this long before the function is scaled down.
    pub window_ms: u64,
    /// How long the function may be idle before it is scaled to zero, or to `min`. If adaptive, the start-up time counts too
    /// when instances sleep; otherwise they stop when no request is expected soon, and are prewarmed before the next one.
    pub keep_alive_ms: KeepAlive,
    /// How long an instance may be idle before it sleeps: it is frozen and paged out until the next request, or until
    /// `keep_alive_ms` stops it. Instances within `min` sleep too. If absent, instances never sleep. If adaptive, the last one
    /// stays awake through the short pauses that are usual, for at least 2 s, and for 10 s until enough idle times are known.
    /// The others sleep after 2 s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sleep_after_ms: Option<KeepAlive>,
}

printed!(Scaling; shown: min, max, step, target_utilization, window_ms, keep_alive_ms, sleep_after_ms);

impl Default for Scaling {
    fn default() -> Self {
        Scaling {
            min: 0,
            max: 10,
            step: None,
            target_utilization: 0.7,
            window_ms: 60_000,
            keep_alive_ms: KeepAlive::Millis(300_000),
            sleep_after_ms: None,
        }
    }
}

/// Stands for an absent `max` while a spec is parsed, because its default depends on the spec's volumes.
pub(crate) const ABSENT_MAX: u32 = u32::MAX;

impl Scaling {
    pub(crate) fn absent() -> Self {
        Scaling { max: ABSENT_MAX, ..Scaling::default() }
    }
}

fn absent_max() -> u32 {
    ABSENT_MAX
}

fn given_max<'de, D: Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
    match u32::deserialize(from)? {
        ABSENT_MAX => Err(de::Error::invalid_value(Unexpected::Unsigned(ABSENT_MAX.into()), &"1 to 1,000")),
        max => Ok(max),
    }
}

/// An idle time after which instances sleep or stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(untagged)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum KeepAlive {
    /// A fixed time in milliseconds: 0 to 2,592,000,000 (30 days).
    Millis(u64),
    /// Learned from the function's past idle times.
    Named(NamedKeepAlive),
}

impl Printed for KeepAlive {}

impl KeepAlive {
    pub const ADAPTIVE: KeepAlive = KeepAlive::Named(NamedKeepAlive::Adaptive);
}

impl From<u64> for KeepAlive {
    fn from(millis: u64) -> Self {
        KeepAlive::Millis(millis)
    }
}

/// Written by hand, because the derived error does not say which values are valid.
impl<'de> Deserialize<'de> for KeepAlive {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Expected;

        impl Visitor<'_> for Expected {
            type Value = KeepAlive;

            fn expecting(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
                to.write_str("a number of milliseconds or \"adaptive\"")
            }

            fn visit_u64<E: de::Error>(self, millis: u64) -> Result<KeepAlive, E> {
                Ok(KeepAlive::Millis(millis))
            }

            fn visit_i64<E: de::Error>(self, millis: i64) -> Result<KeepAlive, E> {
                let negative = |_| E::invalid_value(Unexpected::Signed(millis), &self);
                u64::try_from(millis).map(KeepAlive::Millis).map_err(negative)
            }

            fn visit_str<E: de::Error>(self, word: &str) -> Result<KeepAlive, E> {
                match word {
                    "adaptive" => Ok(KeepAlive::ADAPTIVE),
                    _ => Err(E::invalid_value(Unexpected::Str(word), &self)),
                }
            }
        }

        from.deserialize_any(Expected)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum NamedKeepAlive {
    Adaptive,
}

/// The queue of requests that wait for an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Queue {
    /// The maximum number of waiting requests on each node: 0 to 100,000. Further requests return 429, except that
    /// accounts with fewer waiting requests still get places. 0 also refuses the request that would start the first
    /// instance.
    pub max_waiting: u32,
    /// How long a request may wait for a slot before it returns 429, in milliseconds: 1 to 86,400,000. The start of an instance
    /// extends it. If absent, a third of `timeout_ms`, which applies only if the queue keeps growing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_wait_ms: Option<u64>,
}

printed!(Queue; shown: max_waiting, max_wait_ms);

impl Default for Queue {
    fn default() -> Self {
        Queue { max_waiting: 1000, max_wait_ms: None }
    }
}
