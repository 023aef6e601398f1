//! The attempts of async invocations that this node's instances work on. An attempt counts until its work has stopped, also
//! if nobody waits for it any more.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use muster_core::calls::{CallId, Phase};
use muster_core::ids::InstanceId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use crate::deps::ControlPlane;
use crate::instance::Instance;

const CHECK_EVERY: Duration = Duration::from_millis(200);
/// A job that still runs this long after its cancellation costs nothing more, and its instance is replaced.
const STOPS_WITHIN: Duration = Duration::from_secs(2);

/// One attempt of an async invocation.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Job {
    pub call: CallId,
    pub attempt: u32,
    /// Whether no other job may share its instance.
    pub runs_alone: bool,
}

/// A job with its time limit, which begins when the function gets the request.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct TimedJob {
    pub(crate) job: Job,
    pub(crate) limit: Duration,
}

impl TimedJob {
    /// How long it may take from getting a slot. One that runs alone first waits for the other jobs of its instance.
    pub(crate) fn longest(self) -> Duration {
        self.limit * (1 + u32::from(self.job.runs_alone))
    }
}

/// The jobs of one instance.
#[derive(Default)]
pub(crate) struct Company {
    sharing: watch::Sender<u32>,
    /// Whether a job runs alone on it, or waits to do so.
    is_claimed: AtomicBool,
}

impl Company {
    pub(crate) fn is_claimed(&self) -> bool {
        self.is_claimed.load(SeqCst)
    }
}

/// The jobs of all instances.
#[derive(Default)]
pub(crate) struct Jobs {
    running: Mutex<BTreeMap<(CallId, u64), InstanceId>>,
    next: AtomicU64,
    pub(crate) stopped: Notify,
}

impl Jobs {
    /// `None` if the instance is claimed by a job that runs alone.
    pub(crate) fn enter(self: &Arc<Self>, job: Job, instance: &Arc<Instance>) -> Option<RunningJob> {
        let company = &instance.company;
        match job.runs_alone {
            true if company.is_claimed.swap(true, SeqCst) => return None,
            true => {}
            false => company.sharing.send_modify(|sharing| *sharing += 1),
        }
        let key = (job.call, self.next.fetch_add(1, SeqCst));
        self.running.lock().insert(key, instance.id);
        let jobs = Arc::clone(self);
        let instance = Arc::clone(instance);
        let running = RunningJob { jobs, key, instance, job, may_go_on: false };
        (job.runs_alone || !company.is_claimed()).then_some(running)
    }

    pub(crate) fn runs(&self, call: CallId) -> bool {
        self.running.lock().range((call, 0)..=(call, u64::MAX)).next().is_some()
    }

    /// Nothing of an instance runs any more.
    pub(crate) fn end_all_of(&self, instance: InstanceId) {
        self.running.lock().retain(|_, of| *of != instance);
        self.stopped.notify_one();
    }
}

/// Dropping it says that the work has stopped, unless `may_go_on` is set.
pub(crate) struct RunningJob {
    jobs: Arc<Jobs>,
    key: (CallId, u64),
    instance: Arc<Instance>,
    pub(crate) job: Job,
    /// Then the instance is replaced, and the job counts until the instance has stopped.
    pub(crate) may_go_on: bool,
}

impl RunningJob {
    /// For a job that nobody waits for. Resolves if it was cancelled and has had a moment to stop.
    pub(crate) fn outlasts_cancellation(
        &self,
        control: Arc<dyn ControlPlane>,
    ) -> impl Future<Output = ()> + use<> {
        let call = self.key.0;
        let instance = Arc::clone(&self.instance);
        async move {
            while !control.state().calls.get(call).is_some_and(|it| matches!(it.phase, Phase::Cancelled)) {
                sleep(CHECK_EVERY).await;
            }
            if let Some(direct) = &instance.direct {
                direct.cancel(&call.to_string()).await;
            }
            sleep(STOPS_WITHIN).await;
            instance.has_cancelled_job.store(true, SeqCst);
        }
    }

    /// Whether its instance has one slot, and works on a job that was cancelled, which may be this one.
    pub(crate) fn is_beside_cancelled(&self) -> bool {
        self.instance.concurrency == 1 && self.instance.has_cancelled_job.load(SeqCst)
    }

    /// Waits until the job may begin.
    pub(crate) async fn turn(&self) {
        if self.job.runs_alone {
            let mut sharing = self.instance.company.sharing.subscribe();
            let _has_a_sender = sharing.wait_for(|sharing| *sharing == 0).await.is_ok();
        }
    }
}

impl Drop for RunningJob {
    fn drop(&mut self) {
        let company = &self.instance.company;
        if self.job.runs_alone {
            company.is_claimed.store(false, SeqCst)
        } else {
            company.sharing.send_modify(|sharing| *sharing -= 1)
        }
        if self.may_go_on {
            self.instance.has_overrun.store(true, SeqCst);
        } else {
            self.jobs.running.lock().remove(&self.key);
            self.jobs.stopped.notify_one();
        }
    }
}
