//! The scheduler's rules for requests and hosts. Each node applies them to what it measures, and reports the same
//! measurements to the [`planner`](crate::planner).
//!
//! * [`admission`]: whether a request may wait, and whether it may still start;
//! * [`balance`]: which instance gets it;
//! * [`chains`]: what functions that invoke others must leave free;
//! * [`probes`]: what proves that an instance is sick;
//! * [`cpu`] and [`running`]: how busy an instance is, apart from its slots;
//! * [`launches`] and [`starts`]: how many instances a host starts at once.

pub mod admission;
pub mod balance;
pub mod chains;
pub mod cpu;
pub mod launches;
pub mod probes;
pub mod rereads;
pub mod running;
pub mod starts;

use crate::units::Millis;
use crate::version::Version;

/// A wait or a request of up to this length is not worth a launch, a wake or a look at other nodes, which take about as long.
pub const SHORT: Millis = Millis(20);

/// From this cluster version on, reports carry signals, and instances are drained for being sick or unevenly spread.
pub const SIGNALS_SINCE: Version = Version(8);
