//! Sends a request until a node answers it: failover, retries, deadlines.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use http::header::{CONTENT_TYPE, HeaderMap};
use http::{Method, StatusCode};
use muster_api::{ErrorCode, InvocationState, PROBLEM_JSON, Problem, headers, view};
use muster_outbound::Proxy;
use reqwest::Url;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::body::COLLECTED_MAX;
use crate::error::root_cause;
use crate::nodes::{Nodes, Watch};
use crate::unknown::UnknownLog;
use crate::{Body, Error, Key, Options, ResponseBody, UnreachableNode, proxy};

/// The most nodes that a client accepts: it may try each of them before it gives up.
const NODES_MAX: usize = 256;
/// Problem documents are short. A longer one was not written by Muster.
const PROBLEM_MAX: usize = 64 * 1024;
/// How many times all nodes are tried if their connections break and none sends `Retry-After`.
const BROKEN_ROUNDS_MAX: u32 = 2;
const BROKEN_PAUSE: Duration = Duration::from_millis(100);
/// The shortest wait before a node is tried again, even if `Retry-After` is shorter.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// The [`Watch::patience`] of a read, which costs little to repeat.
const READ_PATIENCE: Duration = Duration::from_millis(500);
/// The patience of anything else that can continue on another node.
pub(crate) const REPEAT_PATIENCE: Duration = Duration::from_secs(1);
/// The least patience of a request that fails if its node is given up.
const FINAL_PATIENCE: Duration = Duration::from_secs(10);
/// How many characters of an unexpected response an error quotes.
const QUOTED_MAX: usize = 200;

#[derive(Debug)]
pub(crate) struct Transport {
    nodes: Arc<Nodes>,
    key: Option<Key>,
    pub(crate) options: Options,
    http: reqwest::Client,
    pub(crate) unknown: Arc<UnknownLog>,
}

/// When a request that reached a node may be sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryRule {
    /// Always: it is idempotent.
    Harmless,
    /// Only if Muster says that the function did not start, or that nothing was changed.
    IfNotStarted,
}

#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) method: Method,
    /// Path and query, percent-encoded.
    pub(crate) path: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Body,
    pub(crate) repeat: RetryRule,
    /// Time for one node to send its whole response.
    pub(crate) limit: Option<Duration>,
    /// After this time there are no more attempts.
    pub(crate) deadline: Duration,
    /// Whether to wait and try again after every node has failed.
    pub(crate) wait_and_retry: bool,
    /// Time for one node to send the head of its response.
    pub(crate) head_limit: Option<Duration>,
    /// Whether the caller reads the body while it arrives.
    pub(crate) streams: bool,
    /// Whether this is an invocation: the response is then the function's, with any status.
    pub(crate) invocation: bool,
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) node: String,
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: ResponseBody,
    unknown: Arc<UnknownLog>,
}

impl Transport {
    pub(crate) fn new(nodes: Vec<Url>, key: Option<Key>, options: Options) -> Result<Self, Error> {
        if !(1..=NODES_MAX).contains(&nodes.len()) {
            return Err(Error::invalid("the list of nodes", format!("expected 1 to {NODES_MAX} URLs")));
        }
        let builder = muster_outbound::client();
        // The default of 30 s would cut off a long request body while its function is still starting.
        #[cfg(target_os = "linux")]
        let builder = builder.tcp_user_timeout(None);
        let proxy = |node: &Url| muster_outbound::rule().proxy_for(node.as_str());
        let secured =
            nodes.iter().any(|node| node.scheme() == "https" || proxy(node).is_some_and(Proxy::is_secure));
        let tls = crate::tls::config(options.ca_file.as_deref(), secured)?;
        let http = builder
            .tls_backend_preconfigured(tls)
            .connect_timeout(options.connect_timeout)
            // A redirect belongs to the function's response, and the key must not be sent elsewhere.
            .redirect(reqwest::redirect::Policy::none())
            // This module decides about retries.
            .retry(reqwest::retry::never())
            .user_agent(concat!("muster/", env!("CARGO_PKG_VERSION")))
            .build()
            .map_err(|e| Error::invalid("the HTTP client", root_cause(&e)))?;
        let nodes = Arc::new(Nodes::new(nodes, http.clone(), options.connect_timeout));
        Ok(Transport { nodes, key, options, http, unknown: Arc::default() })
    }

    /// The node at which the next request starts.
    pub(crate) fn current(&self) -> &str {
        self.nodes.name(self.nodes.current())
    }

    /// Sends `call` until a node answers it.
    pub(crate) async fn send(&self, call: &Call) -> Result<Response, Error> {
        self.send_tracked(call, &mut false).await
    }

