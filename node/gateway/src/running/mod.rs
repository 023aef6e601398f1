//! Records the usage of attempts while they run, and keeps their reservations ahead of their cost.
//!
//! Each attempt has a [`Tab`]. A short one is recorded only at its end. `funds` renews its reservation, `excess` withholds a response
//! that its account cannot pay, and `entry` finds out whether the node that has forwarded it is still there.

mod entry;
mod excess;
mod funds;
mod tab;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use muster_core::ids::{InstanceId, NodeId};
use muster_net::PeerClient;
use muster_net::shards::PerWorker;
use muster_net::tasks::tick_within;
use muster_net::workers::Home;
use parking_lot::Mutex;
use slab::Slab;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

pub(crate) use self::entry::register;
pub(crate) use self::tab::{Ending, Tab};
use crate::deps::{ControlPlane, Meter};
use crate::gateway::Gateway;

/// The loss of a host loses about this much of a running request.
const RECORD_EVERY: Duration = Duration::from_secs(2);
/// A younger attempt is left to its end.
const RECORDED_AFTER: Duration = Duration::from_secs(1);
/// More than a round of recording takes, even if an entry node is silent.
const STALL_MIN: Duration = Duration::from_millis(3500);

/// The attempts that instances on this node are working on.
pub(crate) struct Tabs {
    pub(crate) meter: Arc<dyn Meter>,
    pub(crate) control: Arc<dyn ControlPlane>,
    peers: PeerClient,
    started_at: Instant,
    /// When this node was last seen to work.
    awake_at: Mutex<Instant>,
    open: PerWorker<Slab<Arc<Tab>>>,
    /// An attempt has a reservation.
    reserved: Notify,
}

/// The place of a tab in [`Tabs`].
pub(crate) struct Place(Home, usize);

/// What a stop would break off, the least harm first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    /// A WebSocket or the like. It has no end, and its client reconnects.
    Tunnel,
    /// A response that has begun, and may have no end.
    Stream,
    /// A job, or a request without a response yet.
    Awaited,
}

impl Gateway {
    /// The weightiest of the requests on an instance of this node.
    pub fn work_of(&self, instance: InstanceId) -> Option<Work> {
        self.tabs.local().all(|tab| tab.instance == instance).iter().map(|tab| tab.work()).max()
    }

    /// Whether a response or a tunnel of the instance is under way.
    pub fn has_stream(&self, instance: InstanceId) -> bool {
        self.tabs
            .local()
            .all(|tab| tab.instance == instance)
            .iter()
            .any(|tab| tab.has_begun() || tab.work() == Work::Tunnel)
    }

    /// The same for all requests that began on this node's instances before some time.
    pub fn work_before(&self, time: Instant) -> Option<Work> {
        self.tabs.local().all(|tab| tab.began < time).iter().map(|tab| tab.work()).max()
    }

    /// The same for the requests that this node has sent to others, without tunnels.
    pub fn forwarded_work(&self) -> Option<Work> {
        [(Work::Awaited, &self.remote.awaited), (Work::Stream, &self.remote.streams)]
            .into_iter()
            .find_map(|(work, count)| (Arc::strong_count(count) > 1).then_some(work))
    }

    /// Records the usage of running attempts, and renews their reservations. Never resolves.
    pub fn follow_running(&self) -> impl Future<Output = ()> + Send + use<> {
        let tabs = Arc::clone(self.tabs.local());
        async move {
            tokio::join!(tabs.keep_recording(), tabs.keep_funding());
        }
    }
}

impl Tabs {
    pub(crate) fn new(meter: Arc<dyn Meter>, control: Arc<dyn ControlPlane>, peers: PeerClient) -> Self {
        Tabs {
            meter,
            control,
            peers,
            started_at: Instant::now(),
            awake_at: Mutex::new(Instant::now()),
            open: PerWorker::default(),
            reserved: Notify::new(),
        }
    }

    #[inline]
    pub(crate) fn add(&self, tab: &Arc<Tab>) -> Place {
        let home = Home::current();
        let place = Place(home, self.open.of(home).insert(Arc::clone(tab)));
        if !tab.billing.cost.is_zero() {
            self.reserved.notify_one();
        }
        place
    }

    #[inline]
    pub(crate) fn remove(&self, Place(home, key): Place) {
        self.open.of(home).remove(key);
    }

    fn all(&self, is_chosen: impl Fn(&Tab) -> bool) -> Vec<Arc<Tab>> {
        let mut all = Vec::new();
        for open in self.open.all() {
            all.extend(open.iter().map(|(_, tab)| tab).filter(|tab| is_chosen(tab)).cloned());
        }
        all
    }

    /// Tells the attempts if the recording is overdue. Whoever runs first after a stall notices it.
    pub(crate) fn notice_stall(&self, now: Instant) {
        let mut awake_at = self.awake_at.lock();
        let since = std::mem::replace(&mut *awake_at, now);
        if now.saturating_duration_since(since) > STALL_MIN {
            self.all(|_| true).iter().for_each(|tab| tab.note_stall(since, now));
        }
    }

    async fn keep_recording(&self) {
        loop {
            sleep_until(tick_within(RECORD_EVERY)).await;
            let now = Instant::now();
            self.notice_stall(now);
            let state = self.control.state();
            let mut by_entry = BTreeMap::<Option<NodeId>, Vec<_>>::new();
            for tab in self.all(|tab| tab.is_long(now)) {
                // Its account may have got a limit since it began, or has used up what is free.
                self.fund(&tab, &state, now);
                by_entry.entry(tab.billing.entry).or_default().push((tab.reading(&state, now), tab));
            }
            // An entry node that responds after the reading has passed on what was read.
            let recordings = by_entry.into_iter().map(async |(entry, readings)| {
                let answer = self.ask_entry(entry).await;
                for (reading, tab) in readings {
                    tab.record(&*self.meter, reading, answer.presence_since(tab.began));
                }
            });
            join_all(recordings).await;
        }
    }

    async fn keep_funding(&self) {
        loop {
            self.reserved.notified().await;
            loop {
                sleep(funds::CHECK_EVERY).await;
                let reserved = self.all(Tab::has_reservation);
                if reserved.is_empty() {
                    break;
                }
                let state = self.control.state();
                let now = Instant::now();
                reserved.iter().for_each(|tab| self.fund(tab, &state, now));
            }
        }
    }
}
