//! The scaling policy of a function.

use serde::{Deserialize, Serialize};

use super::spec::within;
use super::{INSTANCES_MAX, InvalidSpec};
use crate::layout::Since;
use crate::units::Millis;

pub const WINDOW_MIN: Millis = Millis(500);
pub const WINDOW_MAX: Millis = Millis::from_secs(3600);
pub const KEEP_ALIVE_MAX: Millis = Millis::from_secs(30 * 24 * 3600);
/// The keep-alive time under [`KeepAlive::Adaptive`] until enough idle times are known. The large cloud providers use
/// about the same.
pub const KEEP_ALIVE_UNKNOWN: Millis = Millis::from_secs(600);

/// When instances are launched and stopped. See [`crate::autoscaler`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScalingPolicy {
    /// The number of instances that are kept even when idle.
    pub min: u32,
    /// The maximum number of instances.
    pub max: u32,
    /// The number of instances that may be starting at the same time. `None`: as many as are ready, but at least
    /// [`STEP_MIN`](crate::autoscaler::STEP_MIN).
    pub step: Option<u32>,
    /// The target utilization in thousandths (700 is 0.7).
    pub target_permille: u32,
    /// Utilization is averaged over this time. Instances are stopped only after demand was low for as long.
    pub window: Millis,
    pub keep_alive: KeepAlive,
    /// How long an idle instance is kept awake. `None`: instances never sleep. See [`crate::sleep`].
    #[serde(with = "Since::<6>")]
    pub sleep_after: Option<KeepAlive>,
}

/// How long the last instances of a function are kept without requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeepAlive {
    /// For a fixed time.
    Fixed(Millis),
    /// As long as previous idle times suggest that the next request comes soon. An instance is also launched shortly
    /// before a request is expected. See [`crate::idle_histogram`].
    Adaptive,
}

/// The defaults of the API.
impl Default for ScalingPolicy {
    fn default() -> Self {
        ScalingPolicy {
            min: 0,
            max: 10,
            step: None,
            target_permille: 700,
            window: Millis(60_000),
            keep_alive: KeepAlive::Fixed(Millis(300_000)),
            sleep_after: None,
        }
    }
}

impl ScalingPolicy {
    /// Whether the policy needs the function's idle times.
    pub fn is_adaptive(&self) -> bool {
        self.keep_alive == KeepAlive::Adaptive || self.sleep_after == Some(KeepAlive::Adaptive)
    }

    pub(super) fn validate(&self) -> Result<(), InvalidSpec> {
        within("scaling.max", u64::from(self.max), 1, u64::from(INSTANCES_MAX))?;
        within("scaling.min", u64::from(self.min), 0, u64::from(self.max))?;
        if let Some(step) = self.step {
            within("scaling.step", u64::from(step), 1, u64::from(INSTANCES_MAX))?;
        }
        within("scaling.target_utilization (in thousandths)", u64::from(self.target_permille), 1, 1000)?;
        within("scaling.window_ms", self.window.0, WINDOW_MIN.0, WINDOW_MAX.0)?;
        if let Some(KeepAlive::Fixed(span)) = self.sleep_after {
            within("scaling.sleep_after_ms", span.0, 0, KEEP_ALIVE_MAX.0)?;
        }
        match self.keep_alive {
            KeepAlive::Fixed(span) => within("scaling.keep_alive_ms", span.0, 0, KEEP_ALIVE_MAX.0),
            KeepAlive::Adaptive => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy() -> ScalingPolicy {
        ScalingPolicy {
            min: 1,
            max: 10,
            step: None,
            target_permille: 700,
            window: Millis(60_000),
            keep_alive: KeepAlive::Fixed(Millis(300_000)),
            sleep_after: None,
        }
    }

    #[test]
    fn bounds() {
        type Edit = fn(&mut ScalingPolicy);
        let rows: [(Option<&str>, Edit); 11] = [
            (None, |p| p.sleep_after = Some(KeepAlive::Fixed(Millis::ZERO))),
            (Some("scaling.sleep_after_ms"), |p| p.sleep_after = Some(KeepAlive::Fixed(Millis(u64::MAX)))),
            (None, |p| p.keep_alive = KeepAlive::Adaptive),
            (None, |p| p.step = Some(1)),
            (None, |p| p.step = Some(INSTANCES_MAX)),
            (Some("scaling.step"), |p| p.step = Some(0)),
            (Some("scaling.step"), |p| p.step = Some(INSTANCES_MAX + 1)),
            (Some("scaling.max"), |p| p.max = 0),
            (Some("scaling.max"), |p| p.max = u32::MAX),
            (Some("scaling.min"), |p| p.min = 11),
            (Some("scaling.keep_alive_ms"), |p| p.keep_alive = KeepAlive::Fixed(Millis(u64::MAX))),
        ];
        for (field, edit) in rows {
            let mut policy = policy();
            edit(&mut policy);
            assert_eq!(policy.validate().err().map(|e| e.field).as_deref(), field, "{policy:?}");
        }
    }
}
