//! `large-packets`: large packets from the targeted nodes are lost, or those to them, or both. Heartbeats still pass.

use super::Target;
use super::links::{LinkFaultSpec, around};
use crate::cluster::network::{Impairment, Link};

pub(super) const LARGE_PACKETS: LinkFaultSpec = LinkFaultSpec::lasting("large-packets", impairment, links);

/// The smallest MTU of IPv4, or that of a tunnel.
fn impairment(choice: u64) -> Impairment {
    Impairment::LoseLarger { bytes: if (choice >> 8).is_multiple_of(2) { 576 } else { 1_400 } }
}

fn links(target: &Target, all: &[u64]) -> Vec<Link> {
    let is_broken = |link: &Link| match (target.choice >> 9) % 3 {
        0 => target.nodes.contains(&link.from),
        1 => target.nodes.contains(&link.to),
        _ => true,
    };
    around(target, all).into_iter().filter(is_broken).collect()
}