    /// As [`send`](Self::send). Sets `maybe_executed` if an attempt before the last one may have been executed.
    pub(crate) async fn send_tracked(
        &self,
        call: &Call,
        maybe_executed: &mut bool,
    ) -> Result<Response, Error> {
        let began = Instant::now();
        let mut number = 1;
        loop {
            let mut round = RoundFailures::default();
            let mut untried: Vec<usize> = self.nodes.starting_at(self.nodes.current()).collect();
            let left = || call.deadline.saturating_sub(began.elapsed());
            while !untried.is_empty() {
                if left().is_zero() && !round.is_empty() {
                    return Err(round.into_error());
                }
                // A read does no harm on a node that hangs, so its first attempt saves the probe.
                let node = if call.is_read() && number == 1 && round.is_empty() {
                    untried[0]
                } else {
                    match self.choose(&mut untried, &round, left()).await {
                        Ok(node) => node,
                        Err(unreachable) => {
                            round.tried.extend(unreachable);
                            break;
                        }
                    }
                };
                untried.retain(|other| *other != node);
                match self.watched_attempt(node, &untried, call, left()).await {
                    Ok(answer) => return Ok(answer),
                    Err(failure) if !call.may_repeat(&failure) => return Err(failure.into_error()),
                    Err(failure) => {
                        *maybe_executed |= !matches!(failure, Failure::Refused(_));
                        round.note(failure);
                    }
                }
            }
            match round.pause(number) {
                Some(pause) if call.wait_and_retry && began.elapsed() + pause < call.deadline => {
                    tokio::time::sleep(pause).await;
                }
                _ => return Err(round.into_error()),
            }
            number += 1;
        }
    }

    /// The node for the next attempt.
    async fn choose(
        &self,
        untried: &mut [usize],
        round: &RoundFailures,
        left: Duration,
    ) -> Result<usize, Vec<UnreachableNode>> {
        let current = self.nodes.current();
        untried.rotate_left(untried.iter().position(|node| *node == current).unwrap_or(0));
        if self.nodes.is_trusted(untried[0]) {
            return Ok(untried[0]);
        }
        let Options { connect_timeout, deadline, .. } = self.options;
        // A node that has responded deserves another attempt more than the silent ones deserve a long wait.
        let has_alternative = round.busy.is_some() || round.broken.is_some();
        let limit = if has_alternative { connect_timeout } else { left.min(deadline).max(connect_timeout) };
        self.nodes.choose(untried, limit).boxed().await
    }

    /// An attempt that ends if its node hangs. Its outcome decides where later requests start.
    async fn watched_attempt(
        &self,
        node: usize,
        untried: &[usize],
        call: &Call,
        left: Duration,
    ) -> Result<Response, Failure> {
        let watch = |patience| Watch { nodes: Arc::clone(&self.nodes), node, patience };
        let last_resort = watch(FINAL_PATIENCE.max(self.options.attempt_timeout));
        let failover = watch(if call.is_read() {
            READ_PATIENCE
        } else if call.body.is_stream() {
            // An upload may fill the link, and so delay the probes of its own node.
            FINAL_PATIENCE
        } else {
            REPEAT_PATIENCE
        });
        let may_fail_over =
            call.repeat == RetryRule::Harmless && call.body.is_repeatable() && !untried.is_empty();
        let mut result = tokio::select! {
            biased;
            result = self.attempt(self.nodes.name(node), call, left) => result,
            // A function that has started needs no quorum to finish.
            error = failover.outdone(untried, !call.invocation), if may_fail_over => Err(Failure::Broken(error)),
            error = last_resort.hung(), if self.nodes.count() > 1 => Err(Failure::Broken(error)),
        };
        match &result {
            Ok(_) | Err(Failure::Final(_)) => self.nodes.prefer(node),
            Err(_) => self.nodes.avoid(node),
        }
        if let Ok(response) = &mut result
            && self.nodes.count() > 1
        {
            response.body.watch = Some(last_resort);
            if call.invocation {
                self.nodes.note_served(node);
            }
        }
        result
    }

