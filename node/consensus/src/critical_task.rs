//! A released interface to [`Tasks`], for tasks without names.

use muster_net::tasks::Tasks;

const NAME: &str = "critical task";

/// Runs critical tasks and reports when one of them panics. All clones share the report. New code uses [`Tasks`].
#[derive(Clone, Debug, Default)]
pub struct CriticalTasks(Tasks);

impl CriticalTasks {
    /// Runs a future, and reports if it panics or is dropped before it has finished.
    pub async fn watch<T>(self, task: impl Future<Output = T>) -> T {
        self.0.watch(NAME, task).await
    }

    /// Spawns a watched task.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.spawn_detached(NAME, task);
    }

    /// Resolves once one of the tasks has panicked.
    pub async fn panicked(&self) {
        self.0.panicked().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_is_reported_and_a_normal_end_is_not() {
        let tasks = CriticalTasks::default();
        tasks.clone().watch(async {}).await;
        assert!(futures_util::FutureExt::now_or_never(tasks.panicked()).is_none());
        tasks.spawn(async { panic!("intended by the test") });
        tasks.panicked().await;
    }
}
