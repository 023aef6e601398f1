//! The errors of engines, and whether a launch may be retried.

use muster_core::functions::EngineKind;
use muster_core::ids::{AccountName, InstanceId, PackageDigest};
use muster_hostnet::Finding;

use crate::disk::DiskFull;
use crate::instance::Exit;
use crate::package::PackageError;

#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// The engine did not answer. The operation may have succeeded or not.
    #[error("the container engine does not respond: {operation}")]
    Unavailable { operation: &'static str, source: Cause },
    /// The engine did not finish the operation in time. It may still succeed.
    #[error("timed out: {operation}")]
    Deadline { operation: &'static str },
    /// The engine returned an error.
    #[error("failed: {operation}")]
    Refused { operation: &'static str, source: Cause },
    /// The engine returned an unexpected result.
    #[error("{operation}: {problem}")]
    Unexpected { operation: &'static str, problem: String },
    #[error("the limit of {max} {what} on this host is reached")]
    Limit { what: &'static str, max: usize },
    #[error("there is not enough disk space for the image `{image}` on this host")]
    NoRoom { image: String, source: DiskFull },
    #[error("the image `{image}` is not on this host")]
    NoSuchImage { image: String },
    #[error("`{image}` is not a valid name of an image: {rule}")]
    BadImageName { image: String, rule: &'static str },
    #[error(
        "the account `{account}` may not use the image `{image}` on this host. An operator can allow it in \
         `engine.registries` or `engine.images`"
    )]
    ImageNotAllowed { image: String, account: AccountName },
    #[error(
        "the image `{image}` on this host differs from the one that was deployed. Put the same image on all hosts, or \
         deploy the function again"
    )]
    OtherImage { image: String },
    #[error("the package `{package}` is not unpacked or loaded on this host")]
    NoSuchPackage { package: String },
    #[error("the package {package} cannot be used")]
    BadPackage { package: PackageDigest, source: PackageError },
    #[error("the package {package} has no image `{image}`")]
    NotInPackage { package: PackageDigest, image: String },
    #[error("the image `{image}` is built for {image_platform}, but this host is {host_platform}")]
    WrongPlatform { image: String, image_platform: String, host_platform: String },
    #[error("the image `{image}` cannot be run: {problem}")]
    BadImage { image: String, problem: String },
    #[error("the program `{program}` does not exist or cannot be run")]
    NoSuchProgram { program: String, source: Cause },
    /// The process engine cannot run images, and the Docker engine cannot run commands.
    #[error("the {engine} engine cannot run this function's source")]
    WrongEngine { engine: EngineKind },
    /// Something else uses the name of the instance.
    #[error("the name {name} is in use by something else on this host")]
    NameTaken { name: String },
    #[error("the instance {instance} is not on this host")]
    NoSuchInstance { instance: InstanceId },
    /// The instance ended during its launch, or before a repeated launch.
    #[error("the instance {exit}")]
    Exited { exit: Exit },
}

/// The original error of Docker or the system.
#[derive(Debug, thiserror::Error)]
pub enum Cause {
    #[error(transparent)]
    Docker(#[from] Box<bollard::errors::Error>),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

impl EngineError {
    /// Whether another attempt to launch the same instance may succeed without any change. It is always safe.
    pub fn may_retry(&self) -> bool {
        match self {
            EngineError::Unavailable { .. }
            | EngineError::Deadline { .. }
            | EngineError::Unexpected { .. }
            | EngineError::Limit { .. }
            | EngineError::NoRoom { .. } => true,
            EngineError::Refused { source, .. } => source.is_temporary(),
            // The disk may be full temporarily.
            EngineError::BadPackage { source: PackageError::Io(_), .. } => true,
            EngineError::NoSuchImage { .. }
            | EngineError::BadImageName { .. }
            | EngineError::ImageNotAllowed { .. }
            | EngineError::OtherImage { .. }
            | EngineError::NoSuchPackage { .. }
            | EngineError::BadPackage { .. }
            | EngineError::NotInPackage { .. }
            | EngineError::WrongPlatform { .. }
            | EngineError::BadImage { .. }
            | EngineError::NoSuchProgram { .. }
            | EngineError::WrongEngine { .. }
            | EngineError::NameTaken { .. }
            | EngineError::NoSuchInstance { .. }
            | EngineError::Exited { .. } => false,
        }
    }

    /// The error for accounts that may only invoke the function. `None` if it may contain more than they may know, such as
    /// the output of the function or the answer of a registry.
    pub fn public_reason(&self) -> Option<String> {
        match self {
            EngineError::Exited { exit } => Some(exit.summary()),
            EngineError::NoSuchImage { .. }
            | EngineError::NoSuchPackage { .. }
            | EngineError::NotInPackage { .. }
            | EngineError::WrongPlatform { .. }
            | EngineError::NoSuchProgram { .. }
            | EngineError::WrongEngine { .. } => Some(self.to_string()),
            _ => None,
        }
    }

    /// The error and its causes in one line, for a log or a replicated failure reason.
    pub fn reason(&self) -> String {
        muster_core::with_causes(self)
    }

    /// Whether the engine did not respond, or not in time.
    pub fn is_unresponsive(&self) -> bool {
        matches!(self, EngineError::Unavailable { .. } | EngineError::Deadline { .. })
    }

    /// The cause and its remedy, if the engine knows one.
    pub fn finding(&self) -> Option<Finding> {
        match self {
            EngineError::Refused { source: Cause::Io(error), .. } => {
                error.get_ref()?.downcast_ref::<Finding>().cloned()
            }
            EngineError::Unavailable { source: Cause::Docker(_), .. } => Some(Finding::new(
                self.reason(),
                "Start Docker, and check `engine.docker_socket` and that the node's user may use it",
            )),
            _ => None,
        }
    }

    /// For an instance that would run without its firewall rules.
    pub(crate) fn unfiltered(why: Finding) -> Self {
        EngineError::Refused { operation: "isolate the instance", source: std::io::Error::other(why).into() }
    }

    /// Converts an error of Docker during `operation`.
    pub(crate) fn docker(operation: &'static str, error: bollard::errors::Error) -> Self {
        use bollard::errors::Error as Docker;
        match error {
            Docker::RequestTimeoutError => EngineError::Deadline { operation },
            Docker::SocketNotFoundError(_)
            | Docker::IOError { .. }
            | Docker::HyperResponseError { .. }
            | Docker::HyperLegacyError { .. } => {
                EngineError::Unavailable { operation, source: Box::new(error).into() }
            }
            _ => EngineError::Refused { operation, source: Box::new(error).into() },
        }
    }
}

impl Cause {
    /// Whether it is an internal error of Docker (5xx), or a temporary lack of resources.
    fn is_temporary(&self) -> bool {
        match self {
            Cause::Docker(error) => status(error).is_none_or(|code| code >= 500),
            Cause::Io(error) => {
                use std::io::ErrorKind as Kind;
                matches!(error.kind(), Kind::WouldBlock | Kind::OutOfMemory | Kind::Interrupted)
            }
        }
    }
}

/// The HTTP status of Docker's answer, if there was one.
pub(crate) fn status(error: &bollard::errors::Error) -> Option<u16> {
    match error {
        bollard::errors::Error::DockerResponseServerError { status_code, .. } => Some(*status_code),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answered(status_code: u16) -> bollard::errors::Error {
        bollard::errors::Error::DockerResponseServerError { status_code, message: "why".into() }
    }

    #[test]
    fn temporary_errors_may_be_retried() {
        let gone = bollard::errors::Error::SocketNotFoundError("/nowhere".into());
        for (error, again) in [
            (EngineError::docker("create", answered(400)), false),
            (EngineError::docker("create", answered(409)), false),
            (EngineError::docker("create", answered(500)), true),
            (EngineError::docker("create", gone), true),
            (EngineError::docker("create", bollard::errors::Error::RequestTimeoutError), true),
            (EngineError::NoSuchImage { image: "a".into() }, false),
            (EngineError::Exited { exit: Exit::default() }, false),
        ] {
            assert_eq!(error.may_retry(), again, "{error:?}");
        }
    }

    #[test]
    fn the_reason_contains_each_cause_once() {
        let error = EngineError::docker("create the container", answered(500));
        assert_eq!(error.to_string(), "failed: create the container");
        let reason = "failed: create the container: Docker responded with status code 500: why";
        assert_eq!(error.reason(), reason);
    }
}
