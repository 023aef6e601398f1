//! `delay`: each packet between the targeted nodes and the others is delayed by a random time, from 20 ms up to at most
//! 300 ms.
//!
//! `wan`: a round trip takes 150 ms, for long enough to check that the cluster works with that.

use std::time::Duration;

use super::links::{LinkFaultSpec, around};
use crate::cluster::network::Impairment;

pub(super) const DELAY: LinkFaultSpec = LinkFaultSpec::new("delay", (1_000, 8_000), impairment, around);

pub(super) const WAN: LinkFaultSpec = LinkFaultSpec::new(
    "wan",
    (12_000, 25_000),
    |_| Impairment::Delay { least: Duration::from_millis(70), most: Duration::from_millis(80) },
    around,
);

fn impairment(choice: u64) -> Impairment {
    let most_ms = 40 + (choice >> 8) % 261;
    Impairment::Delay { least: Duration::from_millis(20), most: Duration::from_millis(most_ms) }
}
