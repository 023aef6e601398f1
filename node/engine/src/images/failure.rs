//! Classifies the errors of an engine's pulls.

use std::io;

use muster_registry::{PullFailure, RegistryError};

use crate::error::{Cause, EngineError, status};

/// What Docker's errors say if a registry has returned 429. Docker passes on neither the status nor `Retry-After`.
const DOCKER_RATE_LIMITED: [&str; 4] = ["toomanyrequests", "http 429", "too many requests", "rate limit"];
/// What they say if the image or the permission is missing, or the image cannot be used.
const DOCKER_PERMANENT: [&str; 13] = [
    "http 401",
    "http 403",
    "http 404",
    "manifest unknown",
    "not found",
    "denied",
    "unauthorized",
    "forbidden",
    "no basic auth credentials",
    "no matching manifest",
    "unknown blob",
    "unsupported",
    "verification failed",
];

impl From<RegistryError> for EngineError {
    fn from(error: RegistryError) -> Self {
        EngineError::Refused { operation: "pull the image", source: io::Error::other(error).into() }
    }
}

impl From<&EngineError> for PullFailure {
    /// Classifies an error of [`Engine::pull`](crate::Engine::pull).
    fn from(error: &EngineError) -> PullFailure {
        match error {
            EngineError::Refused { source: Cause::Docker(error), .. } => of_docker(error),
            EngineError::Refused { source: Cause::Io(error), .. } => {
                let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<RegistryError>());
                inner.map_or(PullFailure::Temporary, |inner| inner.failure)
            }
            other if other.may_retry() => PullFailure::Temporary,
            _ => PullFailure::Permanent,
        }
    }
}

fn of_docker(error: &bollard::errors::Error) -> PullFailure {
    // The message of an error in the middle of a pull is only in this form.
    let text = format!("{error:?}").to_lowercase();
    let says = |words: &[&str]| words.iter().any(|word| text.contains(word));
    match status(error) {
        Some(429) => PullFailure::RateLimited,
        _ if says(&DOCKER_RATE_LIMITED) => PullFailure::RateLimited,
        Some(400..500) => PullFailure::Permanent,
        _ if says(&DOCKER_PERMANENT) => PullFailure::Permanent,
        _ => PullFailure::Temporary,
    }
}

#[cfg(test)]
mod tests {
    use bollard::errors::Error as Docker;

    use super::PullFailure::{Permanent, RateLimited, Temporary};
    use super::*;

    #[test]
    fn errors_of_docker_are_classified_by_status_and_text() {
        let response =
            |status_code, text: &str| Docker::DockerResponseServerError { status_code, message: text.into() };
        let later = |text: &str| Docker::DockerStreamError { error: text.into() };
        for (error, failure) in [
            (response(500, "toomanyrequests: You have reached your pull rate limit."), RateLimited),
            (response(429, ""), RateLimited),
            (
                response(500, "error parsing HTTP 429 response body: unexpected end of JSON input"),
                RateLimited,
            ),
            (response(500, "error parsing HTTP 403 response body: invalid character '<'"), Permanent),
            (later("unexpected status code: 429 Too Many Requests"), RateLimited),
            (response(404, "pull access denied for a, repository does not exist"), Permanent),
            (response(500, "Head \"http://r.test/v2/a/manifests/1\": no basic auth credentials"), Permanent),
            (later("no matching manifest for linux/amd64 in the manifest list entries"), Permanent),
            (response(500, "dial tcp 127.0.0.1:429: connect: connection refused"), Temporary),
            (later("unexpected EOF"), Temporary),
            (Docker::RequestTimeoutError, Temporary),
        ] {
            let error = EngineError::docker("pull the image", error);
            assert_eq!(PullFailure::of(&error), failure, "{error:?}");
        }
    }
}
