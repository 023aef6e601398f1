//! Tells a caller that has left from an entry node that has failed or given up. To the host, both are a connection that ends.

use std::sync::Arc;
use std::time::Duration;

use muster_core::calls::Phase;
use muster_core::ids::NodeId;
use muster_net::CallError;
use muster_net::rpc::{Codec, Endpoint, Router};
use tokio::time::{Instant, sleep, sleep_until};

use super::{Tab, Tabs};
use crate::gateway::Gateway;
use crate::instance::jobs::Job;
use crate::messages::MESSAGE_MAX_BYTES;

/// For how long the node's process has run, and has not taken the asking node for down.
const UPTIME: Endpoint<(), Duration> =
    Endpoint::new("/peer/gateway/uptime", MESSAGE_MAX_BYTES, Codec::EMPTY, Codec::json());
const CALL_LIMIT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// A node that is silent for longer has failed.
const SILENT_MAX: Duration = Duration::from_secs(10);
/// From a call that it has not answered until a node that has stalled has closed the connections of callers who left meanwhile.
pub(super) const SETTLES_WITHIN: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    There,
    /// It must be asked before the attempt's last row is recorded.
    Doubtful,
    Gone,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Answer {
    UpFor(Duration),
    Silent,
    Refused,
}

pub(crate) fn register(gateway: &Arc<Gateway>, router: &mut Router) {
    router.add(&UPTIME, gateway, async |gateway, host, ()| {
        let tabs = gateway.tabs.local();
        Ok(tabs.peers.given_up_at(host).unwrap_or(tabs.started_at).elapsed())
    });
}

impl Answer {
    pub(super) fn presence_since(self, began: Instant) -> Presence {
        match self {
            // The two clocks may differ a little in their speed.
            Answer::UpFor(uptime)
                if uptime >= began.elapsed().mul_f32(0.99).saturating_sub(CALL_LIMIT / 10) =>
            {
                Presence::There
            }
            Answer::UpFor(_) | Answer::Refused => Presence::Gone,
            Answer::Silent => Presence::Doubtful,
        }
    }
}

impl Tabs {
    /// `None` is this node.
    pub(super) async fn ask_entry(&self, entry: Option<NodeId>) -> Answer {
        let Some(node) = entry else { return Answer::UpFor(Duration::MAX) };
        let Some(address) = self.control.peer_address(node) else { return Answer::Refused };
        match UPTIME.call(&self.peers.peer(node, &address), &(), CALL_LIMIT).await {
            Ok(uptime) => Answer::UpFor(uptime),
            // It has the previous release.
            Err(CallError::Refused(_) | CallError::Codec(_)) => Answer::UpFor(Duration::MAX),
            Err(error) if error.is_connection_refused() => Answer::Refused,
            Err(CallError::Unreachable(_) | CallError::Broken(_)) => Answer::Silent,
        }
    }

    /// Whether the entry node has been there for the whole attempt. `held` is dropped as soon as the answer takes long.
    pub(crate) async fn has_lasted<T>(&self, tab: &Tab, held: &mut Option<T>) -> bool {
        let until = Instant::now() + SILENT_MAX;
        loop {
            match self.ask_entry(tab.billing.entry).await.presence_since(tab.began) {
                Presence::There => break,
                Presence::Doubtful if Instant::now() < until => *held = None,
                Presence::Doubtful | Presence::Gone => return false,
            }
            tab.note_silence();
            sleep(RETRY_PAUSE).await;
        }
        if let Some(at) = tab.settled_at().filter(|at| tab.has_units() && *at > Instant::now()) {
            *held = None;
            sleep_until(at).await;
        }
        !tab.is_entry_gone()
    }

    /// Whether the cluster has given up this attempt of a job, as it does while this node stalls.
    pub(crate) async fn is_given_up(&self, job: Job) -> bool {
        // Without a lease, the state may be old.
        let until = Instant::now() + SILENT_MAX;
        while !self.control.may_admit() && Instant::now() < until {
            sleep(RETRY_PAUSE).await;
        }
        self.control.state().calls.get(job.call).is_some_and(|call| {
            call.attempts > job.attempt
                || call.attempts == job.attempt && matches!(call.phase, Phase::Waiting { .. })
        })
    }
}