    async fn attempt(&self, name: &str, call: &Call, left: Duration) -> Result<Response, Failure> {
        let url = Url::parse(&format!("{name}{}", call.path)).map_err(|e| {
            Failure::Final(Error::invalid(format!("the path `{}`", call.path), e.to_string()))
        })?;
        let Some(body) = call.body.attempt() else {
            return Err(Failure::Final(Error::invalid("the body", "it was already read")));
        };
        let mut headers = call.headers.clone();
        if let Some(key) = &self.key {
            key.authorize(&mut headers);
        }
        let mut request = self.http.request(call.method.clone(), url).headers(headers);
        if !call.body.is_empty() {
            request = request.body(body);
        }
        if let Some(limit) = call.limit {
            // The deadline limits retries; it must not cut off a running invocation.
            request = request.timeout(if call.invocation { limit } else { limit.min(left) });
        }
        let sending = request.send();
        let sent = match call.head_limit {
            None => sending.await,
            Some(limit) => match tokio::time::timeout(limit.min(left), sending).await {
                Ok(sent) => sent,
                Err(_elapsed) => {
                    return Err(Failure::Broken(Error::Timeout { node: name.to_owned(), source: None }));
                }
            },
        };
        match sent {
            Ok(response) => Response::read(name, response, call, Arc::clone(&self.unknown)).await,
            Err(error) if error.is_connect() => Err(Failure::Refused(UnreachableNode::after(name, &error))),
            Err(error) if error.is_builder() => {
                Err(Failure::Final(Error::invalid("the request", root_cause(&error))))
            }
            Err(error) => Err(Failure::Broken(Error::after_sending(name, error))),
        }
    }
}

impl Call {
    fn is_read(&self) -> bool {
        self.method == Method::GET && !self.invocation
    }

    fn may_repeat(&self, failure: &Failure) -> bool {
        let harmless = match failure {
            Failure::Refused(_) => return true,
            Failure::Final(_) => return false,
            Failure::Broken(_) => self.repeat == RetryRule::Harmless,
            Failure::Busy { not_started, .. } => self.repeat == RetryRule::Harmless || *not_started,
        };
        harmless && (self.body.is_repeatable() || self.body.attempt().is_some())
    }
}

impl Response {
    async fn read(
        node: &str,
        response: reqwest::Response,
        call: &Call,
        unknown: Arc<UnknownLog>,
    ) -> Result<Self, Failure> {
        let Call { invocation, streams, .. } = *call;
        let status = response.status();
        let headers = response.headers().clone();
        let body = ResponseBody::new(node, response);
        let mut answer = Response { node: node.to_owned(), status, headers, body, unknown };
        let is_problem = status.as_u16() >= 400 && answer.is_problem_json();
        let is_from_proxy = !is_problem && proxy::is_error_page(node, status, &answer.headers);
        let wanted = match (is_problem || is_from_proxy, streams && (invocation || status.is_success())) {
            (true, _) => PROBLEM_MAX,
            (false, true) => return Ok(answer),
            (false, false) => COLLECTED_MAX,
        };
        let filled = answer.body.fill(wanted).await;
        // A proxy that refuses an upload may reset the connection before its page is read.
        if is_from_proxy {
            return Err(answer.proxy_failure());
        }
        let whole = filled.map_err(Failure::Broken)?;
        match answer.problem(invocation) {
            Some(problem) if is_problem && whole => {
                let not_started = if invocation {
                    problem.invocation_state == Some(InvocationState::NotStarted)
                } else {
                    // A change that may have been made has the code `outcome_unknown`.
                    matches!(problem.code, ErrorCode::NoQuorum | ErrorCode::DiskFull)
                };
                let error = Error::Problem {
                    problem: Box::new(problem),
                    retry_after: muster_outbound::retry_after(&answer.headers),
                };
                Err(answer.refusal(error, not_started))
            }
            _ if invocation => Ok(answer),
            _ if !whole => Err(Failure::Final(answer.malformed("the response is too long", None))),
            _ if answer.status.is_success() => Ok(answer),
            _ => Err(answer.refusal(answer.unexpected(), false)),
        }
    }

    /// The body as JSON, without what this version does not know.
    pub(crate) fn json<T: DeserializeOwned + Serialize>(&self) -> Result<T, Error> {
        serde_json::from_slice(self.body.peek()).or_else(|_| self.json_with(view::read))
    }

    /// As [`json`](Self::json), for types that [`view::read`] cannot read as a whole.
    pub(crate) fn json_with<T: Serialize>(
        &self,
        read: impl FnOnce(&Value) -> serde_json::Result<T>,
    ) -> Result<T, Error> {
        let malformed = |error| self.malformed("the body is not the expected JSON", Some(error));
        let sent = serde_json::from_slice(self.body.peek()).map_err(malformed)?;
        let value = read(&sent).map_err(malformed)?;
        self.unknown.record(&sent, &value);
        Ok(value)
    }

    fn is_problem_json(&self) -> bool {
        let kind = self.headers.get(CONTENT_TYPE).and_then(|v| v.to_str().ok()).unwrap_or_default();
        kind.split(';').next().is_some_and(|kind| kind.trim().eq_ignore_ascii_case(PROBLEM_JSON))
    }

