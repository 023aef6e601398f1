//! Time limits and errors of requests to the Docker Engine.

use std::future::Future;
use std::time::Duration;

use bollard::Docker;
use bollard::models::ImageInspect;
use bollard::query_parameters::InspectImageOptions;
use muster_core::functions::ImageRef;
use tokio::time::timeout;

use crate::error::{EngineError, status};

/// A busy dockerd takes seconds to create a container. One that takes this long hangs.
pub(super) const CREATE_DEADLINE: Duration = Duration::from_secs(60);

pub(super) const REMOVE_DEADLINE: Duration = Duration::from_secs(60);

pub(super) const READ_DEADLINE: Duration = Duration::from_secs(20);

/// Docker may have to unpack gigabytes.
pub(super) const LOAD_DEADLINE: Duration = Duration::from_secs(600);

pub(super) const PROBE_DEADLINE: Duration = Duration::from_secs(3);

/// Only parsed names may be sent to Docker. It could interpret others as ids.
pub(super) fn reference(image: &str) -> Result<ImageRef, EngineError> {
    image.parse().map_err(|rule| EngineError::BadImageName { image: image.to_owned(), rule })
}

/// Runs an operation with a deadline. Errors name the operation.
pub(super) async fn within<T>(
    operation: &'static str,
    deadline: Duration,
    call: impl Future<Output = Result<T, bollard::errors::Error>>,
) -> Result<T, EngineError> {
    match timeout(deadline, call).await {
        Ok(done) => done.map_err(|error| EngineError::docker(operation, error)),
        Err(_) => Err(EngineError::Deadline { operation }),
    }
}

pub(super) async fn inspect_image(docker: &Docker, name: &str) -> Result<ImageInspect, EngineError> {
    within("inspect the image", READ_DEADLINE, docker.inspect_image(name, None::<InspectImageOptions>)).await
}

/// The HTTP status of an error, if Docker answered.
pub(super) fn docker_status(error: &EngineError) -> Option<u16> {
    match error {
        EngineError::Refused { source: crate::error::Cause::Docker(error), .. } => status(error),
        _ => None,
    }
}
