//! Decides which headers are forwarded, to functions and to clients.

pub(crate) mod api_key;
pub(crate) mod buffering;
pub(crate) mod caching;
pub(crate) mod cookie_scope;
pub(crate) mod cookies;
pub(crate) mod forwarded;
pub(crate) mod header_value;
pub(crate) mod lists;
pub(crate) mod prefix;
pub(crate) mod trace_context;

use std::time::UNIX_EPOCH;

use http::header::{
    AUTHORIZATION, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, EXPECT, FORWARDED, HOST, HeaderMap,
    HeaderName, HeaderValue, TE, TRAILER, TRANSFER_ENCODING,
};
use muster_core::functions::Callee;
use muster_http1::{HeaderLines, is_hop_by_hop};

use crate::headers::api_key::remove_api_key;
use crate::headers::header_value::printable;

pub(crate) const INVOCATION_ID: HeaderName = HeaderName::from_static(muster_api::headers::INVOCATION_ID);
pub(crate) const NODE: HeaderName = HeaderName::from_static(muster_api::headers::NODE);
pub(crate) const INSTANCE: HeaderName = HeaderName::from_static(muster_api::headers::INSTANCE);
pub(crate) const VERSION: HeaderName = HeaderName::from_static(muster_api::headers::VERSION);
pub(crate) const COLD_START: HeaderName = HeaderName::from_static(muster_api::headers::COLD_START);
pub(crate) const WAKE: HeaderName = HeaderName::from_static(muster_api::headers::WAKE);
pub(crate) const ACCOUNT: HeaderName = HeaderName::from_static(muster_api::headers::ACCOUNT);
pub(crate) const TENANT: HeaderName = HeaderName::from_static(muster_api::headers::TENANT);
/// In a request to the adapter, it asks for the exception.
pub(crate) const EXCEPTION: HeaderName = HeaderName::from_static(muster_api::headers::EXCEPTION);
pub(crate) const MUSTER_KEEP_ALIVE: HeaderName = HeaderName::from_static(muster_api::headers::KEEP_ALIVE);
const INTERNAL: HeaderName = HeaderName::from_static(muster_api::headers::INTERNAL);
/// Describes an attempt to the node of the instance. Not forwarded.
pub(crate) const PEER_INVOCATION: HeaderName = HeaderName::from_static("muster-peer-invocation");
/// The result of such an attempt: `answer`, `failed` or `refused`. Not forwarded.
pub(crate) const PEER_RESULT: HeaderName = HeaderName::from_static("muster-peer-result");
/// Functions and clients of OpenFaaS expect these two.
const CALL_ID: HeaderName = HeaderName::from_static("x-call-id");
const START_TIME: HeaderName = HeaderName::from_static("x-start-time");
/// Muster does not set it, but some frameworks take it for the client's address.
const REAL_IP: &str = "x-real-ip";
/// The prefix of all forwarding headers, except `Forwarded` and `X-Real-IP`.
const FORWARDED_PREFIX: &str = "x-forwarded-";

/// Prefixes of the headers that only Muster may set or read.
const OWN: [&str; 2] = ["muster-", "x-muster-"];
/// Headers of answers that browsers apply to the whole host, and so to other functions too: with them, a function could
/// answer for others, learn who calls them, or delete what they store.
const HOST_WIDE_HEADERS: [&str; 6] =
    ["alt-svc", "clear-site-data", "nel", "report-to", "service-worker-allowed", "strict-transport-security"];

/// Removes the headers of a client's request that the function must not get.
pub(crate) fn strip_from_client(headers: &mut HeaderMap) {
    strip_named_in_connection(headers);
    remove_api_key(headers);
    cookies::remove_own_cookies(headers);
    remove_where(headers, |name| {
        concerns_connection(name)
            || belongs_to_muster(name)
            // CGI turns it into the variable `HTTP_PROXY`, which configures a proxy in many programs.
            || name.as_str() == "proxy"
            // gunicorn takes them for the request's path, because it trusts the node.
            || matches!(name.as_str(), "script_name" | "path_info")
            // The entry node sends `100 Continue` when it reads the body.
            || *name == EXPECT
            || *name == START_TIME
    });
}

/// Tells the function the tenant for which a request was admitted. The caller's own header must have been removed.
pub(crate) fn add_tenant(headers: &mut HeaderMap, callee: &Callee) {
    if let Some(tenant) = &callee.tenant {
        headers.insert(TENANT, printable(tenant.as_str()));
    }
}

