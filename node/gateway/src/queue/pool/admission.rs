//! Keeps the [`Backlog`]s of a pool.
//!
//! Hosts serve the requests of all nodes by age. So once one node refuses overdue requests, the others must too: their older
//! requests would take every slot. Polls, claims and their responses carry that news.

use std::collections::BTreeMap;

use muster_core::ids::{AccountName, InstanceId, NodeId};
use muster_core::load::admission::{Backlog, Wait};
use muster_core::units::Millis;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Pool, whole_ms};
use crate::messages::HostQueue;

/// For how long what another node has said holds. A little longer than a poll, which renews it.
pub(super) const HEARD_FOR: Millis = Millis::from_secs(3);

/// What a request waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Awaited {
    AnySlot,
    /// A slot of its session's instance, which may not be known yet.
    Session(Option<InstanceId>),
}

#[derive(Default)]
pub(super) struct Admission {
    backlogs: Mutex<BTreeMap<(AccountName, Awaited), Backlog>>,
    /// When a poll last said that an account's requests are refused.
    cuts: Mutex<BTreeMap<(AccountName, Awaited), Millis>>,
    /// When an instance on any node was last known to be loading its program again.
    loading_at: Mutex<Millis>,
}

/// A request in its backlog. Dropping it leaves the backlog.
pub(crate) struct Waiting<'a> {
    pool: &'a Pool,
    key: (AccountName, Awaited),
}

impl Pool {
    /// A time as the rules take it.
    pub(crate) fn clock(&self, at: Instant) -> Millis {
        Millis(whole_ms(at.duration_since(self.created_at)))
    }

    pub(crate) fn enter_backlog(&self, account: &AccountName, awaited: Awaited, now: Millis) -> Waiting<'_> {
        let key = (account.clone(), awaited);
        self.admission.backlogs.lock().entry(key.clone()).or_default().enter(now);
        Waiting { pool: self, key }
    }

    /// Whether this node refuses the overdue requests of an account.
    pub(crate) fn cuts(&self, account: &AccountName, awaited: Awaited) -> bool {
        self.admission.backlogs.lock().get(&(account.clone(), awaited)).is_some_and(Backlog::is_overloaded)
    }

    /// A node that polls this one does.
    pub(crate) fn note_cut(&self, account: &AccountName, awaited: Awaited) {
        self.admission.cuts.lock().insert((account.clone(), awaited), self.clock(Instant::now()));
        self.overflow(account, awaited);
    }

    /// Whether either does.
    pub(crate) fn is_cut(&self, account: &AccountName, awaited: Awaited) -> bool {
        self.cuts(account, awaited) || self.admission.cuts.lock().contains_key(&(account.clone(), awaited))
    }

    pub(crate) fn overflow(&self, account: &AccountName, awaited: Awaited) {
        if let Some(backlog) = self.admission.backlogs.lock().get_mut(&(account.clone(), awaited)) {
            backlog.overflow(self.clock(Instant::now()));
        }
    }

    /// For the response to a poll that has left the queue.
    pub(crate) fn host_queue(&self, account: &AccountName) -> HostQueue {
        let is_cut = self.is_cut(account, Awaited::AnySlot);
        let blocked = self.blocked_here(self.clock(Instant::now()));
        HostQueue { waiting: 0, is_cut, blocked, is_loading: self.is_loading() }
    }

    /// That is a start too, which the replicated state does not show.
    pub(crate) fn loading_at(&self, now: Millis) -> Millis {
        self.note_loading(self.is_loading(), now)
    }

    fn note_loading(&self, is_loading: bool, now: Millis) -> Millis {
        let mut loading_at = self.admission.loading_at.lock();
        *loading_at = if is_loading { now } else { *loading_at };
        *loading_at
    }

    fn is_loading(&self) -> bool {
        self.state.lock().instances.iter().any(|instance| instance.health.is_loading())
    }

    pub(crate) fn note_host_queue(&self, host: NodeId, account: &AccountName, queue: HostQueue) {
        self.note_blocked(host, queue.blocked, self.clock(Instant::now()));
        self.note_loading(queue.is_loading, self.clock(Instant::now()));
        if queue.is_cut {
            self.overflow(account, Awaited::AnySlot);
        }
    }
}

impl Admission {
    pub(super) fn forget_outdated(&self, now: Millis) {
        self.cuts.lock().retain(|_, heard_at| now < *heard_at + HEARD_FOR);
    }
}

impl Waiting<'_> {
    pub(crate) fn is_refused(&self, wait: &Wait, now: Millis) -> bool {
        self.pool
            .admission
            .backlogs
            .lock()
            .get_mut(&self.key)
            .is_some_and(|backlog| backlog.refuses(wait, now))
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut backlogs = self.pool.admission.backlogs.lock();
        if backlogs.get_mut(&self.key).is_some_and(Backlog::leave) {
            backlogs.remove(&self.key);
        }
    }
}
