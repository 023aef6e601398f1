//! Errors, and whether the request may have had an effect.

use std::time::Duration;

use http::StatusCode;
use muster_api::{ErrorCode, InvocationState, Problem};

use crate::proxy::named;

/// A failed request.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Muster returned a problem document.
    #[error("{problem}")]
    Problem {
        problem: Box<Problem>,
        /// How long to wait before the next attempt.
        retry_after: Option<Duration>,
    },
    /// No node could be connected to, or none responded to a probe. Nothing was sent.
    #[error("cannot connect to any node: {}", list(tried))]
    Unreachable { tried: Vec<UnreachableNode> },
    /// The connection broke after the request was sent. The node may have executed it.
    #[error("{} closed the connection before the response was complete", named(node))]
    Broken {
        node: String,
        #[source]
        source: reqwest::Error,
    },
    /// The response did not arrive in time. The node may have executed the request.
    #[error("{} did not respond in time", named(node))]
    Timeout {
        node: String,
        #[source]
        source: Option<reqwest::Error>,
    },
    /// A response without the JSON that the API promises. Usually a proxy or another server responded.
    #[error("{} returned {}: {what}", named(node), status.as_u16())]
    Malformed {
        node: String,
        status: StatusCode,
        what: String,
        #[source]
        source: Option<serde_json::Error>,
    },
    /// The request cannot be made from these arguments. Nothing was sent.
    #[error("{what} cannot be used: {why}")]
    Invalid { what: String, why: String },
    /// [`Client::wait_ready`](crate::Client::wait_ready) gave up.
    #[error("function `{function}` is not ready: {why}")]
    NotReady { function: String, why: String },
}

/// A node that could not be connected to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnreachableNode {
    pub url: String,
    pub why: String,
    /// The node's certificate is valid, but not signed by a trusted authority: see
    /// [`Options::ca_file`](crate::Options::ca_file).
    pub unknown_issuer: bool,
}

impl UnreachableNode {
    pub(crate) fn new(node: &str, why: String) -> Self {
        UnreachableNode {
            url: node.to_owned(),
            why: muster_outbound::rule().explain(node, why),
            unknown_issuer: false,
        }
    }

    /// Explains a failure to connect.
    pub(crate) fn after(node: &str, error: &reqwest::Error) -> Self {
        let unknown_issuer = crate::tls::is_unknown_issuer(error);
        let why = if unknown_issuer {
            "its certificate is not signed by a trusted authority".to_owned()
        } else if crate::tls::is_plain_text(error) {
            "it does not speak TLS: use http:// in place of https://".to_owned()
        } else {
            match root_cause(error) {
                // What `openssl req -x509` makes without further options.
                cause if cause.contains("CaUsedAsEndEntity") => {
                    "its certificate is for an authority, not for \
                             a server: make it with `basicConstraints=CA:FALSE`"
                        .to_owned()
                }
                cause => cause,
            }
        };
        UnreachableNode { unknown_issuer, ..UnreachableNode::new(node, why) }
    }
}

impl Error {
    pub fn problem(&self) -> Option<&Problem> {
        match self {
            Error::Problem { problem, .. } => Some(problem),
            _ => None,
        }
    }

    /// `None` if Muster did not return a problem document, for example because no node was reachable. A code that this release does
    /// not know becomes the [general](ErrorCode::general) one of its status.
    pub fn code(&self) -> Option<ErrorCode> {
        self.problem().map(|problem| problem.code)
    }

    /// The HTTP status, where there was a response.
    pub fn status(&self) -> Option<u16> {
        match self {
            Error::Problem { problem, .. } => Some(problem.status),
            Error::Malformed { status, .. } => Some(status.as_u16()),
            _ => None,
        }
    }

    /// After a failed invocation: whether the function may have run.
    pub fn invocation_state(&self) -> InvocationState {
        match self {
            Error::Unreachable { .. } | Error::Invalid { .. } | Error::NotReady { .. } => {
                InvocationState::NotStarted
            }
            Error::Problem { problem, .. } => problem.invocation_state.unwrap_or(InvocationState::Unknown),
            Error::Broken { .. } | Error::Timeout { .. } | Error::Malformed { .. } => {
                InvocationState::Unknown
            }
        }
    }

    pub(crate) fn invalid(what: impl Into<String>, why: impl Into<String>) -> Self {
        Error::Invalid { what: what.into(), why: why.into() }
    }

    /// An error after the request was sent, or may have been.
    pub(crate) fn after_sending(node: &str, source: reqwest::Error) -> Self {
        let node = node.to_owned();
        let source = source.without_url();
        if source.is_timeout() {
            Error::Timeout { node, source: Some(source) }
        } else {
            Error::Broken { node, source }
        }
    }
}

fn list(tried: &[UnreachableNode]) -> String {
    let each: Vec<String> = tried.iter().map(|t| format!("{} ({})", t.url, t.why)).collect();
    each.join(", ")
}

/// The innermost cause, which is the most specific one: "Connection refused".
pub(crate) fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}
