//! Keeps the cookies of an app from other apps: on its own host name, or below its path on a host name that all functions share.

use std::borrow::Cow;

use http::header::{COOKIE, Entry, HeaderMap, HeaderValue, SET_COOKIE};
use http::request::Parts;

use crate::admission::admit::{called_name, called_path};
use crate::headers::cookies::pairs;
use crate::headers::forwarded::path_prefix;
use crate::headers::prefix::{PREFIX, RoutePrefix};

/// Browsers take a cookie with such a name only for the path `/`.
const HOST_WIDE: &[u8] = b"__Host-";
/// So they get it with this before its name, which still requires HTTPS.
const RENAMED: &[u8] = b"__Secure-Muster";
/// Browsers ignore a longer attribute.
const PATH_MAX_BYTES: usize = 1024;

/// The paths for which a response may set cookies.
#[derive(Debug)]
pub struct CookieScope {
    /// As the client sees it, such as `/function/shop:2`.
    prefix: String,
    /// Whether a cookie without a path stays below the prefix. For `/function/shop`, browsers choose `/function`.
    is_default_confined: bool,
    /// The names of the request's cookies.
    received: Vec<Vec<u8>>,
}

impl CookieScope {
    pub fn below(prefix: &str) -> Self {
        CookieScope { prefix: prefix.to_owned(), is_default_confined: false, received: Vec::new() }
    }

    /// `None` for a request at a route or at the app's own host name. `forwarded` has the headers that the function got.
    pub(crate) fn of_request(head: &Parts, forwarded: &HeaderMap) -> Option<Self> {
        if !is_on_shared_host(head) {
            return None;
        }
        let prefix = path_prefix(forwarded)?.to_owned();
        let is_default_confined = !called_path(head.uri.path()).is_empty();
        let received = pairs(forwarded).map(|pair| name_and_value(pair).0.to_vec()).collect();
        Some(CookieScope { prefix, is_default_confined, received })
    }

    pub fn confine(&self, response: &mut HeaderMap) {
        // The browser may have the cookie for the path that the app names, for example from a script. Signing out must remove it.
        let cookies = response.get_all(SET_COOKIE).into_iter().map(HeaderValue::as_bytes);
        let removals: Vec<_> = cookies.filter_map(|cookie| self.removal_above(cookie)).collect();
        rewrite(response, |cookie| self.confined(cookie));
        for removal in removals {
            response.append(SET_COOKIE, removal);
        }
    }

    /// If a line removes a cookie of the request from a path above the prefix, the same for this host alone.
    fn removal_above(&self, cookie: &[u8]) -> Option<HeaderValue> {
        let mut parts = cookie.split(|byte| *byte == b';').map(name_and_value);
        let (name, value) = parts.next()?;
        let has_no_age = parts.any(|(key, age)| key.eq_ignore_ascii_case(b"max-age") && age == b"0");
        let is_received = self.received.iter().any(|received| received == name);
        if !is_received || !(value.is_empty() || has_no_age) || !self.is_above(&given_path(cookie)?) {
            return None;
        }
        let mut line = without(cookie, &["domain", "max-age"]);
        line.extend_from_slice(b"; Max-Age=0");
        HeaderValue::try_from(line).ok()
    }

    fn confined(&self, cookie: &[u8]) -> Vec<u8> {
        let mut line = without(cookie, &["domain", "path"]);
        if is_host_wide(&line) {
            line.splice(..0, RENAMED.iter().copied());
        }
        let path = match given_path(cookie) {
            Some(path) => self.path_for(&path),
            None if self.is_default_confined => return line,
            None => self.prefix.clone(),
        };
        let path = if path.len() <= PATH_MAX_BYTES { &path } else { &self.prefix };
        line.extend_from_slice(b"; Path=");
        line.extend_from_slice(path.as_bytes());
        line
    }

    /// An app that does not know its prefix names paths as it sees them.
    fn path_for(&self, given: &str) -> String {
        if self.is_own(given) {
            given.to_owned()
        } else if self.is_above(given) {
            self.prefix.clone()
        } else {
            format!("{}{given}", self.prefix)
        }
    }

    fn is_above(&self, path: &str) -> bool {
        self.prefix.strip_prefix(path.trim_end_matches('/')).is_some_and(|rest| rest.starts_with('/'))
    }

    /// Whether a path leads to the same function, in any of its versions.
    fn is_own(&self, path: &str) -> bool {
        let Some(start) = self.prefix.rfind(PREFIX) else { return false };
        let (of_proxy, called) = self.prefix.split_at(start);
        path.strip_prefix(of_proxy).is_some_and(|path| called_name(path) == called_name(called))
    }
}

/// Removes the attribute `Domain`, with which a cookie would reach the other apps, and perhaps the dashboard.
pub fn confine_cookies(response: &mut HeaderMap) {
    rewrite(response, |cookie| without(cookie, &["domain"]));
}

