//! Sends a request until a node answers it: failover, retries, deadlines.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap};
use http::{Method, StatusCode};
use muster_api::{ErrorCode, InvocationState, PROBLEM_JSON, Problem, ProblemDetails, headers};
use muster_outbound::Proxy;
use reqwest::Url;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::body::COLLECTED_MAX;
use crate::error::root_cause;
use crate::unknown::UnknownLog;
use crate::{Body, Error, Key, Options, ResponseBody, UnreachableNode, detailed, lenient, proxy, uncoded};

/// The most nodes that a client accepts: it may try each of them before it gives up.
pub(crate) const NODES_MAX: usize = 256;
/// Problem documents are short. A longer one was not written by Muster.
const PROBLEM_MAX: usize = 64 * 1024;
/// How many times all nodes are tried if their connections break and none sends `Retry-After`.
const BROKEN_ROUNDS_MAX: u32 = 2;
const BROKEN_PAUSE: Duration = Duration::from_millis(100);
/// The shortest wait before a node is tried again, even if `Retry-After` is shorter.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// How many characters of an unexpected response an error quotes.
const QUOTED_MAX: usize = 200;

#[derive(Debug)]
pub(crate) struct Transport {
    nodes: Vec<Url>,
    key: Option<Key>,
    pub(crate) options: Options,
    http: reqwest::Client,
    /// Index of the node that answered last. The next request starts there.
    current: AtomicUsize,
    pub(crate) unknown: Arc<UnknownLog>,
}

/// When a request that reached a node may be sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryRule {
    /// Always: it is idempotent.
    Harmless,
    /// Only if Muster says that the function did not start.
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
        Ok(Transport { nodes, key, options, http, current: AtomicUsize::new(0), unknown: Arc::default() })
    }

    /// The node that answered last, or the first one.
    pub(crate) fn current(&self) -> &Url {
        &self.nodes[self.current.load(Ordering::Relaxed)]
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
            let first = self.current.load(Ordering::Relaxed);
            for index in (first..self.nodes.len()).chain(0..first) {
                let left = call.deadline.saturating_sub(began.elapsed());
                if left.is_zero() && !round.is_empty() {
                    return Err(round.into_error());
                }
                match self.attempt(&self.nodes[index], call, left).await {
                    Ok(answer) => {
                        self.current.store(index, Ordering::Relaxed);
                        return Ok(answer);
                    }
                    Err(Failure::Final(error)) => {
                        self.current.store(index, Ordering::Relaxed);
                        return Err(error);
                    }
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

    async fn attempt(&self, node: &Url, call: &Call, left: Duration) -> Result<Response, Failure> {
        let name = node.as_str().trim_end_matches('/');
        let url = Url::parse(&format!("{name}{}", call.path)).map_err(|e| {
            Failure::Final(Error::invalid(format!("the path `{}`", call.path), e.to_string()))
        })?;
        let Some(body) = call.body.attempt() else {
            return Err(Failure::Final(Error::invalid("the body", "it was already read")));
        };
        let mut headers = call.headers.clone();
        if let Some(key) = &self.key {
            headers.insert(AUTHORIZATION, key.header());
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
            Err(error) if error.is_connect() => {
                let unknown_issuer = crate::tls::is_unknown_issuer(&error);
                let why = match unknown_issuer {
                    true => "its certificate is not signed by a trusted authority".to_owned(),
                    false if crate::tls::is_plain_text(&error) => {
                        "it does not speak TLS: use http:// in place of https://".to_owned()
                    }
                    false => match root_cause(&error) {
                        // What `openssl req -x509` makes without further options.
                        cause if cause.contains("CaUsedAsEndEntity") => {
                            "its certificate is for an authority, not for \
                             a server: make it with `basicConstraints=CA:FALSE`"
                                .to_owned()
                        }
                        cause => cause,
                    },
                };
                let why = muster_outbound::rule().explain(name, why);
                Err(Failure::Refused(UnreachableNode { url: name.to_owned(), why, unknown_issuer }))
            }
            Err(error) if error.is_builder() => {
                Err(Failure::Final(Error::invalid("the request", root_cause(&error))))
            }
            Err(error) => Err(Failure::Broken(Error::after_sending(name, error))),
        }
    }
}

impl Call {
    fn may_repeat(&self, failure: &Failure) -> bool {
        let harmless = match failure {
            Failure::Refused(_) => return true,
            Failure::Final(_) => return false,
            Failure::Broken(_) => self.repeat == RetryRule::Harmless,
            Failure::Busy { not_started, .. } => self.repeat == RetryRule::Harmless || *not_started,
        };
        harmless && self.body.attempt().is_some()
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
        let (status, headers) = (response.status(), response.headers().clone());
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
                let not_started = problem.invocation_state == Some(InvocationState::NotStarted);
                detailed::record(&problem);
                let error = Error::Problem {
                    problem: Box::new(problem.into()),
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
        serde_json::from_slice(self.body.peek()).or_else(|_| self.json_with(lenient::read))
    }

    /// As [`json`](Self::json), for types that [`lenient::read`] cannot read as a whole.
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
    fn problem(&self, invocation: bool) -> Option<ProblemDetails> {
        let mut json: Value = serde_json::from_slice(self.body.peek()).ok()?;
        let problem: Problem = lenient::read(&json).ok()?;
        let has = |name: &str| self.headers.get(name).is_some_and(|value| !value.is_empty());
        // The first release marks its errors only with `invocation_state`, and sends no `Muster-Version`.
        let is_marked = has(headers::ERROR_CODE)
            || has(headers::INTERNAL)
            || problem.invocation_state.is_some() && !has(headers::VERSION);
        if invocation && has(headers::INSTANCE) && !is_marked {
            return None;
        }
        let in_header = self.headers.get(headers::ERROR_CODE).and_then(|code| code.to_str().ok());
        let Some(name) = in_header.or(json["code"].as_str()) else { return Some(uncoded::infer(problem)) };
        let code = ErrorCode::from_name(name).unwrap_or(ErrorCode::general(problem.status));
        json.as_object_mut()?.insert("code".to_owned(), code.as_str().into());
        Some(lenient::read(&json).unwrap_or_else(|_| problem.into()))
    }

    fn refusal(&self, error: Error, not_started: bool) -> Failure {
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            Failure::Busy { error, retry_after: muster_outbound::retry_after(&self.headers), not_started }
        } else {
            Failure::Final(error)
        }
    }

    fn proxy_failure(&self) -> Failure {
        let advice = proxy::advice(self.status, &self.headers).unwrap_or_default();
        match self.status {
            StatusCode::PROXY_AUTHENTICATION_REQUIRED => {
                let why = muster_outbound::rule().explain(&self.node, advice);
                Failure::Refused(UnreachableNode { url: self.node.clone(), why, unknown_issuer: false })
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

    fn malformed(&self, what: &str, source: Option<serde_json::Error>) -> Error {
        Error::Malformed { node: self.node.clone(), status: self.status, what: what.to_owned(), source }
    }
}

/// Why an attempt failed.
enum Failure {
    /// Nothing was sent.
    Refused(UnreachableNode),
    /// The node may have executed the request.
    Broken(Error),
    /// The node is temporarily unable to execute it (503).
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
