//! `no-connects`: the targeted nodes accept no new connections from the others. Attempts are refused or time out, depending
//! on the plan. Open connections stay, and so do the reports of these nodes.

use super::Target;
use super::links::{LinkFaultSpec, around};
use crate::cluster::network::{Impairment, Link};

pub(super) const NO_CONNECTS: LinkFaultSpec = LinkFaultSpec::lasting("no-connects", impairment, links);

fn impairment(choice: u64) -> Impairment {
    if (choice >> 8).is_multiple_of(2) { Impairment::RefuseConnects } else { Impairment::LoseConnects }
}

fn links(target: &Target, all: &[u64]) -> Vec<Link> {
    around(target, all).into_iter().filter(|link| target.nodes.contains(&link.to)).collect()
}
