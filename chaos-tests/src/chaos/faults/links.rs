//! Shared by the faults of the network. A fault affects the packets on some links. A node is affected as soon as a packet
//! from or to it was lost or delayed.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use async_trait::async_trait;
use muster_testing::wait::until_within;
use parking_lot::{Mutex, MutexGuard};

use super::{Fault, FaultInfo, Impact, LASTING_MS, Layer, Prerequisite, Target, await_readyz};
use crate::Cluster;
use crate::cluster::network::{CLIENTS, Impairment, ImpairmentGuard, Link};

/// How much longer than planned a fault may last, so that a packet is affected. Even idle nodes send reports and usage.
const EFFECT_WITHIN: Duration = Duration::from_secs(5);

/// A fault that affects some links.
#[derive(Clone, Copy)]
pub(super) struct LinkFaultSpec {
    pub(super) info: FaultInfo,
    /// Chosen by the plan's random number.
    pub(super) impairment: fn(u64) -> Impairment,
    pub(super) links: fn(&Target, &[u64]) -> Vec<Link>,
    pub(super) affected_nodes: fn(&Target, &[u64]) -> Vec<u64>,
    /// Whether the targeted nodes also lose their links to temporary nodes.
    pub(super) isolates_guests: bool,
}

impl LinkFaultSpec {
    /// A fault that affects the targeted nodes.
    pub(super) const fn new(
        name: &'static str,
        span_ms: (u64, u64),
        impairment: fn(u64) -> Impairment,
        links: fn(&Target, &[u64]) -> Vec<Link>,
    ) -> Self {
        let info = FaultInfo::new(name, Layer::Network, span_ms).needing(Prerequisite::Network);
        LinkFaultSpec {
            info,
            impairment,
            links,
            affected_nodes: |target, _| target.nodes.clone(),
            isolates_guests: true,
        }
    }

    /// A fault that is alone, and lasts until the cluster must have got around it.
    pub(super) const fn lasting(
        name: &'static str,
        impairment: fn(u64) -> Impairment,
        links: fn(&Target, &[u64]) -> Vec<Link>,
    ) -> Self {
        let spec = Self::new(name, LASTING_MS, impairment, links);
        LinkFaultSpec { info: spec.info.alone(), isolates_guests: false, ..spec }
    }
}

pub(super) fn fault(of: LinkFaultSpec) -> Box<dyn Fault> {
    Box::new(LinkFault { of, imposed: Mutex::default() })
}

/// The links in both directions between the targeted nodes and the others. If all are targeted, the links between all.
pub(super) fn around(target: &Target, all: &[u64]) -> Vec<Link> {
    pairs(target, all).into_iter().flat_map(|(node, other)| Link::between(node, other)).collect()
}

/// Each targeted node with each other node. If all are targeted, all pairs.
pub(super) fn pairs(target: &Target, all: &[u64]) -> Vec<(u64, u64)> {
    let others: Vec<u64> = all.iter().copied().filter(|node| !target.nodes.contains(node)).collect();
    let with = |node: u64| {
        if others.is_empty() {
            all.iter().copied().filter(|other| *other > node).collect()
        } else {
            others.clone()
        }
    };
    target.nodes.iter().flat_map(|node| with(*node).into_iter().map(|other| (*node, other))).collect()
}

struct LinkFault {
    of: LinkFaultSpec,
    imposed: Mutex<Option<ImpairmentGuard>>,
}

impl LinkFault {
    fn keep(&self, imposed: Option<ImpairmentGuard>) {
        *self.imposed() = imposed;
    }

    /// The nodes with a lost or delayed packet.
    fn affected_of(&self, nodes: &[u64]) -> Vec<u64> {
        let touched = self.imposed().as_ref().map(ImpairmentGuard::touched).unwrap_or_default();
        let affected =
            |node: &u64| touched.iter().any(|(link, n)| *n > 0 && [link.from, link.to].contains(node));
        nodes.iter().copied().filter(affected).collect()
    }

    fn imposed(&self) -> MutexGuard<'_, Option<ImpairmentGuard>> {
        self.imposed.lock()
    }
}

#[async_trait]
impl Fault for LinkFault {
    fn info(&self) -> &FaultInfo {
        &self.of.info
    }

    fn impact(&self, target: &Target, all: &[u64]) -> Impact {
        let among_nodes = |link: &Link| ![link.from, link.to].contains(&CLIENTS);
        let links = (self.of.links)(target, all);
        let pairs = links.iter().filter(|link| among_nodes(link));
        let pairs = pairs.map(|link| (link.from.min(link.to), link.from.max(link.to)));
        let severed: BTreeSet<(u64, u64)> = pairs.collect();
        Impact { nodes: (self.of.affected_nodes)(target, all), severed: severed.into_iter().collect() }
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        let all = cluster.numbers();
        let mut links = (self.of.links)(target, &all);
        // Otherwise temporary nodes would connect the partitioned ones.
        let guests = [&target.nodes[..], &cluster.guest_stations()].concat();
        if self.of.isolates_guests {
            links.extend((self.of.links)(target, &guests));
        }
        let imposed = cluster.network().impose((self.of.impairment)(target.choice), links, target.choice);
        self.keep(Some(imposed));
        // `affected` reports them later, because not every packet is lost.
        Ok(Vec::new())
    }

    async fn affected(&self, cluster: &Cluster, target: &Target) -> Vec<u64> {
        let affected_nodes = (self.of.affected_nodes)(target, &cluster.numbers());
        // A timeout is no error: the result has only the affected nodes.
        let _all = until_within("all nodes are affected", EFFECT_WITHIN, || async {
            ensure!(self.affected_of(&affected_nodes) == affected_nodes, "not yet");
            Ok(())
        })
        .await;
        self.affected_of(&affected_nodes)
    }

    async fn heal(&self, _cluster: &Cluster, _target: &Target) -> Result<()> {
        self.keep(None);
        Ok(())
    }

    async fn recover(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        for node in (self.of.affected_nodes)(target, &cluster.numbers()) {
            await_readyz(cluster, node).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targeted_nodes_lose_their_links() {
        let target =
            |nodes: &[u64]| Target { nodes: nodes.to_vec(), choice: 0, span: Duration::ZERO, context: None };
        for (nodes, all, want) in [
            (vec![2], vec![1, 2, 3], vec![(2, 1), (2, 3)]),
            (vec![1, 4], vec![1, 2, 3, 4], vec![(1, 2), (1, 3), (4, 2), (4, 3)]),
            (vec![1, 2, 3], vec![1, 2, 3], vec![(1, 2), (1, 3), (2, 3)]),
        ] {
            assert_eq!(pairs(&target(&nodes), &all), want, "{nodes:?} of {all:?}");
        }
    }
}