/// Gives cookies the names that the app has chosen.
pub(crate) fn restore_names(head: &mut Parts) {
    let is_renamed = |pair: &[u8]| pair.strip_prefix(RENAMED).is_some_and(is_host_wide);
    if !pairs(&head.headers).any(is_renamed) || !is_on_shared_host(head) {
        return;
    }
    let restored: Vec<_> = pairs(&head.headers)
        .map(|pair| if is_renamed(pair) { &pair[RENAMED.len()..] } else { pair })
        .collect();
    let line = HeaderValue::try_from(restored.join(&b"; "[..])).expect("parts of header values form one");
    head.headers.insert(COOKIE, line);
}

fn is_on_shared_host(head: &Parts) -> bool {
    head.extensions.get::<RoutePrefix>().is_none()
}

fn is_host_wide(cookie: &[u8]) -> bool {
    cookie.get(..HOST_WIDE.len()).is_some_and(|start| start.eq_ignore_ascii_case(HOST_WIDE))
}

fn rewrite(response: &mut HeaderMap, change: impl Fn(&[u8]) -> Vec<u8>) {
    let Entry::Occupied(cookies) = response.entry(SET_COOKIE) else { return };
    for cookie in cookies {
        *cookie = HeaderValue::try_from(change(cookie.as_bytes())).expect("parts of header values form one");
    }
}

/// The last one counts, and browsers replace a relative one with their default.
fn given_path(cookie: &[u8]) -> Option<Cow<'_, str>> {
    let attributes = cookie.split(|byte| *byte == b';').skip(1).map(name_and_value);
    let (_, path) = attributes.filter(|(name, _)| name.eq_ignore_ascii_case(b"path")).last()?;
    path.starts_with(b"/").then(|| String::from_utf8_lossy(path))
}

/// A cookie without these attributes.
fn without(cookie: &[u8], attributes: &[&str]) -> Vec<u8> {
    let is_kept = |part: &&[u8]| {
        let (name, _) = name_and_value(part);
        !attributes.iter().any(|attribute| name.eq_ignore_ascii_case(attribute.as_bytes()))
    };
    let mut parts = cookie.split(|byte| *byte == b';');
    let kept: Vec<_> = parts.next().into_iter().chain(parts.filter(is_kept)).collect();
    kept.join(&b';')
}

fn name_and_value(attribute: &[u8]) -> (&[u8], &[u8]) {
    let mut parts = attribute.splitn(2, |byte| *byte == b'=').map(<[u8]>::trim_ascii);
    let name = parts.next().unwrap_or_default();
    (name, parts.next().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signing_out_also_removes_a_cookie_from_above_the_prefix() {
        let scope = CookieScope { received: vec![b"a".to_vec()], ..CookieScope::below("/function/shop") };
        for (cookie, removal) in [
            ("a=; Path=/; Domain=example.com", Some("a=; Path=/; Max-Age=0")),
            ("a=deleted; Max-Age=0; path=/", Some("a=deleted; path=/; Max-Age=0")),
            ("a=1; Path=/", None),
            ("b=; Path=/", None),
            ("a=; Path=/function/other", None),
        ] {
            let mut headers = HeaderMap::from_iter([(SET_COOKIE, cookie.parse().unwrap())]);
            scope.confine(&mut headers);
            let second = headers.get_all(SET_COOKIE).iter().nth(1);
            assert_eq!(second.map(|line| line.to_str().unwrap()), removal, "{cookie}");
        }
    }

    #[test]
    fn a_cookie_stays_below_the_prefix() {
        const SHOP: &str = "/function/shop";
        let long = format!("a=1; Path=/{}", "x".repeat(PATH_MAX_BYTES));
        for (prefix, cookie, expected) in [
            (SHOP, "a=1; Path=/; HttpOnly", "a=1; HttpOnly; Path=/function/shop"),
            (SHOP, "a=1", "a=1; Path=/function/shop"),
            (SHOP, "path=/; PATH = relative", "path=/; Path=/function/shop"),
            (SHOP, "a=1; Path=/admin", "a=1; Path=/function/shop/admin"),
            (SHOP, "a=1; Path=/function/", "a=1; Path=/function/shop"),
            (SHOP, "a=1; Path=/function/shop/", "a=1; Path=/function/shop/"),
            (SHOP, "a=1; Path=/function/shop2", "a=1; Path=/function/shop/function/shop2"),
            (SHOP, "a=1; Path=/function/shop; path=/", "a=1; Path=/function/shop"),
            (SHOP, "a=1; Domain=example.com; Path=/", "a=1; Path=/function/shop"),
            (SHOP, "__Host-a=1; Path=/; Secure", "__Secure-Muster__Host-a=1; Secure; Path=/function/shop"),
            (SHOP, &long, "a=1; Path=/function/shop"),
            ("/function/shop:1", "a=1; Path=/", "a=1; Path=/function/shop:1"),
            ("/function/shop:1", "a=1; Path=/function/shop", "a=1; Path=/function/shop"),
            ("/api/function/shop", "a=1; Path=/api", "a=1; Path=/api/function/shop"),
            ("/api/function/shop", "a=1; Path=/api/function/shop/x", "a=1; Path=/api/function/shop/x"),
        ] {
            let mut headers = HeaderMap::from_iter([(SET_COOKIE, cookie.parse().unwrap())]);
            CookieScope::below(prefix).confine(&mut headers);
            assert_eq!(headers[SET_COOKIE], expected, "{cookie} at {prefix}");
        }
    }
}
