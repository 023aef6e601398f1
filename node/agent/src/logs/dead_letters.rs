//! Stores the [last lines](muster_core::last_lines) of dead letters, and adds them to what a reader gets.

use std::time::Duration;

use futures_util::StreamExt;
use muster_api::{LogId, LogLine};
use muster_core::calls::{CallId, Phase};
use muster_core::ids::{InstanceId, NodeId};
use muster_core::last_lines::{BYTES_MAX, Command, Kept, LINES_MAX, Line, Stream};
use muster_core::version::SAFE_DEFAULTS_SINCE;
use muster_core::{ClusterState, Command as Any};
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::record::{Record, Request, Source};
use super::{CLOCKS_APART_MS, Filter, Logs, Query};

/// The time for the last lines to reach their file. It also limits what a flood of dead letters costs.
const PAUSE: Duration = Duration::from_millis(500);

impl Logs {
    /// `died` has the calls whose last attempt this node has made, each with its instance if it is a command.
    pub async fn keep_last_lines(self, mut died: Receiver<(CallId, Option<InstanceId>)>) {
        loop {
            let (call, instance) = match died.recv().await {
                Ok(dead) => dead,
                Err(RecvError::Lagged(_)) => continue,
                Err(RecvError::Closed) => return,
            };
            sleep(PAUSE).await;
            let Some(kept) = self.find_last_lines(call, instance).await else { continue };
            match self.consensus.propose(Any::LastLines(Command::Keep { call, kept })).await {
                Ok(_) => tracing::info!(%call, "kept the last lines of a dead letter"),
                Err(error) => {
                    tracing::info!(%call, %error, "the last lines of a dead letter are only in the logs")
                }
            }
        }
    }

    async fn find_last_lines(&self, id: CallId, instance: Option<InstanceId>) -> Option<Kept> {
        self.consensus.linearize().await.ok()?;
        let state = self.consensus.cluster_state();
        let call = state
            .calls
            .get(id)
            .filter(|call| call.phase == Phase::Dead && state.version >= SAFE_DEFAULTS_SINCE)?;
        let born = state.functions.get(call.function.as_str())?.created_at;
        let function = call.function.clone();
        let tenant = call.tenant().cloned();
        let query = Query {
            function: function.clone(),
            created_at: born,
            instance,
            tenant: tenant.clone(),
            after_ns: call.accepted_at.0.saturating_sub(CLOCKS_APART_MS) * 1_000_000,
            follow: false,
        };
        let filter = Filter {
            invocation: instance.is_none().then_some(id.0),
            tail: Some(LINES_MAX),
            ..Filter::default()
        };
        let read: Vec<LogLine> = self.read(query, filter, || true, CancellationToken::new()).collect().await;
        let mut lines = Vec::new();
        let mut room = BYTES_MAX;
        for mut line in read.into_iter().rev().filter_map(stored) {
            if line.text.len() > room && !lines.is_empty() {
                break;
            }
            line.text.truncate(line.text.floor_char_boundary(room));
            room -= line.text.len();
            lines.insert(0, line);
        }
        (!lines.is_empty()).then_some(Kept { function, born, tenant, lines })
    }

    pub(super) async fn sweep_last_lines(&self) {
        if self.consensus.is_leader() && self.consensus.cluster_state().outdated_last_lines().next().is_some()
        {
            let _tried_again_later = self.consensus.propose(Any::LastLines(Command::Sweep)).await;
        }
    }
}

/// `None` for a message about a host.
fn stored(line: LogLine) -> Option<Line> {
    let id: LogId = line.id?.parse().ok()?;
    let stream = [Stream::Stdout, Stream::Stderr, Stream::Muster]
        .into_iter()
        .find(|it| source(*it).name() == id.stream)?;
    Some(Line {
        node: NodeId(line.node),
        instance: id.instance.parse().ok()?,
        at_ns: id.time_ns,
        stream,
        text: line.text,
    })
}

fn source(stream: Stream) -> Source {
    match stream {
        Stream::Stdout => Source::Stdout,
        Stream::Stderr => Source::Stderr,
        Stream::Muster => Source::Muster,
    }
}

/// The kept lines that a request selects, by time, each with its host.
pub(super) fn records(state: &ClusterState, request: &Request) -> Vec<(NodeId, Record)> {
    let kept = state.last_lines_of(&request.function).map(|(_, kept)| kept);
    let kept =
        kept.filter(|kept| kept.born == request.created_at && request.wants_tenant(kept.tenant.as_ref()));
    let wanted = kept.flat_map(|kept| &kept.lines).filter(|line| {
        line.at_ns > request.after(line.instance).0
            && request.instance.is_none_or(|only| only == line.instance)
    });
    let record = |line: &Line| {
        let Line { node, instance, at_ns, stream, text } = line.clone();
        (node, Record { at_ns, instance: Some(instance), stream: source(stream), text, host: None })
    };
    let mut records: Vec<_> = wanted.map(record).collect();
    records.sort_by_key(|(_, record)| (record.at_ns, record.instance));
    // Calls that ran side by side have the same lines.
    records.dedup();
    records
}
