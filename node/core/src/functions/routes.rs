//! Routes: host names and paths under which functions answer, besides `/function/NAME`.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::spec::check;
use super::{Functions, InvalidSpec};
use crate::ids::{AccountName, AliasName, FunctionName};
use crate::rejection::Rejection;

/// Routes of one function.
pub const ROUTES_MAX: usize = 32;
/// The limits of DNS (RFC 1035, section 2.3.4).
const HOST_MAX: usize = 253;
const LABEL_MAX: usize = 63;
/// Also limits the look-ups for one request.
pub(super) const PATH_MAX: usize = 200;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// In lower case, without a port.
    pub host: String,
    /// Whole segments at the beginning of a path, without a slash at the end. Empty for all paths.
    pub prefix: String,
    /// The alias that gets the requests. `None`: the current version.
    pub alias: Option<AliasName>,
}

impl Route {
    pub fn has_address_of(&self, other: &Route) -> bool {
        self.host == other.host && self.prefix == other.prefix
    }

    pub(super) fn validate(&self) -> Result<(), InvalidSpec> {
        let problem = "must be a host name such as `shop.example.com`: no address, port, scheme or `*`";
        check(is_host_name(&self.host), "routes.host", problem)?;
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
        let is_segment = |segment: &str| !matches!(segment, "" | "." | "..") && segment.bytes().all(is_plain);
        let mut segments = self.prefix.split('/');
        check(
            self.prefix.len() <= PATH_MAX && segments.next() == Some("") && segments.all(is_segment),
            "routes.path",
            "must be a path such as `/` or `/api/v2`, with at most 200 letters, digits and `-._~`",
        )
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.host, self.prefix)
    }
}

/// Whether a text is a name in the DNS, in lower case and with at least two labels.
pub fn is_host_name(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..=LABEL_MAX).contains(&label.len())
            && label.trim_matches('-') == label
            && label.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    let top = text.rsplit_once('.').map_or("", |(_, top)| top);
    text.len() <= HOST_MAX && top.starts_with(char::is_alphabetic) && text.split('.').all(is_label)
}

impl Functions {
    pub fn has_routes(&self) -> bool {
        !self.routes.is_empty()
    }

    /// The host names that have a route.
    pub fn hosts(&self) -> impl Iterator<Item = &str> {
        self.routes.keys().map(String::as_str)
    }

    pub fn has_host(&self, host: &str) -> bool {
        self.routes.contains_key(host)
    }

    /// The route with the longest prefix that matches a path, and its function.
    pub fn route(&self, host: &str, path: &str) -> Option<(&FunctionName, &Route)> {
        let prefixes = self.routes.get(host)?;
        let ends = std::iter::once(path.len()).chain(path.rmatch_indices('/').map(|(at, _)| at));
        let (prefix, name) =
            ends.filter(|end| *end <= PATH_MAX).find_map(|end| prefixes.get_key_value(&path[..end]))?;
        let routes = &self.by_name.get(name)?.current().spec.routes;
        Some((name, routes.iter().find(|route| route.host == host && route.prefix == *prefix)?))
    }

    /// Refuses routes that belong to other functions. An account that is no admin may add a route only below a route of a
    /// function that it owns. Otherwise it could take any host name, also that of the cluster's API.
    pub(crate) fn check_routes(
        &self,
        name: &FunctionName,
        routes: &[Route],
        caller: &AccountName,
        is_admin: bool,
    ) -> Result<(), Rejection> {
        for route in routes {
            match self.route(&route.host, &route.prefix) {
                Some((holder, known)) if known.prefix == route.prefix => {
                    if holder != name {
                        let whose = if is_admin { format!("`{holder}`") } else { "another function".into() };
                        return Err(Rejection::Conflict(format!(
                            "`routes`: `{route}` belongs to {whose}: remove it there first"
                        )));
                    }
                }
                Some((holder, _)) if self.by_name[holder].owner == *caller => {}
                _ if is_admin => {}
                _ => {
                    return Err(Rejection::Forbidden(format!(
                        "`routes`: `{route}` is not below a route of `{caller}`: ask an admin to deploy the function \
                         with this route once"
                    )));
                }
            }
        }
        Ok(())
    }

    /// The routes after a rollback to a version with the routes `old`. Every present address stays, because the caller may
    /// be unable to add it again. An old one returns only if the caller may add it now.
    pub(crate) fn routes_after_rollback(
        &self,
        name: &FunctionName,
        old: &[Route],
        caller: &AccountName,
        is_admin: bool,
    ) -> Vec<Route> {
        let function = &self.by_name[name];
        let present = &function.current().spec.routes;
        let has_target =
            |route: &Route| route.alias.as_ref().is_none_or(|to| function.aliases.contains_key(to));
        let may_add = |route| self.check_routes(name, std::slice::from_ref(route), caller, is_admin).is_ok();
        let mut routes = Vec::new();
        let mut room = ROUTES_MAX.saturating_sub(present.len());
        for route in old {
            match present.iter().find(|known| known.has_address_of(route)) {
                Some(known) => routes.push(if has_target(route) { route } else { known }),
                None if room > 0 && may_add(route) => {
                    routes.push(route);
                    room -= 1;
                }
                None => {}
            }
        }
        let newer = present.iter().filter(|known| !old.iter().any(|route| route.has_address_of(known)));
        routes.into_iter().chain(newer).cloned().collect()
    }

    /// Updates the index before a function is replaced by one with these routes.
    pub(super) fn index_routes(&mut self, name: &FunctionName, routes: &[Route]) {
        for old in self.by_name.get(name).into_iter().flat_map(|function| &function.current().spec.routes) {
            let prefixes = self.routes.get_mut(&old.host).expect("each route is in the index");
            prefixes.remove(&old.prefix);
            if prefixes.is_empty() {
                self.routes.remove(&old.host);
            }
        }
        for new in routes {
            self.routes.entry(new.host.clone()).or_default().insert(new.prefix.clone(), name.clone());
        }
    }
}