/// Removes the headers of a function's answer that the client must not get.
pub(crate) fn strip_from_function(headers: &mut HeaderMap) {
    strip_named_in_connection(headers);
    remove_where(headers, |name| {
        concerns_connection(name)
            || belongs_to_muster(name)
            || HOST_WIDE_HEADERS.contains(&name.as_str())
            || *name == INTERNAL
    });
}

/// The call id of a request, and its time of arrival in nanoseconds since 1970. The answer repeats both.
pub(crate) struct Stamp {
    call_id: HeaderValue,
    start_time: HeaderValue,
}

impl Stamp {
    /// Stamps a request. It keeps its call id if it has one.
    pub(crate) fn new(request: &HeaderMap, lines: &mut HeaderLines, invocation: &str) -> Self {
        let call_id = request.get(CALL_ID).cloned().unwrap_or_else(|| {
            lines.push(&CALL_ID, &[invocation]);
            printable(invocation)
        });
        let mut digits = itoa::Buffer::new();
        let now_ns = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        let now = digits.format(u64::try_from(now_ns).unwrap_or(u64::MAX));
        lines.push(&START_TIME, &[now]);
        Stamp { call_id, start_time: printable(now) }
    }

    pub(crate) fn repeat(self, answer: &mut HeaderMap) {
        answer.insert(CALL_ID, self.call_id);
        answer.insert(START_TIME, self.start_time);
    }
}

