//! The cookies of all sessions that a browser has begun, so that the sign-out can end them.
//!
//! Tabs that sign in side by side each get a session, and a private app stays with the one that opened it. The dashboard uses
//! only the last. Each has a cookie of its own, because simultaneous responses would overwrite a shared one.

use http::{HeaderMap, HeaderName};

use super::set_cookie;
use crate::state::Dashboard;
use crate::visitor::{cookie_name, cookies};

const PREFIX: &str = "muster_session_";
/// The response that removes their cookies must fit into the 4 KiB of headers that nginx accepts.
const SESSIONS_MAX: usize = 16;

pub(super) struct Session<'h> {
    /// The name of its cookie, as [`set_cookie`] takes it.
    pub(super) cookie: String,
    pub(super) token: &'h str,
}

/// Oldest first, as browsers send them.
pub(super) fn sessions<'h>(dashboard: &Dashboard, headers: &'h HeaderMap) -> Vec<Session<'h>> {
    let prefix = cookie_name(dashboard.settings.is_https(headers), PREFIX);
    let mut sessions = Vec::new();
    for (name, token) in cookies(headers) {
        if let Some(id) = name.strip_prefix(prefix.as_str()) {
            sessions.push(Session { cookie: format!("{PREFIX}{id}"), token });
        }
    }
    sessions
}

/// The headers that store a new session, and forget the oldest if there is no room for it.
pub(super) fn remember(
    dashboard: &Dashboard,
    headers: &HeaderMap,
    token: &str,
    seconds: u32,
) -> Vec<(HeaderName, String)> {
    let hash = blake3::hash(token.as_bytes()).to_hex();
    let name = format!("{PREFIX}{}", &hash[..8]);
    let mut changes = vec![set_cookie(dashboard, headers, &name, token, seconds)];
    for oldest in sessions(dashboard, headers).iter().rev().skip(SESSIONS_MAX - 1) {
        changes.push(set_cookie(dashboard, headers, &oldest.cookie, "", 0));
    }
    changes
}
