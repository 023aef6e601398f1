//! `partition`: the targeted nodes and the others cannot communicate. If all are targeted, no two nodes can. Clients still
//! reach every node.

use super::links::{LinkFaultSpec, around};
use crate::cluster::network::Impairment;

pub(super) const PARTITION: LinkFaultSpec =
    LinkFaultSpec::new("partition", (300, 12_000), |_| Impairment::Cut, around);
