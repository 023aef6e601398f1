//! Slow links and disks that are no fault: the cluster must work with them, with the default timeouts.

use std::time::Duration;

use muster_chaos::chaos::rng::Rng;
use muster_core::nodes::Condition;

use crate::host::Host;
use crate::network::{Conditions, Network};

/// A round trip of 150 ms. The network adds a millisecond in each direction.
pub const SLOW_LINKS: Conditions = Conditions { delay_ms: (72, 76), ..Conditions::CALM };
pub const SLOW_SYNC: Duration = Duration::from_millis(500);
/// The share of seeds with slowness, in percent.
const SLOW_SEEDS: u64 = 20;

/// What is slow in one run.
#[derive(Clone, Copy, Debug)]
pub struct Slowness {
    links: bool,
    disks: Disks,
    /// Whether it is there before the first start, or begins suddenly in a running cluster.
    pub from_start: bool,
}

#[derive(Clone, Copy, Debug)]
enum Disks {
    None,
    Of(u64),
    All,
}

impl Slowness {
    /// The slowness of a seed. Most have none, unless it is `forced`.
    pub fn of(seed: u64, founders: u64, forced: bool) -> Option<Slowness> {
        let mut rng = Rng::new(seed, 9_002);
        let is_slow = rng.chance(SLOW_SEEDS) || forced;
        let one = Disks::Of(rng.between(1, founders));
        let kinds = [(true, Disks::None), (false, one), (false, Disks::All), (true, one), (true, Disks::All)];
        let (links, disks) = *rng.pick(&kinds);
        is_slow.then_some(Slowness { links, disks, from_start: rng.chance(50) })
    }

    /// The fewest log entries to keep behind a snapshot. A single slow follower lags by two seconds of entries, and would
    /// otherwise install one snapshot after another. The default of `raft.keep_entries` is far above this.
    pub fn keep_entries_min(self) -> u64 {
        if matches!(self.disks, Disks::Of(_)) { 150 } else { 0 }
    }

    pub fn impose(self, hosts: &[Host], network: &Network) {
        if self.links {
            network.set_conditions(SLOW_LINKS);
        }
        let is_slow = |host: &&Host| match self.disks {
            Disks::None => false,
            Disks::Of(id) => host.id == id,
            Disks::All => true,
        };
        hosts.iter().filter(is_slow).for_each(|host| host.disk.set_barrier(SLOW_SYNC));
    }
}

/// The term, if all these hosts admit callers and agree on it, and none was declared down.
pub fn steady_term(hosts: &[Host], now_ms: u64) -> Result<u64, String> {
    let mut term = None;
    for host in hosts {
        let id = host.id;
        let state = host.admits_by(now_ms).ok_or_else(|| format!("node {id} has no permission lease"))?;
        if let Some((down, _)) = state.nodes.iter().find(|(_, node)| node.condition == Condition::Down) {
            return Err(format!("node {down} was declared down"));
        }
        let own = host.services().map(|services| services.consensus.leadership().borrow().current_term);
        if *term.get_or_insert(own) != own {
            return Err(format!("node {id} is in another term"));
        }
    }
    term.flatten().ok_or_else(|| "no node runs".to_owned())
}
