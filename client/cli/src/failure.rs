//! Failures of commands: messages, hints and exit status.

use std::fmt::{self, Display};
use std::io::{self, Write};
use std::process::ExitCode;

use muster_client::api::InvocationState;
use muster_client::{Client, Error};
use muster_core::with_causes;

use super::output::printable;
use super::similar;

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
}

impl Failure {
    pub(super) fn failed(message: impl Into<String>) -> Self {
        Failure::Failed(message.into())
    }

    /// Adds the name that was probably meant, if there is no function or account with the given name.
    pub(super) async fn with_suggestion(self, client: &Client) -> Self {
        let Failure::Request { what, error, .. } = &self else { return self };
        match similar::of_missing(client, error).await {
            Some(meant) => Failure::Failed(format!("cannot {what}: {error}\n  did you mean `{meant}`?")),
            None => self,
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
        }
    }
}

/// Prints the failure to standard error and returns the exit status.
pub(super) fn exit(result: Result<(), Failure>, with_key: bool) -> ExitCode {
    let (message, code) = match result {
        Ok(()) | Err(Failure::PipeClosed) => return ExitCode::SUCCESS,
        Err(Failure::Usage(message)) => (message, 2),
        Err(Failure::Failed(message)) => (message, 1),
        Err(Failure::Request { what, changes, error }) => {
            let code = if matches!(error, Error::Invalid { .. }) { 2 } else { 1 };
            let hint = match error.status() {
                Some(403) if error.problem().is_some() => Some(permission_hint(&error, &what)),
                _ => hint(&error, with_key, changes).map(str::to_owned),
            };
            let hint = hint.map(|hint| format!("\n  {hint}")).unwrap_or_default();
            (format!("cannot {what}: {}{hint}", with_causes(&error)), code)
        }
    };
    // If standard error is closed, the exit status has to suffice.
    let _ = writeln!(io::stderr(), "error: {}", printable(&message));
    ExitCode::from(code)
}

/// Says how to get the missing permission. The detail names the account, and the function or the roles that may do it.
fn permission_hint(error: &Error, what: &str) -> String {
    let detail = error.problem().map(|problem| problem.detail.clone()).unwrap_or_default();
    let names: Vec<&str> = detail.split('`').skip(1).step_by(2).collect();
    let command = match names[..] {
        [account, function, ..] if detail.contains("no grant") => {
            let action = if what.starts_with("invoke") { "" } else { " --action manage" };
            format!("grant {account} {function}{action}")
        }
        ["calls", account, function] => format!("grant {account} {function}"),
        [account] if detail.contains("may not deploy") => format!("grant {account} NAME --action manage"),
        // Its own role, and at least one besides `admin`.
        [account, _, role, _, ..] if detail.contains("needs the role") => {
            format!("accounts role {account} {role}")
        }
        _ => return "only an administrator can do this: use an administrator's key".to_owned(),
    };
    format!("an administrator can allow it with `muster {command}`")
}

/// What the user can do about it.
fn hint(error: &Error, with_key: bool, changes: bool) -> Option<&'static str> {
    let has_proxy = |url: &str| muster_outbound::proxy_for(url).is_some();
    match (error, error.status()) {
        (Error::Unreachable { tried }, _) if tried.iter().any(|node| node.unknown_issuer) => Some(
            "if you trust the node, use --ca-file or MUSTER_CA_FILE with the PEM file of its certificate or of the \
             authority that signed it",
        ),
        (Error::Unreachable { tried }, _) if tried.iter().any(|node| has_proxy(&node.url)) => Some(NO_PROXY),
        (Error::Malformed { .. }, Some(502 | 504)) if changes => Some(UNKNOWN_OUTCOME),
        (Error::Malformed { node, .. }, Some(403 | 502..=504)) if has_proxy(node) => Some(NO_PROXY),
        (Error::Unreachable { .. }, _) => {
            Some("is the cluster running? Set --url or MUSTER_URL to the addresses of its nodes")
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
