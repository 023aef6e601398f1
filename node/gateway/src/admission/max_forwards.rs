//! `Max-Forwards` (RFC 9110, section 7.6.2). The whole cluster is one hop, and adds no `Via` (ADR 148).

use http::header::MAX_FORWARDS;
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode};
use muster_net::Body;

use crate::error::{ErrorKind, InvocationError};
use crate::gateway::Gateway;
use crate::headers::header_value::printable;
use crate::headers::{INVOCATION_ID, NODE};

impl Gateway {
    /// Decrements the `Max-Forwards` of an OPTIONS or TRACE request, or returns the response if it is zero.
    #[inline]
    pub(crate) fn count_hop(&self, head: &mut Parts) -> Option<Response<Body>> {
        if head.method != Method::OPTIONS && head.method != Method::TRACE {
            return None;
        }
        let value = head.headers.get_mut(MAX_FORWARDS)?;
        let Some(left) = hops(value)?.checked_sub(1) else {
            return Some(self.respond_as_last_hop(&head.method));
        };
        *value = HeaderValue::from(left);
        None
    }

    /// The response does not depend on the function or on whether it exists, so the caller needs no key.
    #[cold]
    fn respond_as_last_hop(&self, method: &Method) -> Response<Body> {
        let id = self.ids.next();
        let mut response = if *method == Method::TRACE {
            let detail = "Muster does not echo TRACE requests: raise `Max-Forwards` to reach the function";
            InvocationError::not_started(ErrorKind::Malformed, detail).into_response(id.as_str())
        } else {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = StatusCode::NO_CONTENT;
            response.headers_mut().insert(INVOCATION_ID, printable(id.as_str()));
            response
        };
        response.headers_mut().insert(NODE, HeaderValue::from(self.config.node.0));
        response
    }
}

/// `None` if the value is not a number. The RFC lets a recipient lower one that is too large for it.
fn hops(value: &HeaderValue) -> Option<u32> {
    let text = value.to_str().ok()?;
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| text.parse().unwrap_or(u32::MAX))
}