    /// The problem document of Muster itself. A function may respond with any document, but cannot set Muster's headers.
    fn problem(&self, invocation: bool) -> Option<Problem> {
        let has = |name: &str| self.headers.get(name).is_some_and(|value| !value.is_empty());
        if invocation && has(headers::INSTANCE) && !has(headers::ERROR_CODE) && !has(headers::INTERNAL) {
            return None;
        }
        let mut json: Value = serde_json::from_slice(self.body.peek()).ok()?;
        let in_header = self.headers.get(headers::ERROR_CODE).and_then(|code| code.to_str().ok());
        let known = in_header.or(json["code"].as_str()).and_then(ErrorCode::from_name);
        let code = known.unwrap_or(ErrorCode::general(self.status.as_u16()));
        json.as_object_mut()?.insert("code".to_owned(), code.as_str().into());
        view::read(&json).ok()
    }

    fn refusal(&self, error: Error, not_started: bool) -> Failure {
        let retry_after = match self.status {
            StatusCode::SERVICE_UNAVAILABLE => muster_outbound::retry_after(&self.headers),
            // Another node may have room, but waiting makes none.
            StatusCode::INSUFFICIENT_STORAGE => None,
            _ => return Failure::Final(error),
        };
        Failure::Busy { error, retry_after, not_started }
    }

    fn proxy_failure(&self) -> Failure {
        let advice = proxy::advice(self.status, &self.headers).unwrap_or_default();
        match self.status {
            StatusCode::PROXY_AUTHENTICATION_REQUIRED => {
                Failure::Refused(UnreachableNode::new(&self.node, advice))
            }
            StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT => {
                Failure::Broken(self.malformed(&advice, None))
            }
            _ => self.refusal(self.malformed(&advice, None), false),
        }
    }

    /// The error for a response that is neither a success nor a problem document.
    fn unexpected(&self) -> Error {
        let text = String::from_utf8_lossy(self.body.peek());
        let quoted: String = text.trim().chars().take(QUOTED_MAX).collect();
        let advice = proxy::advice(self.status, &self.headers).map(|advice| format!("; {advice}"));
        self.malformed(
            &format!("expected a problem document, got `{quoted}`{}", advice.unwrap_or_default()),
            None,
        )
    }

    pub(crate) fn malformed(&self, what: &str, source: Option<serde_json::Error>) -> Error {
        Error::Malformed { node: self.node.clone(), status: self.status, what: what.to_owned(), source }
    }
}

/// Why an attempt failed.
enum Failure {
    /// Nothing was sent.
    Refused(UnreachableNode),
    /// The node may have executed the request.
    Broken(Error),
    /// The node is temporarily unable to execute it (503 or 507).
    Busy { error: Error, retry_after: Option<Duration>, not_started: bool },
    /// Another attempt would fail too.
    Final(Error),
}

impl Failure {
    fn into_error(self) -> Error {
        match self {
            Failure::Refused(tried) => Error::Unreachable { tried: vec![tried] },
            Failure::Broken(error) | Failure::Busy { error, .. } | Failure::Final(error) => error,
        }
    }
}

/// The failures of one attempt at every node.
#[derive(Default)]
struct RoundFailures {
    tried: Vec<UnreachableNode>,
    broken: Option<Error>,
    busy: Option<Error>,
    retry_after: Option<Duration>,
}

impl RoundFailures {
    fn note(&mut self, failure: Failure) {
        match failure {
            Failure::Refused(tried) => self.tried.push(tried),
            Failure::Busy { error, retry_after, .. } => {
                self.retry_after = self.retry_after.into_iter().chain(retry_after).min();
                self.busy = Some(error);
            }
            Failure::Broken(error) | Failure::Final(error) => self.broken = Some(error),
        }
    }

    fn is_empty(&self) -> bool {
        self.tried.is_empty() && self.broken.is_none() && self.busy.is_none()
    }

    /// How long to wait before round `number + 1`; `None` if another round would not help.
    fn pause(&self, number: u32) -> Option<Duration> {
        match self.retry_after {
            Some(wait) => Some(jittered(wait.max(PAUSE_MIN))),
            None if self.broken.is_some() && number < BROKEN_ROUNDS_MAX => Some(jittered(BROKEN_PAUSE)),
            None => None,
        }
    }

    /// The most informative error: a node's response before a broken connection.
    fn into_error(self) -> Error {
        self.busy.or(self.broken).unwrap_or(Error::Unreachable { tried: self.tried })
    }
}

/// `wait` plus up to a quarter, so that clients do not retry all at the same time.
fn jittered(wait: Duration) -> Duration {
    let random = getrandom::u32().unwrap_or_default() % 1024;
    wait + wait / 4 * random / 1024
}
