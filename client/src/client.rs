//! The client: its nodes, its timeouts, and how a typed request becomes an HTTP call.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use http::{Method, StatusCode};
use muster_api::Consequence;
use reqwest::Url;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::transport::{Call, Response, RetryRule, Transport};
use crate::{Body, Error, Key, ResponseBody};

/// A client of one Muster cluster, through any of its nodes. Clones are cheap: they share connections and
/// the node that they use.
///
/// **Retries.**
///
/// * The node cannot be connected to: the next node is tried, for every request, because nothing was sent.
/// * The connection broke or the request timed out after it was sent: the node may have executed it. It is
///   retried only if executing it twice is harmless: reads, `PUT`, `DELETE`, and invocations marked with
///   [`Request::idempotent`](crate::Request).
/// * 503 and 507: the same rule. A request is also retried if Muster says that it had no effect.
/// * The node hangs: with several addresses, the client probes `/readyz` before a write or an invocation, and while it waits.
///   A request that may be retried moves on within 2 s. Any other fails once its node has been silent for 10 s while
///   another responds. A slow function is not cut off.
///
/// When every node has failed, the client waits as long as `Retry-After` says, plus jitter, and tries again
/// until [`Options::deadline`].
///
/// **Proxies.** Requests follow `HTTP_PROXY`, `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY`, except those to this host. The
/// error page of a proxy is an [`Error::Malformed`] that names the setting to change. 502 and 504 count as a broken
/// connection.
///
/// **Newer nodes.** Unknown fields of a response are left out, and an unknown variant of an enum is replaced by a
/// known one: [`take_unknown`](Self::take_unknown) lists them. To change a resource without losing them, use
/// [`update_function`](Self::update_function), [`update_limits`](Self::update_limits) and
/// [`extend_grant`](Self::extend_grant).
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) transport: Arc<Transport>,
    consistency: Consistency,
    pub(crate) ticket: Option<HeaderValue>,
    allowed: BTreeSet<Consequence>,
}

/// How fresh the result of a read must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// Includes every write that was acknowledged before the read was sent.
    #[default]
    Linearizable,
    /// The state of the node that responds. Works without a quorum, but may be stale.
    Local,
}

/// Timeouts and retries of a client.
#[derive(Clone, Debug)]
pub struct Options {
    /// Time to connect to a node before the next one is tried.
    pub connect_timeout: Duration,
    /// Time for one node to respond to an administrative request before the next one is tried.
    pub attempt_timeout: Duration,
    /// Total time for an administrative request. For an invocation: how long it is retried while the
    /// function has not started.
    pub deadline: Duration,
    /// Time for the whole response to an invocation. `None`: no limit here; the node returns 504 after the
    /// function's own timeout.
    pub invoke_timeout: Option<Duration>,
    /// Whether to wait and try again after every node has failed. If `false`, each node is tried at most
    /// once.
    pub wait_and_retry: bool,
    /// PEM file with the certificate authorities to trust for `https://` nodes. `None`: the system's.
    pub ca_file: Option<PathBuf>,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            connect_timeout: Duration::from_secs(2),
            attempt_timeout: Duration::from_secs(10),
            deadline: Duration::from_secs(30),
            invoke_timeout: None,
            wait_and_retry: true,
            ca_file: None,
        }
    }
}

impl Client {
    /// A client of the nodes at `urls`, tried in this order. `http://` is optional.
    ///
    /// # Errors
    /// [`Error::Invalid`] if a URL is not valid for a node, or if there is none.
    pub fn new<U: AsRef<str>>(urls: impl IntoIterator<Item = U>, key: Option<Key>) -> Result<Self, Error> {
        Self::with_options(urls, key, Options::default())
    }

    /// As [`new`](Self::new), with other timeouts.
    pub fn with_options<U: AsRef<str>>(
        urls: impl IntoIterator<Item = U>,
        key: Option<Key>,
        options: Options,
    ) -> Result<Self, Error> {
        let nodes = urls.into_iter().map(|url| parse_node(url.as_ref())).collect::<Result<_, _>>()?;
        let transport = Arc::new(Transport::new(nodes, key, options)?);
        Ok(Client { transport, consistency: Consistency::default(), ticket: None, allowed: BTreeSet::new() })
    }

