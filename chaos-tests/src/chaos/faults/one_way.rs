//! `one-way`: packets from the targeted nodes to the others are lost, but packets in the other direction arrive; or the
//! opposite, depending on the plan. TCP connections break in both directions, but some data may have arrived before.

use super::Target;
use super::links::{LinkFaultSpec, pairs};
use crate::cluster::network::{Impairment, Link};

pub(super) const ONE_WAY: LinkFaultSpec =
    LinkFaultSpec::new("one-way", (300, 8_000), |_| Impairment::Cut, links);

fn links(target: &Target, all: &[u64]) -> Vec<Link> {
    let outwards = (target.choice >> 8).is_multiple_of(2);
    let link = |(node, other)| {
        if outwards { Link { from: node, to: other } } else { Link { from: other, to: node } }
    };
    pairs(target, all).into_iter().map(link).collect()
}
