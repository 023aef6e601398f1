//! `flap`: a partition that starts and ends several times a second, as with a loose cable.

use std::time::Duration;

use super::links::{LinkFaultSpec, around};
use crate::cluster::network::Impairment;

pub(super) const FLAP: LinkFaultSpec = LinkFaultSpec::new("flap", (1_500, 8_000), impairment, around);

/// Close to the election timeout.
fn impairment(choice: u64) -> Impairment {
    Impairment::Flap(Duration::from_millis(200 + (choice >> 8) % 600))
}
