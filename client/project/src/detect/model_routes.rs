//! Limits the customers of a model server to the routes that report their tokens, and to harmless reads.

use std::collections::BTreeSet;

use super::settings::Detected;
use super::tree::{Tree, matches, regex};

const OPENAI: &str = "/v1/chat/completions /v1/completions /v1/embeddings /v1/responses /v1/messages";
/// Not `/models`, below which llama.cpp loads them.
const READS: &str = "/v1/models /health";
/// How a command or a Dockerfile names a server, and its routes besides those above.
const SERVERS: [(&str, &str); 3] = [
    (
        r#"(^|[\s/"])llama-server($|[\s"])|/llama\.cpp:server"#,
        "/chat/completions /responses /completion /completions /infill",
    ),
    (r"\bollama\W+serve\b|\bollama/ollama\b", "/api/chat /api/generate /api/embed /api/tags /api/version"),
    (r"\bllama_cpp\.server\b|\bvllm(\W+serve\b|\.entrypoints\.openai|/vllm-openai)", ""),
];
const SOURCES: &str = r"\.(py|[cm]?[jt]s)$";
const ROUTE: &str = r#"\bapp\.\w+\(\s*(?:path *= *)?["'`](/[^"'`{:<]*)"#;
/// An app with one of these has routes that [`ROUTE`] does not find.
const OTHER_ROUTES: &str = r"Router\b|router\b|[Bb]lueprint|\bmount|[sS]tatic\b|StaticFiles|app\.register\(";

/// Returns whether `start`, a command or the lines of a Dockerfile that choose the program, runs a known server.
pub(super) fn of_server(start: &str, found: &mut Detected) -> bool {
    // Beside a process in the background, the server may only be the backend of a web app.
    if matches("[^&>]&[^&>]", start) {
        return false;
    }
    let last = start.rsplit("&&").next().unwrap_or_default();
    let Some((_, own)) = SERVERS.into_iter().find(|(server, _)| matches(server, last)) else { return false };
    allow([OPENAI, own, READS].into_iter().flat_map(str::split_whitespace), found);
    true
}

/// For an app whose own code has a model's API and no other route.
pub(super) fn of_app(tree: &Tree, found: &mut Detected) {
    let route = regex(ROUTE);
    let all = tree.sources(SOURCES).into_iter().flat_map(|path| route.captures_iter(tree.text(path)));
    let routes: BTreeSet<&str> =
        all.filter_map(|it| Some(it.get(1)?.as_str().trim_end_matches('/'))).collect();
    let is_in = |list: &str, route: &str| list.split(' ').any(|known| known == route);
    if routes.iter().any(|route| is_in(OPENAI, route))
        && routes.iter().all(|route| is_in(OPENAI, route) || is_in(READS, route))
        && tree.find(SOURCES, OTHER_ROUTES).is_none()
    {
        allow(routes.into_iter(), found);
    }
}

fn allow<'a>(paths: impl Iterator<Item = &'a str>, found: &mut Detected) {
    found.set("allowed_paths", paths.collect::<Vec<_>>());
    found.notes.push("callers who do not manage the function can request only `allowed_paths`".to_owned());
}
