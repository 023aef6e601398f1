//! Stopping an instance: its stop signal, SIGKILL after the grace period, then its output is saved and the container removed.

use std::time::Duration;

use bollard::query_parameters::{
    KillContainerOptionsBuilder, RemoveContainerOptionsBuilder, WaitContainerOptionsBuilder,
};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use muster_core::ids::InstanceId;
use muster_core::units::Millis;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::timeout;

use super::api::{READ_DEADLINE, REMOVE_DEADLINE, docker_status, within};
use super::{CONFLICT_PAUSE, DockerEngine, container};
use crate::error::{EngineError, status};

/// How long a removal waits for launches.
const LAUNCHES_TIMEOUT: Duration = Duration::from_secs(1);

impl DockerEngine {
    pub(super) async fn stop_instance(
        &self,
        instance: InstanceId,
        grace: Millis,
        ended: BoxFuture<'_, ()>,
    ) -> Result<(), EngineError> {
        let name = container::name(self.cluster, instance);
        let permit = self.stops.acquire().await.expect("the semaphore is never closed");
        let inspection = self.docker.inspect_container(&name, None);
        let found = match within("inspect the container", READ_DEADLINE, inspection).await {
            Err(error) if docker_status(&error) == Some(404) => return Ok(()),
            found => found?,
        };
        let holder = container::holder_of(&found).map(str::to_owned);
        let id = found.id.unwrap_or_default();
        let earlier_exit = self.exits.known(&id);
        let paused = found.state.and_then(|state| state.paused).unwrap_or_default();
        let config = found.config.unwrap_or_default();
        let labels = config.labels.unwrap_or_default();
        // Docker resumes a container that it signals, and signals only its first process.
        if paused
            && grace == Millis::ZERO
            && let Some(processes) = self.processes_of(instance).await
        {
            for pid in processes.pids.into_iter().filter(|pid| *pid > 0) {
                let _runs_for_a_moment = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }
        let signal = KillContainerOptionsBuilder::new()
            .signal(config.stop_signal.as_deref().unwrap_or("SIGTERM"))
            .build();
        let signalled =
            within("signal the container", READ_DEADLINE, self.docker.kill_container(&name, Some(signal)));
        let signalled = signalled.await;
        drop(permit);
        match signalled {
            Ok(()) => {
                // A paused program handles the signal once it is resumed.
                if paused && let Err(error) = self.resume_instance(instance).await {
                    tracing::debug!(%instance, reason = error.reason(), "an instance to stop may still be paused");
                }
                if !self.ends_within(&name, grace.to_duration()).await {
                    // The forced removal that follows is right in any case.
                    let _may_have_ended =
                        within("kill the container", READ_DEADLINE, self.docker.kill_container(&name, None))
                            .await;
                    self.ends_within(&name, READ_DEADLINE).await;
                }
            }
            Err(error) => match docker_status(&error) {
                Some(404) => return Ok(()),
                // It does not run or is about to end.
                Some(409 | 500) => {}
                _ => return Err(error),
            },
        }
        ended.await;
        self.pacing.detach(id);
        if let Some(origin) = container::origin(&labels) {
            let _permit = self.stops.acquire().await.expect("the semaphore is never closed");
            self.keep_logs(&name, origin, earlier_exit).await;
        }
        // Removals delay launches inside dockerd, so launches go first.
        let mut launching = self.launching.subscribe();
        let idle = async { launching.wait_for(|launches| *launches == 0).await.is_ok() };
        let _idle_or_not = timeout(LAUNCHES_TIMEOUT, idle).await;
        self.remove(&name).await?;
        match (self.pool(), holder) {
            (Some(pool), Some(holder)) => pool.release(&holder).await,
            // The node was restarted without prepared namespaces.
            (None, Some(holder)) => self.remove(&holder).await?,
            (_, None) => {}
        }
        Ok(())
    }

    /// Removes a container in any state. Succeeds if it does not exist.
    pub(super) async fn remove(&self, name: &str) -> Result<(), EngineError> {
        let _permit = self.removals.acquire().await.expect("the semaphore is never closed");
        let removal = async {
            loop {
                let options = RemoveContainerOptionsBuilder::new().force(true).v(true).build();
                match self.docker.remove_container(name, Some(options)).await {
                    Err(error) if status(&error) == Some(404) => return Ok(()),
                    // Another call is removing it. Wait until it is gone.
                    Err(error) if status(&error) == Some(409) => tokio::time::sleep(CONFLICT_PAUSE).await,
                    done => return done,
                }
            }
        };
        within("remove the container", REMOVE_DEADLINE, removal).await
    }

    /// This replaces `docker stop`, whose grace is in seconds.
    async fn ends_within(&self, name: &str, limit: Duration) -> bool {
        let options = WaitContainerOptionsBuilder::new().condition("not-running").build();
        let mut ended = std::pin::pin!(self.docker.wait_container(name, Some(options)));
        timeout(limit, ended.next()).await.is_ok()
    }
}
