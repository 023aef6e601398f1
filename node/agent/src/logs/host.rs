//! Reads the output of this host's present and past instances.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, SelectAll, StreamExt};
use muster_consensus::Consensus;
use muster_core::ClusterState;
use muster_core::ids::{FunctionName, Generation, InstanceId, NodeId, TenantId};
use muster_engine::logs::{Line, Origin};
use muster_engine::{Engine, EngineError, LogRead, LogStream};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::merge::merged;
use super::place::Place;
use super::record::{Record, Request};
use crate::engines::Engines;

/// The shortest time between two searches for new instances.
const SEARCH_PAUSE: Duration = Duration::from_millis(50);
/// How often the engine is asked for the output of an instance that it does not know yet.
const SEARCH_EVERY: Duration = Duration::from_millis(200);
/// The pause before the output of an instance is opened again after an error.
const REOPEN_PAUSE: Duration = Duration::from_secs(1);
/// How many records are buffered for the reader.
const BUFFERED_RECORDS: usize = 64;

/// The output that exists now, ordered by time.
pub(super) async fn past(
    engines: &Engines,
    consensus: &Consensus,
    request: &Request,
) -> BoxStream<'static, Record> {
    let mut sources = Vec::new();
    for engine in engines.values() {
        let logged = match engine.logged(&request.function).await {
            Ok(logged) => logged,
            Err(error) => {
                sources.push(message(None, format!("some output cannot be read: {}", error.reason())));
                continue;
            }
        };
        let wanted = logged.into_iter().filter(|origin| is_wanted(consensus, request, origin));
        for origin in wanted {
            let read = LogRead { after: request.after(origin.instance), follow: false };
            match engine.logs(&request.function, origin.instance, read).await {
                Ok(lines) => sources.push(records(origin.instance, lines)),
                // Its output was removed a moment ago.
                Err(EngineError::NoSuchInstance { .. }) => {}
                Err(error) => sources.push(unreadable(origin.instance, &error)),
            }
        }
    }
    merged(sources, |record| record)
}

pub(super) fn is_wanted(consensus: &Consensus, request: &Request, origin: &Origin) -> bool {
    origin.born == request.created_at
        && request.instance.is_none_or(|instance| instance == origin.instance)
        && request.wants_tenant(origin.tenant.as_ref())
        && !consensus.with_state(|state| {
            is_of_deleted_tenant(state, &origin.function, origin.tenant.as_ref(), origin.generation)
        })
}

/// Whether an instance ran for a tenant that has been deleted, even if its id is in use again.
pub(crate) fn is_of_deleted_tenant(
    state: &ClusterState,
    function: &FunctionName,
    tenant: Option<&TenantId>,
    instance: Generation,
) -> bool {
    tenant.is_some_and(|id| state.tenants.get(function, id).is_none_or(|known| !known.owns(instance)))
}

/// Existing and new output of present and future instances. Never ends.
pub(super) fn follow(
    engines: Arc<Engines>,
    consensus: Consensus,
    node: NodeId,
    request: Request,
) -> BoxStream<'static, Record> {
    let (to, mut from) = mpsc::channel(BUFFERED_RECORDS);
    tokio::spawn(async move {
        let following = LogFollower {
            engines,
            consensus,
            node,
            request,
            place: Place::default(),
            known: BTreeSet::new(),
            failed: BTreeSet::new(),
        };
        tokio::select! {
            () = to.closed() => {}
            () = following.run(&to) => {}
        }
    });
    stream::poll_fn(move |cx| from.poll_recv(cx)).boxed()
}

struct LogFollower {
    engines: Arc<Engines>,
    consensus: Consensus,
    node: NodeId,
    request: Request,
    place: Place,
    /// Instances whose output is open, or was read completely.
    known: BTreeSet<InstanceId>,
    /// Instances whose output could not be read, which was reported.
    failed: BTreeSet<InstanceId>,
}

impl LogFollower {
    async fn run(mut self, to: &mpsc::Sender<Record>) {
        let mut states = self.consensus.changes();
        let mut open = SelectAll::new();
        self.open_existing(&mut open, to).await;
        loop {
            let waiting = self.open_new(&mut open).await;
            let paused = sleep(SEARCH_PAUSE);
            let again = sleep(SEARCH_EVERY);
            tokio::pin!(paused, again);
            let mut changed = false;
            loop {
                tokio::select! {
                    Some((instance, next)) = open.next() => {
                        changed |= matches!(next, OutputEvent::Again);
                        if let Some(record) = self.take(instance, next, &mut open)
                            && to.send(record).await.is_err()
                        {
                            return;
                        }
                    }
                    result = states.changed(), if !changed => {
                        if result.is_err() {
                            return;
                        }
                        changed = true;
                    }
                    () = &mut paused, if changed => break,
                    () = &mut again, if waiting => break,
                }
            }
        }
    }

