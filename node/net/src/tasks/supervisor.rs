//! Tasks that a node cannot work without.
//!
//! When a tokio task panics, only that task ends, and everything that waits for its results waits forever. The node
//! would keep its vote and its instances but serve no requests. So a panic in any supervised task is reported, and the
//! node's main loop stops the whole process, to be restarted.

use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Supervises named tasks. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Tasks(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    stop: CancellationToken,
    /// The tasks that [`Tasks::finished`] waits for.
    tracker: TaskTracker,
    /// The name of the first task that panicked. It is set before `failure` is cancelled.
    failed: OnceLock<&'static str>,
    failure: CancellationToken,
}

impl Tasks {
    /// Runs a task until it ends, or until [`stop`](Self::stop) cancels it.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.start(name, Box::pin(task), AtStop::Cancel);
    }

    /// Runs a task that watches [`stop_token`](Self::stop_token) itself, because it has work to finish.
    pub fn spawn_graceful(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.start(name, Box::pin(task), AtStop::Await);
    }

    /// Runs a task that continues after the stop, because other tasks need it while they finish.
    pub fn spawn_detached(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.start(name, Box::pin(task), AtStop::Ignore);
    }

    /// Supervises a future that runs elsewhere: reports if it panics or is dropped before it has finished.
    pub async fn watch<T>(self, name: &'static str, task: impl Future<Output = T>) -> T {
        let mut alarm = Alarm { tasks: self, name, is_armed: true };
        let output = task.await;
        alarm.disarm();
        output
    }

    /// Resolves, with its name, once a task has panicked.
    pub async fn panicked(&self) -> &'static str {
        self.0.failure.cancelled().await;
        self.0.failed.get().expect("the name is set first")
    }

    /// Tells the tasks to stop.
    pub fn stop(&self) {
        self.0.stop.cancel();
        self.0.tracker.close();
    }

    /// Is cancelled by [`stop`](Self::stop).
    pub fn stop_token(&self) -> CancellationToken {
        self.0.stop.clone()
    }

    /// Resolves once [`stop`](Self::stop) was called and all tasks have ended, except the detached ones.
    pub async fn finished(&self) {
        self.0.tracker.wait().await;
    }

    /// Not generic, so that tokio's code for a task is compiled once.
    fn start(&self, name: &'static str, task: BoxFuture<'static, ()>, at_stop: AtStop) {
        let stop = self.stop_token();
        let tracked = (at_stop != AtStop::Ignore).then(|| self.0.tracker.token());
        tokio::spawn(self.clone().watch(name, async move {
            match at_stop {
                AtStop::Cancel => stop.run_until_cancelled(task).await.unwrap_or(()),
                AtStop::Await | AtStop::Ignore => task.await,
            }
            drop(tracked);
        }));
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum AtStop {
    Cancel,
    Await,
    Ignore,
}

/// Reports a task as failed when it is dropped while armed.
struct Alarm {
    tasks: Tasks,
    name: &'static str,
    is_armed: bool,
}

impl Alarm {
    fn disarm(&mut self) {
        self.is_armed = false;
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        if self.is_armed {
            self.tasks.0.failed.get_or_init(|| self.name);
            self.tasks.0.failure.cancel();
        }
    }
}
