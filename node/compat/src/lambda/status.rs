//! Whether a new version serves yet, as the waiters of SDKs ask.

use std::time::Duration;

use http::StatusCode;
use muster_api::{Function, Instance};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::call::Call;
use super::configuration::describe;
use super::invoke::init_error;
use crate::client::Refusal;

/// How long a change waits until the new version serves. Most do within this time, and waiters would pause for 5 s.
const SETTLE_LIMIT: Duration = Duration::from_secs(4);
const SETTLE_PAUSE: Duration = Duration::from_millis(50);

/// Starts a new version, and describes it when it serves or after [`SETTLE_LIMIT`]. The change is made, so nothing fails here.
pub(super) async fn await_rollout(call: &Call, changed: &Function, publish: bool) -> Value {
    let end = Instant::now() + SETTLE_LIMIT;
    let watch = async {
        call.client.start(&changed.name).await?;
        loop {
            let function = call.client.function(&changed.name).await?;
            let progress = UpdateStatus::of(call, &function).await?;
            let has_started = matches!(progress, UpdateStatus::Done) && function.instances.ready > 0;
            if has_started || matches!(progress, UpdateStatus::Failed(_)) || Instant::now() > end {
                return Ok(progress);
            }
            sleep(SETTLE_PAUSE).await;
        }
    };
    let progress = watch.await.unwrap_or_else(|refusal: Refusal| match refusal.status {
        StatusCode::CONFLICT => UpdateStatus::Failed(refusal.detail),
        _ => UpdateStatus::Starting,
    });
    progress.describe(call, changed, publish.then(|| changed.version.to_string()).as_deref())
}

/// How far the current version has replaced earlier ones.
pub(super) enum UpdateStatus {
    Starting,
    Done,
    Failed(String),
}

impl UpdateStatus {
    pub(super) async fn of(call: &Call, function: &Function) -> Result<UpdateStatus, Refusal> {
        let instances: Vec<Instance> =
            call.client.get(&format!("/v1/instances?function={}", function.name)).await?;
        let ready = || instances.iter().filter(|instance| instance.phase == "ready" && !instance.by_version);
        let serves = ready().any(|instance| instance.version == function.version);
        let old_serves = ready().any(|instance| instance.version < function.version);
        let is_launching =
            |instance: &Instance| instance.cause == "deployment" && instance.ready_at.is_none();
        Ok(match &function.last_failure {
            Some(reason) if !serves => UpdateStatus::Failed(reason.clone()),
            _ if old_serves || !serves && instances.iter().any(is_launching) => UpdateStatus::Starting,
            _ => UpdateStatus::Done,
        })
    }

    /// The configuration with the fields that waiters read.
    pub(super) fn describe(self, call: &Call, function: &Function, qualifier: Option<&str>) -> Value {
        let is_new = function.version == 1;
        let (state, update, reason) = match self {
            UpdateStatus::Done => ("Active", "Successful", None),
            UpdateStatus::Starting => (if is_new { "Pending" } else { "Active" }, "InProgress", None),
            // As at AWS, code that cannot be loaded fails its invocations, and the function is active.
            UpdateStatus::Failed(why) => {
                (if is_new && init_error(&why).is_none() { "Failed" } else { "Active" }, "Failed", Some(why))
            }
        };
        let mut described = describe(call, function, qualifier);
        described["State"] = json!(state);
        described["StateReason"] = json!(reason);
        described["LastUpdateStatus"] = json!(update);
        described["LastUpdateStatusReason"] = json!(reason);
        described
    }
}
