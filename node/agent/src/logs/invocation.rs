//! Finds the lines of one invocation: those that contain its id, and those that its instance wrote while it ran.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_core::ids::{FunctionName, InstanceId, NodeId};
use muster_engine::logs::Nanos;
use muster_net::rpc::{Codec, Endpoint};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

use super::record::Record;
use super::{Logs, OPEN_LIMIT};

/// Asks a host when an invocation ran there.
pub(super) const PERIODS: Endpoint<Request, Periods> =
    Endpoint::new("/peer/logs/periods/1", 1024, Codec::json(), Codec::json());
/// The shortest time between two requests to one host. New lines wait that long.
const ASK_EVERY: Duration = Duration::from_millis(200);
/// The same after the host did not answer. Lines do not wait then.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Request {
    function: FunctionName,
    invocation: u128,
}

/// Times are nanoseconds since 1970 by the host's clock.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Periods {
    /// They are complete up to this time.
    now_ns: u64,
    /// The instance, start and end of each attempt.
    attempts: Vec<(InstanceId, u64, u64)>,
}

pub(super) struct Invocation {
    logs: Logs,
    request: Request,
    id: String,
    /// The instance and time of each line that it keeps as a dead letter.
    kept: BTreeSet<(Option<InstanceId>, u64)>,
    hosts: BTreeMap<NodeId, Asked>,
}

struct Asked {
    periods: Periods,
    again_at: Instant,
    has_failed: bool,
}

impl Invocation {
    pub(super) fn new(logs: Logs, function: FunctionName, invocation: u128) -> Self {
        let state = logs.consensus.cluster_state();
        let own = state.last_lines_of(&function).filter(|(call, _)| call.0 == invocation);
        let kept =
            own.flat_map(|(_, kept)| &kept.lines).map(|line| (Some(line.instance), line.at_ns)).collect();
        let request = Request { function, invocation };
        let id = format!("{invocation:032x}");
        Invocation { logs, request, id, kept, hosts: BTreeMap::new() }
    }

    pub(super) async fn has(&mut self, node: NodeId, record: &Record) -> bool {
        if record.text.contains(&self.id) || self.kept.contains(&(record.instance, record.at_ns)) {
            return true;
        }
        let unasked = || Asked { periods: Periods::default(), again_at: Instant::now(), has_failed: false };
        let host = self.hosts.entry(node).or_insert_with(unasked);
        if record.at_ns > host.periods.now_ns && (!host.has_failed || host.again_at <= Instant::now()) {
            sleep_until(host.again_at).await;
            let answer = self.logs.ask_periods(node, &self.request).await;
            // If the clock was set back, each line from before would cause another request.
            host.has_failed = answer.as_ref().is_none_or(|periods| periods.now_ns < record.at_ns);
            host.again_at = Instant::now() + if host.has_failed { ASK_AGAIN_AFTER } else { ASK_EVERY };
            if let Some(periods) = answer {
                host.periods = periods;
            }
        }
        let mut attempts = host.periods.attempts.iter();
        attempts.any(|&(instance, from, to)| {
            record.instance == Some(instance) && (from..to).contains(&record.at_ns)
        })
    }
}

impl Logs {
    pub(super) fn periods(&self, request: &Request) -> Periods {
        let now_ns = Nanos::now().0;
        Periods { now_ns, attempts: self.runs.of(&request.function, request.invocation) }
    }

    async fn ask_periods(&self, node: NodeId, request: &Request) -> Option<Periods> {
        if node == self.node {
            return Some(self.periods(request));
        }
        PERIODS.call(&self.peer(node)?, request, OPEN_LIMIT).await.ok()
    }
}
