//! Watches Docker's events and notifies the agent that it should list the containers again. A reconnect also notifies,
//! since events may have been missed.
//!
//! Docker sends the event for a container's end *before* its list shows the end. An agent that lists at once still sees
//! the container running. So there is a second notification once an inspection shows the end.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bollard::Docker;
use bollard::models::EventMessage;
use bollard::query_parameters::EventsOptionsBuilder;
use futures_util::StreamExt;
use muster_core::ids::{ClusterId, NodeId};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use super::api::{READ_DEADLINE, within};
use super::container;

/// The events that change an instance's state. Others would only cause useless lists, and a program can trigger some of
/// them often: `oom` is sent for each process that lacks memory.
const EVENTS: [&str; 3] = ["start", END, "destroy"];
const END: &str = "die";
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// How often a container that has ended is inspected until this shows its end. Usually the first inspection does, since
/// it waits for Docker's cleanup. The pause doubles each time.
const INSPECTIONS_MAX: u32 = 8;
const INSPECTION_PAUSE: Duration = Duration::from_millis(20);

/// Counts how often the stream of events has ended, which happens when Docker stops. `listed` is the number of outages
/// that were followed by a list of the containers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Outages {
    pub seen: u64,
    pub listed: u64,
}

/// Starts a task that notifies `changes` of each event of this node's containers.
pub(super) fn watch(
    docker: Docker,
    cluster: ClusterId,
    node: NodeId,
    changes: Arc<Notify>,
    outages: watch::Sender<Outages>,
) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(follow(docker, cluster, node, changes, outages)))
}

async fn follow(
    docker: Docker,
    cluster: ClusterId,
    node: NodeId,
    changes: Arc<Notify>,
    outages: watch::Sender<Outages>,
) {
    let mut filters: HashMap<String, Vec<String>> = container::filters(cluster, node);
    filters.insert("type".into(), vec!["container".into()]);
    filters.insert("event".into(), EVENTS.map(String::from).to_vec());
    let mut backoff = BACKOFF_MIN;
    loop {
        let options = EventsOptionsBuilder::new().filters(&filters).build();
        let mut events = std::pin::pin!(docker.events(Some(options)));
        // At most one task for each container of this node.
        let mut inspections = JoinSet::new();
        changes.notify_one();
        loop {
            tokio::select! {
                event = events.next() => {
                    let Some(Ok(event)) = event else { break };
                    changes.notify_one();
                    backoff = BACKOFF_MIN;
                    if let Some(id) = ended(event) {
                        inspections.spawn(notify_when_ended(docker.clone(), id, changes.clone()));
                    }
                }
                Some(_) = inspections.join_next() => {}
            }
        }
        tracing::debug!(%cluster, %node, "Docker's event stream ended; connecting again");
        outages.send_modify(|outages| outages.seen += 1);
        tokio::time::sleep(backoff).await;
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
}

/// The id of the container, if the event is its end.
fn ended(event: EventMessage) -> Option<String> {
    if event.action.as_deref() == Some(END) { event.actor?.id } else { None }
}

async fn notify_when_ended(docker: Docker, id: String, changes: Arc<Notify>) {
    for attempt in 0..INSPECTIONS_MAX {
        let found = within("inspect the container", READ_DEADLINE, docker.inspect_container(&id, None)).await;
        let runs = found.is_ok_and(|found| found.state.and_then(|state| state.running).unwrap_or_default());
        if !runs {
            break;
        }
        tokio::time::sleep(INSPECTION_PAUSE * 2u32.pow(attempt)).await;
    }
    changes.notify_one();
}
