//! Finds out how containers ended, and remembers it. If the cause is unclear, [`oom`] finds it.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use bollard::Docker;
use bollard::query_parameters::LogsOptionsBuilder;
use futures_util::TryStreamExt;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::api::{READ_DEADLINE, docker_status, within};
use super::container::{self, ContainerState, ListedContainer};
use super::oom::{self, KillCounter};
use crate::engine::OUTPUT_MAX;
use crate::error::EngineError;
use crate::instance::{Exit, RunState};
use crate::output::Tail;

/// The exits of this node's containers, by container id. They never change, and finding one takes several calls of
/// Docker.
#[derive(Debug)]
pub(super) struct Exits {
    docker: Docker,
    known: Arc<Mutex<HashMap<String, KnownExit>>>,
    /// Of processes that the kernel killed because memory ran out.
    kills: KillCounter,
    /// Notified when the cause of an exit was found.
    changes: Arc<Notify>,
}

#[derive(Clone, Debug)]
enum KnownExit {
    /// Its cause is being looked up.
    Pending,
    Complete(Exit),
}

impl Exits {
    pub(super) fn new(docker: Docker, changes: Arc<Notify>) -> Self {
        let exits = Exits { docker, known: Arc::default(), kills: KillCounter::default(), changes };
        exits.kills.sample();
        exits
    }

    /// Forgets the containers that are not on a new list.
    pub(super) fn listed(&self, listed: &[ListedContainer]) {
        self.kills.sample();
        self.known.lock().retain(|id, _| listed.iter().any(|l| l.id == *id));
    }

    /// The state of a container that has ended. `None` if it was removed meanwhile. Does not wait until the cause is
    /// found, since that would delay the whole list.
    pub(super) async fn state_of(&self, id: &str) -> Result<Option<RunState>, EngineError> {
        let known = self.known.lock().get(id).cloned();
        match known {
            Some(KnownExit::Complete(exit)) => return Ok(Some(RunState::Exited(exit))),
            Some(KnownExit::Pending) => return Ok(Some(RunState::Ended)),
            None => {}
        }
        let inspection = self.docker.inspect_container(id, None);
        let found = match within("inspect the container", READ_DEADLINE, inspection).await {
            Err(error) if docker_status(&error) == Some(404) => return Ok(None),
            found => found?,
        };
        let ContainerState::Exited { code, oom_killed } = container::state(&found)? else { return Ok(None) };
        // The exit counts even if the output cannot be read.
        let last_output = tail(&self.docker, id).await.map(|tail| tail.last_lines()).unwrap_or_default();
        let exit = container::exit(code, oom_killed, last_output);
        let has_grown = self.kills.has_grown();
        if !oom::is_unclear(&exit, has_grown) {
            self.known.lock().insert(id.to_owned(), KnownExit::Complete(exit.clone()));
            return Ok(Some(RunState::Exited(exit)));
        }
        // A concurrent list may have started the lookup already.
        if let Entry::Vacant(vacant) = self.known.lock().entry(id.to_owned()) {
            vacant.insert(KnownExit::Pending);
            self.look_up(id.to_owned(), exit, has_grown);
        }
        Ok(Some(RunState::Ended))
    }

    /// The exit of a container, if a list has shown it.
    pub(super) fn known(&self, id: &str) -> Option<Exit> {
        match self.known.lock().get(id)? {
            KnownExit::Complete(exit) => Some(exit.clone()),
            KnownExit::Pending => None,
        }
    }

    /// Completes the exit with its cause. Waits until that is found.
    pub(super) async fn explain(&self, id: &str, exit: Exit) -> Exit {
        let has_grown = self.kills.has_grown();
        if oom::is_unclear(&exit, has_grown) {
            oom::explain(&self.docker, id, exit, has_grown).await
        } else {
            exit
        }
    }

    /// Finds the cause of an exit in a task of its own, and notifies the agent afterwards.
    fn look_up(&self, id: String, exit: Exit, has_grown: Option<bool>) {
        let docker = self.docker.clone();
        let known = Arc::clone(&self.known);
        let changes = self.changes.clone();
        tokio::spawn(async move {
            let exit = oom::explain(&docker, &id, exit, has_grown).await;
            // If the container was forgotten meanwhile, its exit is not needed.
            if let Some(known) = known.lock().get_mut(&id) {
                *known = KnownExit::Complete(exit);
            }
            changes.notify_one();
        });
    }
}

/// The last output of a container.
pub(super) async fn tail(docker: &Docker, name: &str) -> Result<Tail, EngineError> {
    let options = LogsOptionsBuilder::new().stdout(true).stderr(true).tail(container::OUTPUT_LINES).build();
    let collected =
        docker.logs(name, Some(options)).try_fold(Tail::new(OUTPUT_MAX), |mut tail, chunk| async move {
            tail.push(chunk.as_ref());
            Ok(tail)
        });
    within("read the container's output", READ_DEADLINE, collected).await
}
