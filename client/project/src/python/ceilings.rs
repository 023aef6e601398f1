//! Upper bounds for distributions that a project leaves open, although it cannot run with their latest releases.
//!
//! These tables do not grow, because [`super::dated`] finds such breaks by itself. They remain for where it cannot: without
//! pins, without an index that has dates, and on a machine that differs from the nodes.

use std::cell::LazyCell;
use std::path::Path;

use super::super::detect::{self, OLD_FLASK, OLD_STARLETTE, matches};
use super::super::range::Range;
use super::Dependencies;
use super::line::{self, distribution};

/// Listed distributions, the code that their later releases refuse, and the bounds for it.
const BY_CODE: [(&str, &str, &str); 6] = [
    ("fastapi starlette", OLD_STARLETTE, "starlette<1"),
    ("fastapi pydantic", r"^from pydantic import .*\bBaseSettings\b", "pydantic<2"),
    ("flask", r"\.before_first_request|^from flask import .*\b(Html|escape)\b", "flask<2.3 werkzeug<3"),
    ("flask", r"^from werkzeug\.urls import .*\burl_", "flask<3 werkzeug<3"),
    ("flask-sqlalchemy", OLD_FLASK, "flask-sqlalchemy<3 sqlalchemy<2 flask<2.3 werkzeug<3"),
    (
        "django",
        r"^from django\.(conf\.urls import .*\burl\b|utils\..* import .*\b(ugettext|force_text))",
        "django<4",
    ),
];
/// Distributions, and the bounds that their own metadata lacks before some release.
const BY_RELEASE: [(&str, &[u64], &str); 7] = [
    ("flask", &[2], "jinja2<3.1 itsdangerous<2.1 markupsafe<2.1 werkzeug<2.1"),
    ("flask", &[2, 3], "werkzeug<3"),
    ("flask-login", &[0, 6, 3], "flask<3 werkzeug<3"),
    ("flask-sqlalchemy", &[3], "flask<3 sqlalchemy<2"),
    ("jinja2", &[3], "markupsafe<2.1"),
    ("pandas", &[2, 1, 2], "numpy<2"),
    ("scikit-learn", &[1, 3, 1], "numpy<2"),
];

/// Each bound with its reason. A version that the project has chosen is never overruled.
pub(super) fn of(dir: &Path, needs: &Dependencies) -> Vec<(&'static str, String)> {
    if needs.locked.is_some() || needs.requirements.iter().any(|line| line.contains("--hash")) {
        return Vec::new();
    }
    let limit = |name: &str| {
        let lines = needs.requirements.iter().chain(&needs.constraints);
        let mut versions = lines.filter(|line| distribution(line) == name).map(|line| line::versions(line));
        versions.find(|versions| matches("<|==|~=|@", versions))
    };
    let mut all = Vec::new();
    let sources = LazyCell::new(|| detect::python_sources(dir));
    for (names, code, bounds) in BY_CODE {
        if names.split(' ').any(|name| needs.has(name)) && limit(&distribution(bounds)).is_none() {
            let pattern = detect::regex(code);
            let has_context =
                code == OLD_FLASK && sources.iter().any(|(_, text)| text.contains("app_context().push"));
            let file = sources.iter().find(|(_, text)| !has_context && pattern.is_match(text));
            all.extend(file.map(|(path, _)| (bounds, path.clone())));
        }
    }
    for (name, release, bounds) in BY_RELEASE {
        let Some(versions) = limit(name) else { continue };
        // A compatible release, such as `~=1.1.2`, stays in its series.
        let series =
            versions.strip_prefix("~=").and_then(|rest| Some(rest.rsplit_once('.')?.0.to_owned() + ".999"));
        let range = Range::of_python(&series.unwrap_or_else(|| versions.replace('*', "999")));
        if range.is_some_and(|range| range.pinned().is_some_and(|pinned| pinned < release)) {
            all.push((bounds, format!("{name}{versions}")));
        }
    }
    let each = all
        .into_iter()
        .flat_map(|(bounds, reason)| bounds.split(' ').map(move |bound| (bound, reason.clone())));
    let mut open: Vec<_> = each.filter(|(bound, _)| limit(&distribution(bound)).is_none()).collect();
    // The lowest bound of each distribution comes first.
    open.sort();
    open.dedup_by_key(|(bound, _)| distribution(bound));
    open
}

#[cfg(test)]
mod tests {
    use super::super::super::tests::folder;
    use super::*;

    #[test]
    fn only_open_versions_that_would_fail_get_a_bound() {
        let old = "pages.TemplateResponse('a.html', {})";
        for (list, code, bounds) in [
            ("fastapi", old, "starlette<1"),
            ("fastapi", "pages.TemplateResponse(request, 'a.html')", ""),
            ("fastapi\nstarlette==1.0", old, ""),
            ("fastapi==0.99 --hash=sha256:1", old, ""),
            ("Django>=2", "from django.conf.urls import include, url", "django<4"),
            ("django", "from django.conf.urls import include", ""),
            ("Flask==2.0.1", "", "werkzeug<3"),
            ("Flask~=2.0", "", ""),
            ("Flask~=1.1.2\nJinja2==3.0\nMarkupSafe<2", "", "itsdangerous<2.1 werkzeug<2.1"),
            ("Flask==3.0.0", "", ""),
        ] {
            let dir = folder(&[("requirements.txt", list), ("app.py", code)]);
            let found = of(dir.path(), &Dependencies::read(dir.path()).unwrap().unwrap());
            assert_eq!(found.iter().map(|(bound, _)| *bound).collect::<Vec<_>>().join(" "), bounds, "{list}");
        }
    }
}
