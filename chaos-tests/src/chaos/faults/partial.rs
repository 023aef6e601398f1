//! `partial`: two nodes cannot communicate with each other, but both can reach all others. A majority without one of them
//! still works.

use super::Target;
use super::links::LinkFaultSpec;
use crate::cluster::network::{Impairment, Link};

pub(super) const PARTIAL: LinkFaultSpec = LinkFaultSpec {
    affected_nodes,
    isolates_guests: false,
    ..LinkFaultSpec::new("partial", (300, 8_000), |_| Impairment::Cut, links)
};

fn links(target: &Target, all: &[u64]) -> Vec<Link> {
    pair(target, all).into_iter().flat_map(|[node, other]| Link::between(node, other)).collect()
}

fn affected_nodes(target: &Target, all: &[u64]) -> Vec<u64> {
    let mut both: Vec<u64> = pair(target, all).into_iter().flatten().collect();
    both.sort_unstable();
    both
}

/// The two nodes; `None` in a cluster of one.
fn pair(target: &Target, all: &[u64]) -> Option<[u64; 2]> {
    let node = *target.nodes.first()?;
    let others: Vec<u64> = all.iter().copied().filter(|other| *other != node).collect();
    let chosen = (target.choice >> 8).checked_rem(others.len() as u64)?;
    let other = others.get(usize::try_from(chosen).expect("a small number"))?;
    Some([node, *other])
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn one_pair_is_affected() {
        for (nodes, choice, all, want, affected_nodes) in [
            (vec![1], 0, vec![1, 2, 3], Some([1, 2]), vec![1, 2]),
            (vec![1], 1 << 8, vec![1, 2, 3], Some([1, 3]), vec![1, 3]),
            (vec![3], 1 << 8, vec![1, 2, 3], Some([3, 2]), vec![2, 3]),
            (vec![1, 2, 3], 0, vec![1, 2, 3], Some([1, 2]), vec![1, 2]),
            (vec![1], 5, vec![1], None, vec![]),
        ] {
            let target = Target { nodes, choice, span: Duration::ZERO, context: None };
            assert_eq!(pair(&target, &all), want);
            assert_eq!(super::affected_nodes(&target, &all), affected_nodes);
        }
    }
}
