//! Keeps the measurements of a pool on which [`muster_core::load::admission`] decides.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use muster_core::ids::{AccountName, InstanceId, NodeId};
use muster_core::load::admission::{Backlog, Departure, Refusal, ServiceTime, Situation};
use muster_core::units::Millis;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Pool, whole_ms};
use crate::messages::HostQueue;

/// For how long the service time of a host is used. Polls renew it while requests wait.
const HEARD_FOR: Millis = Millis::from_secs(10);
/// For how long another node's cut applies here.
const CUT_FOR: Millis = Millis::from_secs(1);

/// Who has told of a cut. What a host tells is not passed on, so the news cannot circle.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HeardFrom {
    Poll,
    Host,
}

/// What a request waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Awaited {
    AnySlot,
    /// A slot of its session's instance, which may not be known yet.
    Session(Option<InstanceId>),
}

#[derive(Default)]
pub(super) struct Admission {
    outstanding: AtomicU32,
    backlogs: Mutex<BTreeMap<(AccountName, Awaited), Entry>>,
    /// The service time of each other host, and when it was heard.
    hosts: Mutex<BTreeMap<NodeId, (ServiceTime, Millis)>>,
    /// Until when the cuts of other nodes apply.
    cuts: Mutex<BTreeMap<(AccountName, HeardFrom), Millis>>,
}

#[derive(Default)]
struct Entry {
    backlog: Backlog,
    /// The account's requests that wait on other nodes, as last heard from a host.
    elsewhere: u32,
}

/// Counts a request from its first attempt until its response begins.
pub(crate) struct Outstanding<'a>(&'a AtomicU32);

/// A request in its backlog. Dropping it leaves the backlog.
pub(crate) struct Waiting<'a> {
    pool: &'a Pool,
    key: (AccountName, Awaited),
    entered_at: Millis,
    /// Remains `None` if the caller disconnects.
    pub(crate) departure: Option<Departure>,
}

impl Pool {
    /// A time as the rules take it.
    pub(crate) fn clock(&self, at: Instant) -> Millis {
        Millis(whole_ms(at.duration_since(self.created_at)))
    }

    pub(crate) fn count_outstanding(&self) -> Outstanding<'_> {
        self.admission.outstanding.fetch_add(1, Relaxed);
        Outstanding(&self.admission.outstanding)
    }

    /// That of the fastest host, so that one slow instance causes no refusals.
    pub(crate) fn service_time(&self, now: Millis) -> ServiceTime {
        let own = self.state.lock().durations.summary(now);
        let hosts = self.admission.hosts.lock();
        hosts.values().map(|(service, _)| *service).chain(own).min().unwrap_or_default()
    }

    /// Adds a request to its backlog, and says whether it should wait. Completes `situation` with the counts of requests.
    pub(crate) fn enter_backlog(
        &self,
        account: &AccountName,
        awaited: Awaited,
        mut situation: Situation,
    ) -> (Waiting<'_>, Result<(), Refusal>) {
        let (here, polling) = {
            let queue = &self.state.lock().queue;
            (queue.ahead_of(account), queue.waiting_of(account).1)
        };
        let key = (account.clone(), awaited);
        let mut backlogs = self.admission.backlogs.lock();
        let entry = backlogs.entry(key.clone()).or_default();
        // The first request always waits, because only its polls renew what this node knows of the others.
        if awaited == Awaited::AnySlot && entry.backlog.waiting() > 0 {
            situation.ahead = here.saturating_add(polling.max(entry.elsewhere));
        } else {
            entry.elsewhere = 0;
        }
        situation.outstanding = self.admission.outstanding.load(Relaxed);
        let verdict = entry.backlog.enter(&situation);
        (Waiting { pool: self, key, entered_at: situation.now, departure: None }, verdict)
    }

    /// Whether this node cuts an account's queue by its own measurements.
    pub(crate) fn cuts(&self, account: &AccountName) -> bool {
        let backlogs = self.admission.backlogs.lock();
        backlogs.get(&(account.clone(), Awaited::AnySlot)).is_some_and(|entry| entry.backlog.is_overloaded())
    }

    pub(crate) fn note_cut(&self, account: &AccountName, from: HeardFrom) {
        self.admission.cuts.lock().insert((account.clone(), from), self.clock(Instant::now()) + CUT_FOR);
    }

    pub(crate) fn is_cut_elsewhere(&self, account: &AccountName) -> bool {
        self.has_heard_of_cut(account, HeardFrom::Poll) || self.has_heard_of_cut(account, HeardFrom::Host)
    }

    fn has_heard_of_cut(&self, account: &AccountName, from: HeardFrom) -> bool {
        let cuts = self.admission.cuts.lock();
        cuts.get(&(account.clone(), from)).is_some_and(|until| self.clock(Instant::now()) < *until)
    }

    /// For the response to a poll that has left the queue.
    pub(crate) fn host_queue(&self, account: &AccountName) -> HostQueue {
        let is_cut = self.cuts(account) || self.has_heard_of_cut(account, HeardFrom::Poll);
        let blocked = self.blocked_here(self.clock(Instant::now()));
        let state = self.state.lock();
        let (here, polling) = state.queue.waiting_of(account);
        HostQueue {
            waiting: here.saturating_add(polling),
            service: state.durations.summary(self.clock(Instant::now())),
            is_cut,
            blocked,
        }
    }

    pub(crate) fn note_host_queue(&self, host: NodeId, account: &AccountName, queue: HostQueue) {
        self.note_blocked(host, queue.blocked, self.clock(Instant::now()));
        if queue.is_cut {
            self.note_cut(account, HeardFrom::Host);
        }
        match queue.service {
            Some(service) => self.admission.hosts.lock().insert(host, (service, self.clock(Instant::now()))),
            None => self.admission.hosts.lock().remove(&host),
        };
        if let Some(entry) = self.admission.backlogs.lock().get_mut(&(account.clone(), Awaited::AnySlot)) {
            entry.elsewhere = queue.waiting;
        }
    }
}

impl Admission {
    pub(super) fn forget_outdated(&self, now: Millis) {
        self.backlogs.lock().retain(|_, entry| !entry.backlog.is_over(now));
        self.cuts.lock().retain(|_, until| now < *until);
        self.hosts.lock().retain(|_, (_, heard_at)| now < *heard_at + HEARD_FOR);
    }
}

impl Waiting<'_> {
    pub(crate) fn wait_max(&self, situation: &Situation) -> Millis {
        self.pool.admission.backlogs.lock()[&self.key].backlog.wait_max(situation)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let now = self.pool.clock(Instant::now());
        let abandoned = Departure::Abandoned(Millis(now.0.saturating_sub(self.entered_at.0)));
        if let Some(entry) = self.pool.admission.backlogs.lock().get_mut(&self.key) {
            entry.backlog.leave(now, self.departure.unwrap_or(abandoned));
        }
    }
}

impl Drop for Outstanding<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}