    /// The same client with another consistency for reads.
    #[must_use]
    pub fn with_consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = consistency;
        self
    }

    /// The address of the node that responded last or, if that has failed since, of the next one.
    pub fn node(&self) -> &str {
        self.transport.current()
    }

    /// A read whose response is streamed. Fails over only until a node starts to respond.
    pub(crate) async fn get_streamed(
        &self,
        segments: &[&str],
        query: &[(&str, &str)],
    ) -> Result<ResponseBody, Error> {
        let path = route(segments, &[query, &self.consistency_query()].concat())?;
        let call = admin(&self.transport, Method::GET, path, Body::empty(), RetryRule::Harmless);
        let call = Call { limit: None, head_limit: call.limit, streams: true, ..call };
        Ok(self.transport.send(&call).await?.body)
    }

    pub(crate) fn consistency(&self) -> Consistency {
        self.consistency
    }

    fn consistency_query(&self) -> Vec<(&'static str, &'static str)> {
        match self.consistency {
            Consistency::Local => vec![("consistency", "local")],
            Consistency::Linearizable => Vec::new(),
        }
    }

    pub(crate) async fn get<T: DeserializeOwned + Serialize>(
        &self,
        segments: &[&str],
        query: &[(&str, &str)],
    ) -> Result<T, Error> {
        self.get_response(segments, query).await?.json()
    }

    pub(crate) async fn get_response(
        &self,
        segments: &[&str],
        query: &[(&str, &str)],
    ) -> Result<Response, Error> {
        let path = route(segments, &[query, &self.consistency_query()].concat())?;
        self.call(Method::GET, path, Body::empty(), RetryRule::Harmless).await
    }

    /// Reads a resource in order to change it, so never from a stale replica.
    pub(crate) async fn get_for_update(&self, segments: &[&str]) -> Result<Response, Error> {
        self.clone().with_consistency(Consistency::Linearizable).get_response(segments, &[]).await
    }

    /// A read whose response is text.
    pub(crate) async fn get_text(&self, segments: &[&str], query: &[(&str, &str)]) -> Result<String, Error> {
        let answer = self.get_response(segments, query).await?;
        Ok(String::from_utf8_lossy(&answer.body.bytes().await?).into_owned())
    }

    /// `PUT` is idempotent, so after a retry the status may be that of the second attempt.
    pub(crate) async fn put<T: DeserializeOwned + Serialize>(
        &self,
        segments: &[&str],
        query: &[(&str, &str)],
        body: &impl Serialize,
    ) -> Result<(StatusCode, T), Error> {
        let answer = self.put_response(segments, query, body).await?;
        Ok((answer.status, answer.json()?))
    }

    pub(crate) async fn put_response(
        &self,
        segments: &[&str],
        query: &[(&str, &str)],
        body: &impl Serialize,
    ) -> Result<Response, Error> {
        self.call(Method::PUT, route(segments, query)?, json(body)?, RetryRule::Harmless).await
    }

    /// A `PUT` without a body and without content in the response.
    pub(crate) async fn put_empty(&self, segments: &[&str]) -> Result<(), Error> {
        self.call(Method::PUT, route(segments, &[])?, Body::empty(), RetryRule::Harmless).await.map(drop)
    }

    /// For an action that can be repeated without harm.
    pub(crate) async fn post_empty(&self, segments: &[&str]) -> Result<(), Error> {
        self.call(Method::POST, route(segments, &[])?, Body::empty(), RetryRule::Harmless).await.map(drop)
    }

    pub(crate) async fn post<T: DeserializeOwned + Serialize>(
        &self,
        segments: &[&str],
        body: &impl Serialize,
    ) -> Result<T, Error> {
        self.call(Method::POST, route(segments, &[])?, json(body)?, RetryRule::IfNotStarted).await?.json()
    }

    /// Changes some fields of a resource. Idempotent.
    pub(crate) async fn patch<T: DeserializeOwned + Serialize>(
        &self,
        segments: &[&str],
        body: &impl Serialize,
    ) -> Result<T, Error> {
        self.call(Method::PATCH, route(segments, &[])?, json(body)?, RetryRule::Harmless).await?.json()
    }

    pub(crate) async fn delete(&self, segments: &[&str], query: &[(&str, &str)]) -> Result<(), Error> {
        let path = route(segments, query)?;
        let mut maybe_executed = false;
        let call = self.with_conditions(admin(
            &self.transport,
            Method::DELETE,
            path,
            Body::empty(),
            RetryRule::Harmless,
        ));
        match self.transport.send_tracked(&call, &mut maybe_executed).await {
            Ok(_) => Ok(()),
            // An earlier attempt deleted it, but its response was lost.
            Err(error) if maybe_executed && error.status() == Some(404) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Tries each node at most once, until one succeeds.
    pub(crate) async fn probe(&self, path: &str) -> Result<(), Error> {
        let call = admin(&self.transport, Method::GET, path.to_owned(), Body::empty(), RetryRule::Harmless);
        self.transport.send(&Call { wait_and_retry: false, ..call }).await.map(drop)
    }

    pub(crate) async fn call(
        &self,
        method: Method,
        path: String,
        body: Body,
        repeat: RetryRule,
    ) -> Result<Response, Error> {
        self.transport.send(&self.with_conditions(admin(&self.transport, method, path, body, repeat))).await
    }

    /// The same client, whose changes may also have these consequences. With others, they fail with `consequence_not_allowed`.
    #[must_use]
    pub fn allowing(mut self, consequences: impl IntoIterator<Item = Consequence>) -> Self {
        self.allowed.extend(consequences);
        self
    }

    pub(crate) fn with_conditions(&self, mut call: Call) -> Call {
        if !self.allowed.is_empty() && !call.method.is_safe() {
            let separator = if call.path.contains('?') { '&' } else { '?' };
            call.path = format!("{}{separator}allow={}", call.path, Consequence::list(&self.allowed));
        }
        if let Some(ticket) = &self.ticket {
            call.headers.insert(muster_api::headers::TICKET, ticket.clone());
        }
        call
    }
}

pub(crate) fn admin(
    transport: &Transport,
    method: Method,
    path: String,
    body: Body,
    repeat: RetryRule,
) -> Call {
    let mut headers = HeaderMap::new();
    if !body.is_empty() {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    }
    let options = &transport.options;
    Call {
        method,
        path,
        headers,
        body,
        repeat,
        limit: Some(options.attempt_timeout),
        deadline: options.deadline,
        wait_and_retry: options.wait_and_retry,
        head_limit: None,
        streams: false,
        invocation: false,
    }
}

pub(crate) fn json(value: &impl Serialize) -> Result<Body, Error> {
    let bytes = serde_json::to_vec(value).map_err(|e| Error::invalid("the request", e.to_string()))?;
    Ok(Body::from(bytes))
}

/// The query parameters that have a value.
pub(crate) fn given<'a, const N: usize>(query: [(&'a str, Option<&'a str>); N]) -> Vec<(&'a str, &'a str)> {
    query.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// Path and query, percent-encoded.
pub(crate) fn route(segments: &[&str], query: &[(&str, &str)]) -> Result<String, Error> {
    let mut url = Url::parse("http://node/").map_err(|e| Error::invalid("the path", e.to_string()))?;
    if let Some(bad) = segments.iter().find(|s| matches!(**s, "" | "." | "..")) {
        return Err(Error::invalid(format!("the name `{bad}`"), "it is not allowed in a URL path"));
    }
    if let Ok(mut path) = url.path_segments_mut() {
        path.clear().extend(segments);
    }
    if !query.is_empty() {
        url.query_pairs_mut().extend_pairs(query);
    }
    Ok(match url.query() {
        Some(query) => format!("{}?{query}", url.path()),
        None => url.path().to_owned(),
    })
}

/// A node's base URL. Errors never contain a password from the URL.
fn parse_node(text: &str) -> Result<Url, Error> {
    let text = text.trim();
    let full = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    let refuse = |why: &str| Err(Error::invalid(format!("the node URL `{text}`"), why));
    match Url::parse(&full) {
        // Checked first, so that no later message quotes the password.
        Ok(url) if !url.username().is_empty() || url.password().is_some() => {
            Err(Error::invalid("a node URL with a user name or password", "use an API key instead"))
        }
        Ok(url) if !matches!(url.scheme(), "http" | "https") => refuse("expected http[s]://HOST:PORT"),
        Ok(url) if url.query().is_some() || url.fragment().is_some() => {
            refuse("expected http[s]://HOST:PORT")
        }
        Ok(url) => Ok(url),
        Err(error) => refuse(&error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_are_encoded() {
        for (segments, query, want) in [
            (&["v1", "functions"][..], &[][..], Some("/v1/functions")),
            (&["v1", "functions", "a/b c?"], &[], Some("/v1/functions/a%2Fb%20c%3F")),
            (&["v1", "accounts", "a", "grants", "al*"], &[], Some("/v1/accounts/a/grants/al*")),
            (
                &["v1", "usage"],
                &[("from", "2026-01-01T00:00:00+01:00")],
                Some("/v1/usage?from=2026-01-01T00%3A00%3A00%2B01%3A00"),
            ),
            (&["v1", "functions", ".."], &[], None),
            (&["v1", "functions", ""], &[], None),
        ] {
            assert_eq!(route(segments, query).ok().as_deref(), want, "{segments:?}");
        }
    }

    #[test]
    fn node_urls_by_form() {
        for (text, want) in [
            ("http://127.0.0.1:8081", Some("http://127.0.0.1:8081/")),
            (" node-1:8081 ", Some("http://node-1:8081/")),
            ("http://proxy/muster/", Some("http://proxy/muster/")),
            ("https://node", Some("https://node/")),
            ("ftp://node", None),
            ("http://node/?a=b", None),
            ("http://root:hunter2@node", None),
            ("root:hunter2@node", None),
            ("", None),
        ] {
            let parsed = parse_node(text);
            assert_eq!(parsed.as_ref().ok().map(Url::as_str), want, "{text:?}");
            assert!(!format!("{parsed:?}").contains("hunter2"), "{parsed:?}");
        }
        assert!(Client::new([""; 0], None).is_err());
    }
}
