//! Whether and when a failed pull is worth repeating.

use std::io;
use std::time::Duration;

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

impl PullFailure {
    /// Classifies the error of a pull.
    pub fn of(error: impl Into<PullFailure>) -> PullFailure {
        error.into()
    }
}

/// A request to a registry has failed.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct RegistryError {
    pub failure: PullFailure,
    pub message: String,
}

impl RegistryError {
    pub fn temporary(message: impl Into<String>) -> Self {
        RegistryError { failure: PullFailure::Temporary, message: message.into() }
    }

    pub fn permanent(message: impl Into<String>) -> Self {
        RegistryError { failure: PullFailure::Permanent, message: message.into() }
    }

    /// The failures of two servers together. The one that may end first decides when to try again.
    pub fn and(self, other: RegistryError) -> Self {
        let message = format!("{}; {}", self.message, other.message);
        RegistryError { failure: self.failure.min(other.failure), message }
    }
}

impl From<io::Error> for RegistryError {
    fn from(error: io::Error) -> Self {
        RegistryError::temporary(format!("cannot store the download: {error}"))
    }
}
