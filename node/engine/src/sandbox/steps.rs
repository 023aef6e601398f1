//! Helpers for the steps that create and remove sandboxes.

use std::io;
use std::time::Duration;

use crate::error::EngineError;

/// How long a sandbox may take for a step that needs milliseconds.
pub(super) const STEP_LIMIT: Duration = Duration::from_secs(20);

pub(super) fn refused(operation: &'static str) -> impl Fn(io::Error) -> EngineError + Copy {
    move |error| EngineError::Refused { operation, source: error.into() }
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}
