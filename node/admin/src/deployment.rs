//! What all requests that deploy a spec or roll one back have in common: a span of the node's log, and a deadline.

pub(super) mod plan;

use std::time::Duration;

use muster_core::Command;
use muster_core::ids::FunctionName;
use muster_problem::ApiError;
use tokio::time::Instant;
use tracing::field::Empty;
use tracing::{Instrument, Span};

use super::app::App;
use super::extract::Caller;

/// Clients give up on a node after 10 s by default, and the commit needs some of that.
const PATIENCE: Duration = Duration::from_secs(7);

/// When a deployment that begins now stops waiting for all of its packages and images together.
pub(super) fn deadline() -> Instant {
    Instant::now() + PATIENCE
}

/// Runs `work` in the span, and logs its outcome. Check the caller's rights first, so that not every key can fill the log.
pub(super) async fn traced<T>(
    function: &FunctionName,
    caller: &Caller,
    work: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    let span = tracing::info_span!("deployment", %function, account = %caller.account, version = Empty);
    let result = work.instrument(span.clone()).await;
    span.in_scope(|| match &result {
        Ok(_) => tracing::info!("the deployment was committed"),
        // The error's text is left out, because it may quote the spec.
        Err(error) => tracing::info!(code = error.code().as_str(), "the deployment has failed"),
    });
    result
}

/// Has the hosts note the data outside of volumes that a command may drop, so that it counts among the command's consequences.
pub(super) async fn note_files(app: &App, command: &Command, is_deployment: bool) {
    if let Some((name, next)) = command.redeploys(is_deployment) {
        Box::pin(app.volumes.note_outside(name, next)).await;
    }
}

/// Adds the version to the span. For the work of [`traced`].
pub(super) fn record_version(version: u64) {
    Span::current().record("version", version);
}
