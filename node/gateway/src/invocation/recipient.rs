//! A client that waits for the response of a stored invocation, because its request has an idempotency key.

use http::Response;
use muster_net::{Body, while_allowed};
use parking_lot::Mutex;

use crate::headers::cookie_scope::CookieScope;
use crate::proxy::right::Right;

/// What depends on the request that gets a stored response, which may be another than the one that caused it.
pub struct Recipient {
    pub(super) cookies: Option<CookieScope>,
    pub(super) right: Right,
}

impl Recipient {
    /// `rest` is a body that is too large to be stored. It ends with the caller's right.
    pub fn deliver(self, mut response: Response<Body>, rest: Option<Body>) -> Response<Body> {
        if let Some(cookies) = &self.cookies {
            cookies.confine(response.headers_mut());
        }
        let Some(rest) = rest else { return response };
        let right = Mutex::new(self.right);
        response.map(|_| while_allowed(rest, move || right.lock().holds()))
    }
}

impl std::fmt::Debug for Recipient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Recipient").finish_non_exhaustive()
    }
}
