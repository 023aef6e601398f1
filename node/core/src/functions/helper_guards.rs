//! The restrictions that the helpers of `muster up` enforce inside an instance. Their variables belong to the app's access, so they
//! follow the rule of [`restriction`](super::restriction).

use super::Spec;

/// The table of a converted Lambda project. An indented line is a route: its method, its path, and a payload format or `closed`.
pub(super) const ROUTES: &str = "LAMBDA_ROUTES";
/// The parts of the helper for Django, of which `media` serves the uploads to every caller.
pub(super) const DJANGO: &str = "MUSTER_DJANGO";

#[derive(Clone, Copy, PartialEq)]
struct Route<'a> {
    method: &'a str,
    path: &'a str,
    is_closed: bool,
}

impl Spec {
    pub(super) fn keep_helper_guards(&mut self, present: &Spec) {
        if let Some(table) = self.env.get(ROUTES) {
            let missing = present.lambda_routes().filter(|it| it.is_closed && !self.has_route(*it));
            let missing = missing.map(|closed| format!("  {} {} closed\n", closed.method, closed.path));
            let kept =
                table.split_inclusive('\n').filter(|line| !route(line).is_some_and(|it| present.closes(it)));
            let table = missing.chain(kept.map(str::to_owned)).collect();
            self.env.insert(ROUTES.to_owned(), table);
        }
        if let Some(own) = self.env.get_mut(DJANGO)
            && let Some(now) = present.env.get(DJANGO)
            && own.contains("media")
            && !now.contains("media")
        {
            let others: Vec<_> = own.split([',', ' ']).filter(|part| !["", "media"].contains(part)).collect();
            *own = others.join(",");
        }
    }

    /// Whether this spec has closed a route at `path` that the router of `earlier` serves.
    pub(crate) fn has_closed_since(&self, earlier: &Spec, path: &str) -> bool {
        let is_named_open = self.lambda_routes().any(|route| !route.is_closed && route.path == path);
        // A handler's framework may take another spelling for a closed path.
        let may_be_disguised = path.contains('%') || path.contains("/.");
        let applies = |closed: Route| {
            closed.path == path || may_be_disguised || covers(closed.path, path) && !is_named_open
        };
        self.lambda_routes().filter(|route| route.is_closed && !earlier.has_route(*route)).any(applies)
    }

    fn closes(&self, open: Route) -> bool {
        let applies =
            |closed: Route| ["ANY", open.method].contains(&closed.method) && covers(closed.path, open.path);
        !open.is_closed
            && !self.has_route(open)
            && self.lambda_routes().filter(|it| it.is_closed).any(applies)
    }

    fn has_route(&self, wanted: Route) -> bool {
        self.lambda_routes().any(|route| route == wanted)
    }

    fn lambda_routes(&self) -> impl Iterator<Item = Route<'_>> {
        self.env.get(ROUTES).into_iter().flat_map(|table| table.lines()).filter_map(route)
    }
}

fn route(line: &str) -> Option<Route<'_>> {
    let mut words = line.strip_prefix(char::is_whitespace)?.split_whitespace();
    Some(Route { method: words.next()?, path: words.next()?, is_closed: words.next()? == "closed" })
}

/// Whether a pattern such as `/users/{id}` or `/admin/{proxy+}` matches a path, or all paths of another pattern.
fn covers(pattern: &str, path: &str) -> bool {
    let is_greedy = |segment: &str| segment.ends_with("+}") || segment.ends_with("*}");
    let mut segments = path.split('/').filter(|segment| !segment.is_empty());
    for wanted in pattern.split('/').filter(|segment| !segment.is_empty()) {
        match segments.next() {
            Some(_) if is_greedy(wanted) => return true,
            Some(segment) if segment == wanted || wanted.starts_with('{') && !is_greedy(segment) => {}
            None => return wanted.ends_with("*}"),
            Some(_) => return false,
        }
    }
    segments.next().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::functions::Program;

    /// `;` stands for a line end.
    fn spec(variable: &str, value: &str) -> Spec {
        let mut spec = Spec::new(Program::Command(Vec::new()).into());
        spec.env.insert(variable.to_owned(), value.replace(';', "\n"));
        spec
    }

    #[test]
    fn earlier_code_keeps_the_present_guards() {
        for (variable, earlier, present, expected) in [
            (
                ROUTES,
                "a . h; GET /x 1.0; GET /y 1.0",
                " GET /x closed;a . h",
                "  GET /x closed;a . h; GET /y 1.0",
            ),
            (ROUTES, "a . h; GET /x/y 1.0", " ANY /x/{p+} closed", "  ANY /x/{p+} closed;a . h;"),
            (ROUTES, "a . h; ANY /{p+} 1.0", " GET /{x} closed", "  GET /{x} closed;a . h; ANY /{p+} 1.0"),
            (ROUTES, "a . h; GET /x 1.0", " PUT /x closed", "  PUT /x closed;a . h; GET /x 1.0"),
            (
                ROUTES,
                "a . h; GET /x 1.0",
                " GET /{x} closed;a . h; GET /x 2.0",
                "  GET /{x} closed;a . h; GET /x 1.0",
            ),
            (
                ROUTES,
                " GET /x closed;a . h; GET /y 1.0",
                " GET /x closed;b . h",
                " GET /x closed;a . h; GET /y 1.0",
            ),
            (DJANGO, "hosts,media,static", "hosts", "hosts,static"),
            (DJANGO, "hosts, media", "media", "hosts, media"),
        ] {
            let mut restored = spec(variable, earlier);
            restored.keep_helper_guards(&spec(variable, present));
            assert_eq!(restored.env, spec(variable, expected).env, "{earlier} after {present}");
        }
    }

    #[test]
    fn an_earlier_version_is_refused_only_at_the_closed_paths() {
        let earlier = spec(ROUTES, " GET /old closed;a . h; ANY /{p+} 1.0");
        let present =
            spec(ROUTES, " GET /old closed; GET /x/{id} closed;a . h; GET /x/all 1.0; ANY /{p+} 1.0");
        for (path, is_closed) in [
            ("/x/1", true),
            ("//x/1/", true),
            ("/%78/1", true),
            ("/x/all", false),
            ("/x", false),
            ("/old", false),
        ] {
            assert_eq!(present.has_closed_since(&earlier, path), is_closed, "{path}");
            assert!(!present.has_closed_since(&present, path), "{path}");
        }
    }
}
