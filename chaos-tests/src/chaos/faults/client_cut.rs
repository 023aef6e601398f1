//! `client-cut`: clients cannot reach the targeted nodes; nodes can still reach each other.

use super::Target;
use super::links::LinkFaultSpec;
use crate::cluster::network::{CLIENTS, Impairment, Link};

pub(super) const CLIENT_CUT: LinkFaultSpec = LinkFaultSpec {
    isolates_guests: false,
    ..LinkFaultSpec::new("client-cut", (300, 6_000), |_| Impairment::Cut, links)
};

fn links(target: &Target, _all: &[u64]) -> Vec<Link> {
    target.nodes.iter().flat_map(|node| Link::between(*node, CLIENTS)).collect()
}
