//! Whether and when a failed pull is worth repeating.

use std::io;
use std::time::Duration;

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

/// Ordered by how soon another attempt may succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PullFailure {
    /// The network, the registry or this host may recover soon.
    Temporary,
    /// The registry has asked for a pause, which ends after this time. Until then the engine sends it nothing.
    Throttled(Duration),
    /// The registry has asked for a pause of unknown length, which the caller must keep.
    RateLimited,
    /// Somebody must change the image, the credentials or the configuration.
    Permanent,
}

/// A request to a registry has failed.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct RegistryError {
    pub(crate) failure: PullFailure,
    pub(crate) message: String,
}

impl RegistryError {
    pub(crate) fn temporary(message: impl Into<String>) -> Self {
        RegistryError { failure: PullFailure::Temporary, message: message.into() }
    }

    pub(crate) fn permanent(message: impl Into<String>) -> Self {
        RegistryError { failure: PullFailure::Permanent, message: message.into() }
    }

    /// The failures of two servers together. The one that may end first decides when to try again.
    pub(crate) fn and(self, other: RegistryError) -> Self {
        let message = format!("{}; {}", self.message, other.message);
        RegistryError { failure: self.failure.min(other.failure), message }
    }
}

impl From<io::Error> for RegistryError {
    fn from(error: io::Error) -> Self {
        RegistryError::temporary(format!("cannot store the download: {error}"))
    }
}

impl From<RegistryError> for EngineError {
    fn from(error: RegistryError) -> Self {
        EngineError::Refused { operation: "pull the image", source: io::Error::other(error).into() }
    }
}

impl PullFailure {
    /// Classifies an error of [`Engine::pull`](crate::Engine::pull).
    pub fn of(error: &EngineError) -> PullFailure {
        match error {
            EngineError::Refused { source: Cause::Docker(error), .. } => PullFailure::of_docker(error),
            EngineError::Refused { source: Cause::Io(error), .. } => {
                let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<RegistryError>());
                inner.map_or(PullFailure::Temporary, |inner| inner.failure)
            }
            other if other.may_retry() => PullFailure::Temporary,
            _ => PullFailure::Permanent,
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
