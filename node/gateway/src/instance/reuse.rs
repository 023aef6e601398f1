//! Decides whether a connection to an instance may carry another request.
//!
//! Some servers take a body that the function left unread for the next request. Some send more than they announce, which
//! is then taken for the next response. Either would let one caller forge requests or receive another's response.

use std::sync::LazyLock;

use http::header::CONTENT_LENGTH;
use http::response::Parts;
use http::{Method, StatusCode};
use memchr::memmem::Finder;

/// Every request line contains this, except in HTTP/0.9.
static REQUEST_LINE: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("HTTP/"));

/// Whether connections are used again after a request with a body or without an API key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reuse {
    /// No, even if the server sends `Muster-Keep-Alive`.
    Never,
    /// Only if the server sends `Muster-Keep-Alive`.
    #[default]
    Unproven,
    /// Yes, because a probe has shown that the server skips an unread body. It has tried only one path, so a body that
    /// may contain a request still ends its connection.
    Probed,
    Always,
}

impl Reuse {
    /// Whether another request may follow this one. `body` is `None` if it is streamed.
    pub(crate) fn allows_request(self, is_anonymous: bool, body: Option<&[u8]>) -> bool {
        match self {
            Reuse::Never | Reuse::Unproven => !is_anonymous && body.is_some_and(<[u8]>::is_empty),
            Reuse::Probed => body.is_some_and(|body| !may_hold_request(body)),
            Reuse::Always => true,
        }
    }

    /// Some servers send a body with the response to HEAD.
    pub(crate) fn allows_method(self, method: &Method) -> bool {
        method != Method::HEAD || self == Reuse::Always
    }

    pub(crate) fn allows_response(self, head: &Parts) -> bool {
        // Some servers send a body with these too.
        let has_no_body = matches!(head.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
        match self {
            Reuse::Never | Reuse::Unproven => !has_no_body,
            // After an exception, uvicorn closes the connection without announcing it, and a POST cannot be sent again.
            _ if head.status.is_server_error() => false,
            Reuse::Probed => {
                !has_no_body || head.headers.get(CONTENT_LENGTH).is_none_or(|length| length == "0")
            }
            Reuse::Always => true,
        }
    }
}

fn may_hold_request(body: &[u8]) -> bool {
    // HTTP/0.9 has only GET. Servers differ in what they skip before it.
    let start = body.iter().position(u8::is_ascii_graphic).unwrap_or_default();
    body[start..].starts_with(b"GET") || REQUEST_LINE.find(body).is_some()
}
