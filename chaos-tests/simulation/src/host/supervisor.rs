//! What follows when a supervised node ends by itself: a restart, as by systemd, or a rebuild if its data is wrong.
//!
//! The node's own checks find the wrong data, and a member's own rules admit the host again. The request to that member, with
//! the proof of membership, is not simulated.

use muster_core::ids::{NodeId, StoreId};
use muster_core::integrity::WrongData;
use muster_core::members::Addresses;
use muster_core::rebuild::Denial;
use muster_storage::Memory;
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::Host;
use crate::network::address;

/// The pause before a restart, and between two requests for a rebuild.
const PAUSE_MS: u64 = 1_000;
/// Above the number of hosts, so that no two stores have the same id.
const STORE_ID_STEP: u64 = 1_000;

#[derive(Debug)]
pub(super) enum Recovery {
    Restart { due_ms: u64 },
    Ask { due_ms: u64 },
    Asking(oneshot::Receiver<Result<NodeId, Denial>>),
}

impl Host {
    /// Gives a host that is down another disk, and supervises it from now on.
    pub fn replace_disk(&mut self, disk: Memory) {
        assert!(!self.is_up(), "host {} still runs", self.id);
        self.disk = disk;
        self.is_tampered = true;
        self.is_supervised = true;
        self.fresh_store.0 += STORE_ID_STEP;
    }

    pub(super) fn supervise(&mut self, now_ms: u64) {
        if !self.is_supervised {
            return;
        }
        let failed = std::mem::take(&mut self.disk_failed).then(|| "a sync has failed".to_owned());
        let Some(reason) = failed.or_else(|| self.ended()) else { return };
        let wrong = self.services().and_then(|services| services.consensus.wrong_data());
        // A rebuild would hide the bug that has lost the data.
        if wrong.is_some() && !self.is_tampered {
            return;
        }
        self.exits.push(reason);
        self.end(now_ms);
        self.recovery = Some(if self.config.raft.rebuild && wrong.is_some_and(WrongData::allows_rebuild) {
            Recovery::Ask { due_ms: now_ms }
        } else {
            Recovery::Restart { due_ms: now_ms + PAUSE_MS }
        });
    }

    fn next_store(&self) -> StoreId {
        StoreId(self.fresh_store.0 + STORE_ID_STEP)
    }

    /// Asks a member that this host reaches, and that has a quorum.
    fn ask_for_rebuild(&self, hosts: &[Host], now_ms: u64) -> Option<Recovery> {
        let member = hosts
            .iter()
            .find(|other| self.network.connects(self.id, other.id) && other.admits_by(now_ms).is_some())?;
        let services = member.services()?.clone();
        let first = NodeId(self.id);
        let store = self.next_store();
        let addresses = Addresses { http: address(self.id), peer: address(self.id) };
        let (respond, response) = oneshot::channel();
        member
            .spawn(async move { drop(respond.send(services.admit_rebuilt(first, store, addresses).await)) });
        Some(Recovery::Asking(response))
    }

    fn rebuild_as(&mut self, node: NodeId, now_ms: u64) {
        (self.node, self.fresh_store, self.disk) = (node.0, self.next_store(), self.disk.blank());
        self.containers.set_node(node.0);
        self.is_tampered = false;
        self.start(now_ms);
    }
}

/// Takes the next step for each host whose process has ended by itself.
pub(crate) fn recover(hosts: &mut [Host], now_ms: u64) {
    let ask_later = || Some(Recovery::Ask { due_ms: now_ms + PAUSE_MS });
    for at in 0..hosts.len() {
        let host = &mut hosts[at];
        match host.recovery.take() {
            Some(Recovery::Restart { due_ms }) if due_ms <= now_ms => host.start(now_ms),
            Some(Recovery::Ask { due_ms }) if due_ms <= now_ms => {
                hosts[at].recovery = hosts[at].ask_for_rebuild(hosts, now_ms).or_else(ask_later);
            }
            Some(Recovery::Asking(mut response)) => match response.try_recv() {
                Ok(Ok(node)) => host.rebuild_as(node, now_ms),
                Ok(Err(denial)) if denial.is_final() => host.exits.push(denial.to_string()),
                Ok(Err(_)) | Err(TryRecvError::Closed) => host.recovery = ask_later(),
                Err(TryRecvError::Empty) => host.recovery = Some(Recovery::Asking(response)),
            },
            waiting => host.recovery = waiting,
        }
    }
}
