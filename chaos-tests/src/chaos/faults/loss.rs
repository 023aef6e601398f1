//! `loss`: 10 to 40 % of the packets between the targeted nodes and the others are lost.

use super::links::{LinkFaultSpec, around};
use crate::cluster::network::Impairment;

pub(super) const LOSS: LinkFaultSpec = LinkFaultSpec::new(
    "loss",
    (1_000, 8_000),
    |choice| Impairment::Lose { percent: 10 + (choice >> 8) % 31 },
    around,
);
