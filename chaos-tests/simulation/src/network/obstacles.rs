//! Faults of single links, each in one direction. They last until [`Network::repair`].

use std::collections::BTreeSet;

use muster_chaos::chaos::rng::Rng;

use super::Network;

/// The largest message that passes a link which loses large packets.
const SMALL_BYTES_MAX: usize = 1_200;

/// Ordered pairs of hosts.
#[derive(Debug, Default)]
pub(super) struct Obstacles {
    cut: BTreeSet<(u64, u64)>,
    blocked: BTreeSet<(u64, u64)>,
    refused: BTreeSet<(u64, u64)>,
    narrow: BTreeSet<(u64, u64)>,
}

impl Obstacles {
    pub(super) fn loses(&self, from: u64, to: u64, bytes: usize) -> bool {
        self.cut.contains(&(from, to)) || bytes > SMALL_BYTES_MAX && self.narrow.contains(&(from, to))
    }

    pub(super) fn blocks(&self, caller: u64, target: u64) -> bool {
        self.loses(caller, target, 0) || self.blocked.contains(&(caller, target))
    }

    pub(super) fn refuses(&self, caller: u64, target: u64) -> bool {
        self.refused.contains(&(caller, target))
    }
}

impl Network {
    /// Loses everything from one host to another, including responses.
    pub fn cut(&self, from: u64, to: u64) {
        self.lock().obstacles.cut.insert((from, to));
    }

    /// The RPCs and connections that `from` begins hang. Those that `to` begins work.
    pub fn block_calls(&self, from: u64, to: u64) {
        self.lock().obstacles.blocked.insert((from, to));
    }

    /// Refuses the RPCs and new connections of `from`. Established connections go on.
    pub fn refuse_connections(&self, from: u64, to: u64) {
        self.lock().obstacles.refused.insert((from, to));
    }

    /// Loses large messages. In a connection, everything after such a message waits too.
    pub fn lose_large_packets(&self, from: u64, to: u64) {
        self.lock().obstacles.narrow.insert((from, to));
    }

    /// Gives a random share of these links a random fault each.
    pub fn break_some(&self, links: impl IntoIterator<Item = (u64, u64)>, rng: &mut Rng) {
        let faults =
            [Network::cut, Network::block_calls, Network::refuse_connections, Network::lose_large_packets];
        let percent = *rng.pick(&[15, 30, 60]);
        for (from, to) in links {
            if rng.chance(percent) {
                rng.pick(&faults)(self, from, to);
            }
        }
    }

    /// The faults of all links, for a failure message.
    pub fn describe(&self) -> String {
        format!("{:?}", self.lock().obstacles)
    }

    pub fn repair(&self) {
        self.lock().obstacles = Obstacles::default();
    }

    /// Whether a small request and its response pass.
    pub(crate) fn connects(&self, from: u64, to: u64) -> bool {
        let obstacles = &self.lock().obstacles;
        !(obstacles.blocks(from, to) || obstacles.refuses(from, to) || obstacles.loses(to, from, 0))
    }
}
