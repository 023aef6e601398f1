//! The style sheet, the scripts and the icon. Their paths contain a hash, so a browser never mixes those of two releases.

use std::sync::LazyLock;

use axum::Router;
use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http::StatusCode;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};

use crate::state::Dashboard;

/// The modules that a page loads. They import the others.
pub(crate) const SCRIPTS: [&str; 4] = ["dashboard.js", "forms.js", "charts.js", "log.js"];

macro_rules! files {
    ($($name:literal),*) => { &[$(($name, include_str!(concat!("../assets/", $name)))),*] };
}

const FILES: &[(&str, &str)] = files!(
    "ansi.js",
    "charts.js",
    "dashboard.css",
    "dashboard.js",
    "dom.js",
    "forms.js",
    "fragment.js",
    "icon.svg",
    "log.js",
    "plot.js",
    "poll.js"
);

static VERSION: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = blake3::Hasher::new();
    for (_, text) in FILES {
        hasher.update(text.as_bytes());
    }
    hasher.finalize().to_hex()[..12].to_owned()
});

pub(crate) fn routes() -> Router<Dashboard> {
    let versioned = |Path((version, name)): Path<(String, String)>| async move {
        file(&name, if version == *VERSION { "max-age=31536000, immutable" } else { "no-store" })
    };
    let routes = Router::new().route("/ui/assets/{version}/{name}", get(versioned));
    FILES.iter().fold(routes, |routes, &(name, _)| {
        routes.route(&format!("/ui/{name}"), get(move || async move { file(name, "max-age=3600") }))
    })
}

pub(crate) fn path(name: &str) -> String {
    format!("/ui/assets/{}/{name}", *VERSION)
}

fn file(name: &str, caching: &'static str) -> Response {
    let Some(&(_, text)) = FILES.iter().find(|(known, _)| *known == name) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let kind = match name.rsplit('.').next() {
        Some("css") => "text/css",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript",
    };
    ([(CONTENT_TYPE, kind), (CACHE_CONTROL, caching)], text).into_response()
}
