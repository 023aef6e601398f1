//! Rules for requests of clients that hyper does not check, and the form in which handlers get them.

use http::header::{CONNECTION, COOKIE, HOST, HeaderValue, TRANSFER_ENCODING};
use http::{HeaderMap, Method, Request, Response, Version};
use muster_api::{ErrorCode, Problem};

use crate::body::Body;

/// Headers of a request, as hyper limits them over HTTP/1.1.
const HEADERS_MAX: usize = 100;
/// A DNS name with a port. Functions get the host three times, so a longer one could exceed the limits between nodes.
const HOST_MAX_BYTES: usize = 255 + ":65535".len();

/// Why a request is refused: the code, and what was wrong.
pub(super) type Refusal = (ErrorCode, &'static str);

/// Checks the head of a request. Afterwards it has exactly one `Host` header (over HTTP/1.0 perhaps none) and one
/// `Cookie` header, whatever version the client speaks.
pub(super) fn apply<B>(request: &mut Request<B>) -> Result<(), Refusal> {
    if request.method() == Method::CONNECT {
        return Err((ErrorCode::NotImplemented, "the node is not a proxy and does not support CONNECT"));
    }
    check_transfer_encoding(request.headers())?;
    set_host(request)?;
    if request.version() == Version::HTTP_2 {
        join_cookies(request.headers_mut());
        if request.headers().len() > HEADERS_MAX {
            return Err((ErrorCode::HeadersTooLarge, "the request has more than 100 headers"));
        }
    }
    Ok(())
}

/// hyper decodes only `chunked`, and would pass on a body that is compressed too as if it was not.
fn check_transfer_encoding(headers: &HeaderMap) -> Result<(), Refusal> {
    let is_chunked = |coding: &[u8]| coding.trim_ascii().eq_ignore_ascii_case(b"chunked");
    let mut codings = headers
        .get_all(TRANSFER_ENCODING)
        .iter()
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    match (codings.next(), codings.next()) {
        (None, _) => Ok(()),
        (Some(only), None) if is_chunked(only) => Ok(()),
        (Some(first), Some(second)) if is_chunked(first) && is_chunked(second) => {
            Err((ErrorCode::InvalidRequest, "the request's body is `chunked` more than once"))
        }
        _ => Err((
            ErrorCode::NotImplemented,
            "the only transfer encoding that this node supports is `chunked`",
        )),
    }
}

/// The host in the request's target overrides the header (RFC 9112, section 3.2.2, and RFC 9113, section 8.3.1).
fn set_host<B>(request: &mut Request<B>) -> Result<(), Refusal> {
    let refuse = |detail| Err((ErrorCode::InvalidRequest, detail));
    let mut hosts = request.headers().get_all(HOST).iter();
    let host = hosts.next();
    let second = hosts.next();
    if second.is_some() {
        return refuse("the request has more than one `Host` header");
    }
    if let Some(authority) = request.uri().authority() {
        if request.uri().scheme().is_none() {
            return refuse("the request's target does not begin with `/`");
        }
        if authority.as_str().contains('@') {
            return refuse("the request's target has a user name before the host");
        }
        let Some(host) = HeaderValue::from_str(authority.as_str()).ok().filter(is_host) else {
            return refuse("the host in the request's target is invalid");
        };
        request.headers_mut().insert(HOST, host);
        return Ok(());
    }
    match host {
        Some(host) if is_host(host) => Ok(()),
        Some(_) => refuse("the `Host` header is invalid"),
        None if request.version() <= Version::HTTP_10 => Ok(()),
        None => refuse("the request has no `Host` header"),
    }
}

/// Whether a value has only characters of a host and a port. It is empty if the client's URL has no host.
fn is_host(value: &HeaderValue) -> bool {
    value.len() <= HOST_MAX_BYTES
        && value
            .as_bytes()
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._~%!$&'()*+,;=:[]".contains(byte))
}

/// HTTP/2 clients may split the header, which functions do not expect (RFC 9113, section 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    let cookies: Vec<&[u8]> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(COOKIE, joined);
    }
}

/// The response to a refused request. The connection closes after it, because it is not certain where the next request
/// begins.
pub(super) fn response((code, detail): Refusal, version: Version) -> Response<Body> {
    let title = code.status().canonical_reason().unwrap_or_default();
    let mut response = Problem::new(code, title, detail).to_response().map(Body::from);
    if version < Version::HTTP_2 {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}
