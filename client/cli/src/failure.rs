//! Failures of commands: messages, hints and exit status.

use std::fmt::{self, Display};
use std::io::{self, Write};
use std::process::ExitCode;

use muster_client::api::{ErrorCode, InvocationState};
use muster_client::{Client, Error};
use muster_core::with_causes;

use super::{output, permission_hint, similar};

const UNKNOWN_OUTCOME: &str = "it may have taken effect: check before you retry the command";
const NO_PROXY: &str = "to reach the cluster without the proxy, add its hosts to NO_PROXY";

#[derive(Debug)]
pub(super) enum Failure {
    /// The arguments are wrong.
    Usage(String),
    /// The command was refused or failed.
    Failed(String),
    /// A request failed. `what` completes "cannot …"; `changes` is false if the request only reads.
    Request { what: String, changes: bool, error: Error },
    /// The program that reads the output has closed it.
    PipeClosed,
    /// A command in the cluster ended with this code, and has printed its own error.
    Exited(u8),
}

impl Failure {
    pub(super) fn failed(message: impl Into<String>) -> Self {
        Failure::Failed(message.into())
    }

    /// Whether a node has answered with this HTTP status.
    pub(super) fn has_status(&self, status: u16) -> bool {
        matches!(self, Failure::Request { error, .. } if error.status() == Some(status))
    }

    /// Adds the hint that the code of the error allows: how to get a permission, or the name that was probably meant.
    pub(super) async fn with_suggestion(self, client: &Client) -> Self {
        let Failure::Request { error: Error::Problem { problem, .. }, .. } = &self else { return self };
        let hint = match permission_hint::of(client, problem).await {
            Some(hint) => hint,
            // An unknown field has no code of its own.
            None if matches!(problem.code, ErrorCode::InvalidBody | ErrorCode::InvalidQuery)
                && problem.detail.contains("unknown field") =>
            {
                "the nodes are older than this `muster`: upgrade them, or remove that setting".to_owned()
            }
            None if problem.code == ErrorCode::NoPath => {
                "the nodes seem to be older than this `muster`: upgrade them".to_owned()
            }
            None => match similar::of_missing(client, problem).await {
                Some(meant) => format!("did you mean `{meant}`?"),
                None => return self,
            },
        };
        Failure::Failed(format!("{self}\n  {hint}"))
    }
}

impl std::error::Error for Failure {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Failure::Request { error, .. } => Some(error),
            _ => None,
        }
    }
}

impl From<muster_project::Failure> for Failure {
    fn from(failure: muster_project::Failure) -> Self {
        match failure {
            muster_project::Failure::Usage(message) => Failure::Usage(message),
            other => Failure::Failed(other.to_string()),
        }
    }
}

/// For errors of writing to standard output. Other IO errors need a message of their own.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Failure::PipeClosed,
            _ => Failure::Failed(format!("cannot write the output: {error}")),
        }
    }
}

/// Adds the attempted operation to an error. It completes the message "cannot …".
pub(super) trait ErrorContext<T> {
    /// For a request that only reads: "list functions".
    fn doing(self, what: impl Display) -> Result<T, Failure>;

    /// For a request that changes something: "delete function `alpha`".
    fn changing(self, what: impl Display) -> Result<T, Failure>;
}

impl<T> ErrorContext<T> for Result<T, Error> {
    fn doing(self, what: impl Display) -> Result<T, Failure> {
        self.map_err(|error| Failure::Request { what: what.to_string(), changes: false, error })
    }

    fn changing(self, what: impl Display) -> Result<T, Failure> {
        self.map_err(|error| Failure::Request { what: what.to_string(), changes: true, error })
    }
}

impl Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Usage(message) | Failure::Failed(message) => f.write_str(message),
            Failure::Request { what, error, .. } => write!(f, "cannot {what}: {}", with_causes(error)),
            Failure::PipeClosed => f.write_str("the output was closed"),
            Failure::Exited(code) => write!(f, "the command exited with code {code}"),
        }
    }
}

/// Prints the failure to standard error and returns the exit status.
pub(super) fn exit(result: Result<(), Failure>, with_key: bool) -> ExitCode {
    let (message, code) = match result {
        Ok(()) | Err(Failure::PipeClosed) => return ExitCode::SUCCESS,
        Err(Failure::Exited(code)) => return ExitCode::from(code),
        Err(Failure::Usage(message)) => (message, 2),
        Err(Failure::Failed(message)) => (message, 1),
        Err(Failure::Request { what, changes, error }) => {
            let code = if matches!(error, Error::Invalid { .. }) { 2 } else { 1 };
            let hint = hint(&error, with_key, changes).map(|hint| format!("\n  {hint}")).unwrap_or_default();
            (format!("cannot {what}: {}{hint}", with_causes(&error)), code)
        }
    };
    // If standard error is closed, the exit status has to suffice.
    let _ = writeln!(io::stderr(), "error: {}", output::message(&message));
    ExitCode::from(code)
}

/// What the user can do about it.
fn hint(error: &Error, with_key: bool, changes: bool) -> Option<&'static str> {
    let has_proxy = |url: &str| muster_outbound::proxy_for(url).is_some();
    match (error, error.status()) {
        (Error::Unreachable { tried }, _) if tried.iter().any(|node| node.unknown_issuer) => Some(
            "if you trust the node, use --ca-file or MUSTER_CA_FILE with the PEM file of its certificate or of the \
             authority that signed it. For the cluster's own authority, use `muster login URL --pin PIN`, with the pin that \
             `muster-node doctor` prints on a host",
        ),
        (Error::Unreachable { tried }, _) if tried.iter().any(|node| has_proxy(&node.url)) => Some(NO_PROXY),
        (Error::Malformed { .. }, Some(502 | 504)) if changes => Some(UNKNOWN_OUTCOME),
        (Error::Malformed { node, .. }, Some(403 | 502..=504)) if has_proxy(node) => Some(NO_PROXY),
        (Error::Unreachable { .. }, _) => {
            Some("is the cluster running? Set --url or MUSTER_URL to the addresses of its nodes")
        }
        (Error::Problem { problem, .. }, Some(403)) if problem.detail.ends_with("is not an admin") => {
            Some("only an administrator can do this: use an administrator's key")
        }
        (_, Some(401)) if !with_key => {
            Some("no API key was given: use `muster login URL`, MUSTER_KEY or --key-file")
        }
        (Error::Broken { node, source }, _)
            if node.starts_with("http://") && with_causes(source).contains("invalid HTTP version") =>
        {
            Some("the node seems to speak TLS: use https:// in place of http://")
        }
        (Error::Broken { .. } | Error::Timeout { .. }, _) if changes => Some(UNKNOWN_OUTCOME),
        (Error::Problem { problem, .. }, Some(503)) if changes && problem.invocation_state.is_none() => {
            Some(UNKNOWN_OUTCOME)
        }
        (Error::Problem { problem, .. }, _) => match problem.invocation_state? {
            // A wrong request fails again, so there is no hint to repeat it.
            InvocationState::NotStarted if problem.status < 500 && problem.status != 429 => None,
            InvocationState::NotStarted => Some("the function did not run: it is safe to retry"),
            InvocationState::Started => Some("the function has run, or is still running"),
            InvocationState::Unknown => Some("the function may have run"),
        },
        _ => None,
    }
}