    /// Opens the output that exists, including that of instances which are no longer in the state.
    async fn open_existing(&mut self, open: &mut SelectAll<OutputEvents>, to: &mpsc::Sender<Record>) {
        let engines = Arc::clone(&self.engines);
        for engine in engines.values() {
            match engine.logged(&self.request.function).await {
                Ok(logged) => {
                    for origin in logged {
                        if is_wanted(&self.consensus, &self.request, &origin) {
                            self.open(engine, origin.instance, open).await;
                        }
                    }
                }
                Err(error) => {
                    let text = format!("some output cannot be read: {}", error.reason());
                    let _gone = to.send(Record::message(None, text)).await;
                }
            }
        }
    }

    /// Opens the output of new instances. Returns whether there are instances that the engine does not know yet.
    async fn open_new(&mut self, open: &mut SelectAll<OutputEvents>) -> bool {
        let placed: Vec<_> = self.consensus.with_state(|state| {
            let here = state.instances.iter().filter(|(id, instance)| {
                instance.node == self.node
                    && instance.function == self.request.function
                    && instance.placed_at >= self.request.created_at
                    && self.request.wants_tenant(instance.tenant.as_ref())
                    && !is_of_deleted_tenant(
                        state,
                        &instance.function,
                        instance.tenant.as_ref(),
                        instance.generation,
                    )
                    && !self.known.contains(id)
            });
            here.map(|(id, instance)| (id, instance.engine, instance.phase.is_ended())).collect()
        });
        let engines = Arc::clone(&self.engines);
        let mut waiting = false;
        for (instance, kind, ended) in placed {
            let Some(engine) = engines.get(&kind) else { continue };
            if !self.open(engine, instance, open).await {
                if ended {
                    // It has ended without output.
                    self.known.insert(instance)
                } else {
                    std::mem::replace(&mut waiting, true)
                };
            }
        }
        waiting
    }

    /// Opens the output of an instance. Returns false if the engine does not know the instance yet.
    async fn open(
        &mut self,
        engine: &Arc<dyn Engine>,
        instance: InstanceId,
        open: &mut SelectAll<OutputEvents>,
    ) -> bool {
        if self.request.instance.is_some_and(|wanted| wanted != instance) {
            return self.known.insert(instance);
        }
        let read = LogRead { after: self.request.after(instance), follow: true };
        let lines = match engine.logs(&self.request.function, instance, read).await {
            Ok(lines) => lines.map(|line| line.map_or_else(OutputEvent::Failed, OutputEvent::Line)).boxed(),
            Err(EngineError::NoSuchInstance { .. }) => return false,
            Err(error) => stream::once(async move { OutputEvent::Failed(error) }).boxed(),
        };
        self.known.insert(instance);
        open.push(lines.map(move |next| (instance, next)).boxed());
        true
    }

    /// Converts a line to a record. After an error, the output is opened again later.
    fn take(
        &mut self,
        instance: InstanceId,
        next: OutputEvent,
        open: &mut SelectAll<OutputEvents>,
    ) -> Option<Record> {
        match next {
            OutputEvent::Line(line) => {
                self.failed.remove(&instance);
                let record = Record::of(instance, &line);
                self.place.admit(instance, &record).map(|_| record)
            }
            OutputEvent::Failed(error) => {
                let again = async move {
                    sleep(REOPEN_PAUSE).await;
                    (instance, OutputEvent::Again)
                };
                open.push(stream::once(again).boxed());
                self.failed.insert(instance).then(|| unreadable_record(instance, &error))
            }
            OutputEvent::Again => {
                if let Some(after) = self.place.reopen(instance) {
                    // Never earlier than the reader asked for: it counts the lines from there.
                    self.request
                        .seen
                        .entry(instance)
                        .and_modify(|seen| *seen = after.max(*seen))
                        .or_insert(after);
                }
                self.known.remove(&instance);
                None
            }
        }
    }
}

/// An event from the output of one instance.
enum OutputEvent {
    Line(Line),
    Failed(EngineError),
    /// The output should be opened again.
    Again,
}

type OutputEvents = BoxStream<'static, (InstanceId, OutputEvent)>;

pub(super) fn records(instance: InstanceId, lines: LogStream) -> BoxStream<'static, Record> {
    lines
        .map(move |line| match line {
            Ok(line) => Record::of(instance, &line),
            Err(error) => unreadable_record(instance, &error),
        })
        .boxed()
}

fn unreadable(instance: InstanceId, error: &EngineError) -> BoxStream<'static, Record> {
    let record = unreadable_record(instance, error);
    stream::once(async move { record }).boxed()
}

fn unreadable_record(instance: InstanceId, error: &EngineError) -> Record {
    Record::message(Some(instance), format!("its output cannot be read: {}", error.reason()))
}

fn message(instance: Option<InstanceId>, text: String) -> BoxStream<'static, Record> {
    let record = Record::message(instance, text);
    stream::once(async move { record }).boxed()
}
