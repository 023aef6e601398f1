//! The router's table of HTTP routes.
//!
//! Muster has no authorizers, so a route that API Gateway would guard returns 403. Leaving it out of the table would not be enough,
//! because a route such as `/{proxy+}` would get its requests.

use super::Service;

pub(super) const TABLE_VARIABLE: &str = "LAMBDA_ROUTES";
/// The path of an HTTP API's route that takes what no other matches.
pub(super) const EVERY_PATH: &str = "{proxy*}";
/// Stands in the table in place of a payload format.
pub(super) const CLOSED: &str = "closed";

#[derive(PartialEq)]
pub(super) struct Route {
    /// In upper case, or `ANY`.
    method: String,
    /// Begins with `/`.
    path: String,
    /// The payload format: `1.0` for a REST API, and `2.0` or `1.0-http` for an HTTP API.
    pub(super) format: &'static str,
    /// The names of the conditions under which it exists.
    pub(super) conditions: Vec<String>,
}

impl Route {
    /// A method that is not known counts as every method.
    pub(super) fn new(method: Option<&str>, path: &str, format: &'static str) -> Self {
        let method = match method {
            None | Some("*") => "ANY".to_owned(),
            Some(method) => method.to_uppercase(),
        };
        let path = path.trim().trim_matches('/').replace(' ', "%20").replace("$default", EVERY_PATH);
        Route { method, path: format!("/{path}"), format, conditions: Vec::new() }
    }

    pub(super) fn label(&self) -> String {
        format!("{} {}", self.method, self.path)
    }

    pub(super) fn is_like(&self, other: &Route) -> bool {
        self.method == other.method && self.path == other.path
    }

    /// Whether this route would get the requests of the other, if that did not exist.
    pub(super) fn covers(&self, other: &Route) -> bool {
        (self.method == "ANY" || self.method == other.method) && covers(&self.path, &other.path)
    }

    /// Whether the table has an open route that would get requests for this one, and does not close it.
    pub(super) fn is_served_by(&self, table: &str) -> bool {
        let mut is_served = false;
        for line in table.lines().filter(|line| line.starts_with(char::is_whitespace)) {
            let words: Vec<_> = line.split_whitespace().collect();
            let [method, path, format] = words[..] else { continue };
            if format != CLOSED {
                let shares_method = method == self.method || method == "ANY" || self.method == "ANY";
                is_served |= shares_method && covers(path, &self.path);
            } else if method == self.method && path == self.path {
                return false;
            }
        }
        is_served
    }
}

/// The value of [`TABLE_VARIABLE`]. Closed routes come first, because they belong to no handler.
pub(super) fn table(service: &Service) -> String {
    let mut table = String::new();
    for route in &service.guarded_routes {
        table += &format!("  {} {CLOSED}\n", route.label());
    }
    for handler in &service.handlers {
        let directory = if handler.directory.is_empty() { "." } else { &handler.directory };
        table += &format!("{} {directory} {}\n", handler.key(), handler.entry);
        for route in &handler.routes {
            table += &format!("  {} {}\n", route.label(), route.format);
        }
    }
    table
}

/// The handlers in a function's [`table`], each as `DIRECTORY/module.name`.
pub(crate) fn lambda_handlers(spec: &muster_api::FunctionSpec) -> impl Iterator<Item = String> {
    let lines = spec.env.get(TABLE_VARIABLE).into_iter().flat_map(|table| table.lines());
    lines
        .filter(|line| !line.starts_with(' '))
        .filter_map(|line| Some(line.split_once(' ')?.1.replace(' ', "/")))
}

/// Leaves out the open routes that are guarded in another API, or under other conditions.
pub(super) fn resolve_overlaps(service: &mut Service) {
    let guarded_routes = &service.guarded_routes;
    let is_guarded_elsewhere = |open: &Route| {
        guarded_routes.iter().any(|guarded| {
            let may_be_absent = open.conditions.iter().any(|name| !guarded.conditions.contains(name));
            guarded.is_like(open) || (may_be_absent && guarded.covers(open))
        })
    };
    for handler in &mut service.handlers {
        for route in handler.routes.extract_if(.., |route| is_guarded_elsewhere(route)) {
            let label = route.label();
            let name = &handler.name;
            handler
                .skipped_events
                .push(format!("the route {label} of {name}, because another API or stage guards it"));
        }
    }
}

/// Whether a route's pattern matches requests that API Gateway may give to the route with another path.
fn covers(pattern: &str, path: &str) -> bool {
    let mut segments = path.split_terminator('/');
    // A variable in the path takes requests from a literal in the pattern only if the path is more specific elsewhere.
    let mut path_wins = pattern.ends_with("+}") && !path.ends_with("+}");
    for expected in pattern.split_terminator('/') {
        if expected.ends_with("*}") {
            return true;
        }
        let Some(segment) = segments.next() else { return false };
        if expected.ends_with("+}") || (path_wins && segment.ends_with("+}")) {
            return true;
        }
        if expected.starts_with('{') {
            path_wins |= !segment.starts_with('{');
        } else if expected != segment && !(path_wins && segment.starts_with('{')) {
            return false;
        }
    }
    segments.next().is_none()
}
