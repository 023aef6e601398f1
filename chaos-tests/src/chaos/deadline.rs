//! The deadline of a step of a run. Without one, a single request that gets no response would keep the run from its verdict.

use std::time::Duration;

use anyhow::{Result, anyhow};
use futures_util::FutureExt;
use tokio::time::timeout;

/// Far more than a healthy step needs beyond its planned time. The waits inside of a step end earlier, and tell more.
pub(super) const STEP_LIMIT: Duration = Duration::from_secs(300);

/// Fails if `step` does, or if it has not ended after `limit`.
pub(super) fn within<T>(
    limit: Duration,
    step: impl Future<Output = Result<T>>,
) -> impl Future<Output = Result<T>> {
    timeout(limit, step)
        .map(move |ended| ended.unwrap_or_else(|_elapsed| Err(anyhow!("it did not end within {limit:?}"))))
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn a_step_that_hangs_fails_at_its_deadline() {
        let limit = Duration::from_millis(10);
        assert_eq!(within(limit, ready(Ok(7))).await.unwrap(), 7);
        let error = within::<()>(limit, pending()).await.unwrap_err();
        assert_eq!(error.to_string(), "it did not end within 10ms");
    }
}
