//! The cookies of sign-ins that wait at the provider. Each sign-in has its own, so that tabs do not disturb each other.

use http::{HeaderMap, HeaderName};

use super::set_cookie;
use crate::state::Dashboard;
use crate::visitor::{cookie, cookies};

const PREFIX: &str = "muster_sign_in_";
const LIFETIME_S: u32 = 3600;
/// Browsers drop a cookie of more than 4 KiB, so a longer value is split.
const PART_BYTES: usize = 3800;
/// Of all these cookies. A node accepts 64 KiB of headers, and a long link is also in the URL.
const BYTES_MAX: usize = 24_000;
/// nginx accepts 8 KiB in one header.
const PROXIED_BYTES_MAX: usize = 7000;

/// The cookies of the sign-in with this `state` parameter.
pub(super) struct Pending<'a> {
    pub(super) dashboard: &'a Dashboard,
    pub(super) headers: &'a HeaderMap,
    pub(super) state: &'a str,
}

impl Pending<'_> {
    /// The headers that store an ASCII value, and remove the oldest cookies of other sign-ins if there is no room for them.
    pub(super) fn store(&self, value: &str) -> Vec<(HeaderName, String)> {
        let mut changes = Vec::new();
        for (number, part) in value.as_bytes().chunks(PART_BYTES).enumerate() {
            changes.push(self.set(&self.name(number), &String::from_utf8_lossy(part), LIFETIME_S));
        }
        let bytes_max = if self.dashboard.settings.has_proxy { PROXIED_BYTES_MAX } else { BYTES_MAX };
        let mut bytes = value.len();
        // Browsers send the oldest cookie first.
        let sent: Vec<_> = cookies(self.headers).collect();
        for (name, part) in sent.into_iter().rev() {
            let Some(start) = name.find(PREFIX) else { continue };
            bytes += name.len() + part.len();
            if bytes > bytes_max {
                changes.push(self.set(&name[start..], "", 0));
            }
        }
        changes
    }

    /// Empty if the browser has not sent it.
    pub(super) fn value(&self) -> String {
        self.parts().concat()
    }

    /// The headers that remove the value.
    pub(super) fn remove(&self) -> Vec<(HeaderName, String)> {
        (0..self.parts().len()).map(|number| self.set(&self.name(number), "", 0)).collect()
    }

    fn parts(&self) -> Vec<&str> {
        (0..).map_while(|number| cookie(self.dashboard, self.headers, &self.name(number))).collect()
    }

    fn name(&self, part: usize) -> String {
        let id: String = self.state.chars().filter(char::is_ascii_alphanumeric).take(8).collect();
        if part == 0 { format!("{PREFIX}{id}") } else { format!("{PREFIX}{id}_{part}") }
    }

    fn set(&self, name: &str, value: &str, seconds: u32) -> (HeaderName, String) {
        set_cookie(self.dashboard, self.headers, name, value, seconds)
    }
}
