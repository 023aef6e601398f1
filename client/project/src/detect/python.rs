//! What the kinds of Python projects share.

use super::settings::Detected;
use super::tree::Tree;
use super::{Found, django, functions_framework, python_app, servers, shell, sleep, streamlit};
use crate::failure::Failure;

pub(super) const SOURCES: &str = r"\.py$";
pub(super) const PROGRAMS: &str =
    r"\b(python3?|gunicorn|uvicorn|hypercorn|daphne|waitress|flask|fastapi|streamlit)\b";
const THREADS: u32 = 8;

pub(super) fn detect(tree: &Tree) -> Found {
    // A project in another language may have tools in Python.
    if !lists_dependencies(tree) && tree.paths(r"^[^/]+\.py$").is_empty() {
        return Ok(None);
    }
    let kinds = [django::detect, functions_framework::in_python, python_app::detect, streamlit::detect];
    match kinds.iter().find_map(|detect| detect(tree)) {
        Some(found) if !lists_dependencies(tree) && !found.line.starts_with("python") => {
            Err(Failure::Usage(format!(
                "found {}, but no list of its dependencies: write them into requirements.txt or pyproject.toml",
                found.what
            )))
        }
        found => Ok(found),
    }
}

pub(super) fn lists_dependencies(tree: &Tree) -> bool {
    ["requirements.txt", "requirements", "pyproject.toml", "Pipfile", "setup.py"]
        .iter()
        .any(|name| tree.has(name) || tree.dir.join(name).symlink_metadata().is_ok())
}

pub(super) fn gunicorn(tree: &Tree, what: &str, object: &str) -> Detected {
    let sockets = tree.needs("flask-socketio flask-sock");
    let options = match sockets {
        // Each WebSocket keeps a thread.
        Some(_) => {
            tree.needs("eventlet gevent").map_or("--threads 100".to_owned(), |class| format!("-k {class}"))
        }
        // Threads that start at import would stay behind in the master.
        None if sleep::background_work(tree, "").is_some() => format!("--threads {THREADS}"),
        // With `--preload`, an application that cannot be imported never listens, so it is not taken for ready.
        None => format!("--preload --threads {THREADS}"),
    };
    Detected::new(
        what,
        &servers::with_address(&format!("gunicorn {} {options}", shell::quote(object))),
        256,
        if sockets.is_some() { servers::SESSION_SLOTS } else { THREADS },
    )
}

pub(super) fn uvicorn(what: &str, object: &str, is_factory: bool) -> Detected {
    let line = format!("uvicorn {}{}", if is_factory { "--factory " } else { "" }, shell::quote(object));
    Detected::new(what, &servers::with_address(&line), 256, 32)
}
