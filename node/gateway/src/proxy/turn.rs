//! Decides whether a request may wait in an instance with a [`Pipeline`], or needs it alone.

use std::time::Duration;

use muster_api::ahead::PATIENCE;
use tokio::time::Instant;

use crate::error::{ErrorKind, InvocationError};
use crate::instance::ahead::{Pipeline, Turn};
use crate::proxy::attempt::{Attempt, Message};

/// With less time left, a request might not be returned before its deadline.
const LEFT_MIN: Duration = PATIENCE.saturating_mul(10);

/// If the instance dies, nobody knows which of its requests had started. So jobs and requests that must run only once never wait in it.
pub(super) fn may_wait(attempt: &Attempt<'_>, message: &Message<'_>) -> bool {
    attempt.job.is_none()
        && !attempt.billing.is_result_kept
        && message.upgrade.is_none()
        && message.body.whole().is_some()
        && Instant::now() + LEFT_MIN <= attempt.deadline
}

/// `may_share`: it [may wait](may_wait), and goes on the direct connection.
pub(super) async fn take(
    pipeline: &Pipeline,
    attempt: &Attempt<'_>,
    may_share: bool,
    is_whole: bool,
) -> Result<Turn, InvocationError> {
    if may_share && pipeline.is_short() {
        pipeline.share(&attempt.billing.account).ok_or_else(busy)
    } else {
        Box::pin(alone(pipeline, attempt.deadline, attempt.billing.entry.is_some() && !is_whole)).await
    }
}

/// `is_bound`: the request cannot go elsewhere, because another node has begun to stream its body.
async fn alone(pipeline: &Pipeline, deadline: Instant, is_bound: bool) -> Result<Turn, InvocationError> {
    let until = if is_bound { deadline } else { deadline.min(Instant::now() + PATIENCE) };
    pipeline.alone(until).await.ok_or_else(|| {
        if until < deadline {
            busy()
        } else {
            InvocationError::not_started(
                ErrorKind::Deadline,
                "the function's instance was busy until the deadline",
            )
        }
    })
}

/// Makes the entry node look for another slot.
pub(super) fn busy() -> InvocationError {
    InvocationError::not_started(ErrorKind::Broken, "the function's instance is busy with another request")
}