/// Selects the headers that have a value, without an allocation.
pub(crate) struct OptionalHeaders<'a, const N: usize> {
    headers: [(HeaderName, &'a [u8]); N],
    count: usize,
}

impl<'a, const N: usize> OptionalHeaders<'a, N> {
    #[inline(always)]
    pub(crate) fn new(all: [(HeaderName, Option<&'a [u8]>); N]) -> Self {
        let mut headers = [const { (HOST, b"" as &[u8]) }; N];
        let mut count = 0;
        for (name, value) in all {
            if let Some(value) = value {
                headers[count] = (name, value);
                count += 1;
            }
        }
        OptionalHeaders { headers, count }
    }

    pub(crate) fn present(&self) -> &[(HeaderName, &'a [u8])] {
        &self.headers[..self.count]
    }
}

/// Removes all headers with matching names. Most messages have none, so this is faster than a look-up for each name.
pub(crate) fn remove_where(headers: &mut HeaderMap, matches: impl Fn(&HeaderName) -> bool) {
    let mut found = headers.keys().filter(|name| matches(name)).cloned();
    // A single one, such as `Connection`, needs no allocation.
    let Some(first) = found.next() else { return };
    let others: Vec<HeaderName> = found.collect();
    headers.remove(first);
    for name in others {
        headers.remove(name);
    }
}

/// Removes trailers that some servers would take for headers of the request.
pub(crate) fn strip_from_trailers(trailers: &mut HeaderMap) {
    strip_from_client(trailers);
    remove_where(trailers, is_forwarding_header);
    for name in [AUTHORIZATION, COOKIE, HOST] {
        trailers.remove(name);
    }
}

/// Whether the sender of a request can read trailers.
pub(crate) fn accept_trailers(headers: &HeaderMap) -> bool {
    let mut values = headers.get_all(TE).iter().filter_map(|value| value.to_str().ok());
    values.any(|value| value.split(',').any(|coding| coding.trim().eq_ignore_ascii_case("trailers")))
}

/// Whether a request is gRPC. gRPC-Web is another protocol.
pub(crate) fn is_grpc_request(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    kind == b"application/grpc" || kind.starts_with(b"application/grpc+")
}

/// Announces the trailers of a gRPC answer. gRPC servers do not do it, and HTTP/1, which nodes speak with each other,
/// passes only announced trailers on.
pub(crate) fn announce_grpc_trailers(headers: &mut HeaderMap) {
    let is_grpc =
        headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    if is_grpc && !headers.contains_key(TRAILER) {
        let names = HeaderValue::from_static("grpc-status, grpc-message, grpc-status-details-bin");
        headers.insert(TRAILER, names);
    }
}

/// RFC 9110, section 7.6.1.
fn concerns_connection(name: &HeaderName) -> bool {
    is_hop_by_hop(name) || *name == TRANSFER_ENCODING
}

fn strip_named_in_connection(headers: &mut HeaderMap) {
    if headers.contains_key(CONNECTION) {
        let named: Vec<HeaderName> = headers
            .get_all(CONNECTION)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .flat_map(|value| value.split(','))
            .filter_map(|name| name.trim().parse().ok())
            .filter(|name| *name != HOST) // a function needs it
            .collect();
        for name in named {
            headers.remove(name);
        }
    }
}

/// Removes a `Content-Length` that is not exactly one number: hyper would close the connection instead of sending it,
/// and a response to HEAD may have one. Also removes one beside a `Transfer-Encoding`, which overrides it (RFC 9112,
/// section 6.3). If the length of a body is known, hyper adds the header again.
pub(crate) fn strip_invalid_length(headers: &mut HeaderMap) {
    let mut lengths = headers.get_all(CONTENT_LENGTH).iter();
    let is_number =
        |length: &HeaderValue| !length.is_empty() && length.as_bytes().iter().all(u8::is_ascii_digit);
    let is_invalid = lengths.next().is_some_and(|first| !is_number(first) || lengths.next().is_some());
    if is_invalid || headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
}

/// Removes the headers that neither clients nor functions may set.
pub(crate) fn strip_own(headers: &mut HeaderMap) {
    remove_where(headers, belongs_to_muster);
}

/// Whether a name is `Muster-…` or `X-Muster-…`, or similar: CGI turns both `Muster-Account` and `Muster_Account` into
/// the variable `HTTP_MUSTER_ACCOUNT`.
fn belongs_to_muster(name: &HeaderName) -> bool {
    let name = name.as_str();
    matches!(name.as_bytes(), [b'm' | b'x', ..]) && (is_own(name) || is_similar_to_own(name))
}

fn is_own(name: &str) -> bool {
    OWN.iter().any(|start| name.starts_with(start))
}

/// Whether a name has another character in place of a hyphen and is otherwise one that Muster sets.
fn is_similar_to_own(name: &str) -> bool {
    if name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        return false;
    }
    let plain: String = name
        .chars()
        .map(|character| if character.is_ascii_alphanumeric() { character } else { '-' })
        .collect();
    is_own(&plain) || plain.starts_with(FORWARDED_PREFIX) || plain == REAL_IP
}

/// Whether a header says who the client is, or which URL it used.
pub(crate) fn is_forwarding_header(name: &HeaderName) -> bool {
    *name == FORWARDED || name.as_str() == REAL_IP || name.as_str().starts_with(FORWARDED_PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(rows: &[(&str, &str)]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in rows {
            map.append(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
        }
        map
    }

    #[test]
    fn headers_forwarded_to_functions() {
        let mut client = map(&[
            ("host", "example.org"),
            ("accept", "*/*"),
            ("authorization", "Bearer mk_x"),
            ("connection", "keep-alive, X-Secret"),
            ("x-secret", "1"),
            ("keep-alive", "timeout=5"),
            ("te", "trailers"),
            ("upgrade", "websocket"),
            ("expect", "100-continue"),
            ("muster-account", "root"),
            ("muster-anything", "1"),
            ("proxy", "http://192.0.2.1"),
            ("muster_account", "root"),
            ("muster.account", "root"),
            ("muster-account_", "root"),
            ("x_muster_key", "mk_x"),
            ("x_real_ip", "10.0.0.9"),
            ("x_forwarded_for", "10.0.0.9"),
            ("x-forwarded_for", "10.0.0.9"),
            ("x_mine", "1"),
            ("x-forwarded-for", "10.0.0.1"),
        ]);
        strip_from_client(&mut client);
        let want =
            [("host", "example.org"), ("accept", "*/*"), ("x_mine", "1"), ("x-forwarded-for", "10.0.0.1")];
        assert_eq!(client, map(&want));
    }

    #[test]
    fn an_invalid_length_is_removed() {
        for (rows, is_kept) in [
            (&[("content-length", "5")][..], true),
            (&[("content-length", "5"), ("content-length", "5")], false),
            (&[("content-length", "5, 5")], false),
            (&[("content-length", "")], false),
            (&[("content-length", "+5")], false),
            (&[("content-length", "5"), ("transfer-encoding", "chunked")], false),
        ] {
            let mut headers = map(rows);
            strip_invalid_length(&mut headers);
            assert_eq!(headers.contains_key(CONTENT_LENGTH), is_kept, "{rows:?}");
        }
    }
}
