//! A Streamlit app.

use super::settings::Detected;
use super::tree::{Tree, matches};
use super::{python, servers, shell};

pub(super) fn detect(tree: &Tree) -> Option<Detected> {
    let mut files = tree.sources(python::SOURCES);
    files.retain(|path| {
        ["import streamlit", "from streamlit"].iter().any(|import| tree.text(path).contains(import))
    });
    let file = files.into_iter().min_by_key(|path| {
        let is_usual = matches(r"(?i)(app|main|home|hello)\.py$", path);
        (
            !path.ends_with("streamlit_app.py"),
            path.contains("pages/"),
            !is_usual,
            !tree.text(path).contains("set_page_config"),
        )
    })?;
    let line = servers::with_address(&format!("streamlit run {}", shell::quote(file)));
    let mut found = Detected::new(&format!("a Streamlit app in {file}"), &line, 1024, 200);
    // Otherwise it asks for an email address, and waits.
    found.set_shared("STREAMLIT_SERVER_HEADLESS", "true");
    found.set_shared("STREAMLIT_SERVER_FILE_WATCHER_TYPE", "none");
    found.single_instance("a session's uploads and images are in the instance that has its WebSocket");
    Some(found)
}
