//! `103 Early Hints` (RFC 8297), which hyper's server cannot send.
//!
//! Over HTTP/1.1 they are written to the socket between hyper's responses. Otherwise, the final response gets their links.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use http::HeaderMap;
use http::header::{CONTENT_SECURITY_POLICY, LINK};
use parking_lot::Mutex;

use super::exchange::write_line;

/// Fewer than nodes and common clients accept in one response.
const HEADERS_MAX: usize = 64;

/// Hints that were not sent yet.
#[derive(Debug, Default)]
pub(super) struct EarlyHints {
    is_pending: AtomicBool,
    headers: Mutex<HeaderMap>,
}

impl EarlyHints {
    /// Keeps the two headers that browsers use.
    pub(super) fn add(&self, hints: &HeaderMap) {
        let mut headers = self.headers.lock();
        for name in [CONTENT_SECURITY_POLICY, LINK] {
            for value in hints.get_all(&name).iter().take(HEADERS_MAX - headers.len()) {
                headers.append(&name, value.clone());
            }
        }
        self.is_pending.store(!headers.is_empty(), Relaxed);
    }

    /// The response for HTTP/1.1.
    pub(super) fn take_response(&self) -> Option<Vec<u8>> {
        let headers = self.take()?;
        let mut response = b"HTTP/1.1 103 Early Hints\r\n".to_vec();
        headers.iter().for_each(|(name, value)| write_line(name, value, &mut response));
        response.extend_from_slice(b"\r\n");
        Some(response)
    }

    /// Adds the links that the final response does not repeat.
    pub(super) fn move_to(&self, response: &mut HeaderMap) {
        let Some(hints) = self.take() else { return };
        for link in hints.get_all(LINK) {
            if !response.get_all(LINK).iter().any(|known| known == link) {
                response.append(LINK, link.clone());
            }
        }
    }

    fn take(&self) -> Option<HeaderMap> {
        self.is_pending.load(Relaxed).then(|| {
            self.is_pending.store(false, Relaxed);
            std::mem::take(&mut *self.headers.lock())
        })
    }
}
