//! Files that are served as they are, perhaps after a build.

use std::path::Path;

use super::settings::{Detected, Server};
use super::tree::{Tree, is_committed};
use super::{Found, build_output, helpers, node, shell};

/// A page at the top is the site, even if it links to `docs/`.
const ROOTS: [&str; 12] =
    ["", "public", "dist", "build", "_site", "site", "out", "www", "html", "docs", "static", "src"];
/// A page elsewhere may be a source.
const OUTPUTS: [&str; 5] = ["dist", "build", "_site", "site", "out"];

pub(super) fn detect(tree: &Tree) -> Found {
    let is_mkdocs = tree.has("mkdocs.yml") && tree.needs("mkdocs mkdocs-material").is_some();
    let build = node::build(tree).or(is_mkdocs.then(|| "mkdocs build --site-dir site".to_owned()));
    if let Some((build, root)) = build.as_ref().zip(committed_output(tree)) {
        let mut found = served(root, !is_mkdocs && tree.paths(&format!(r"^{root}/.*\.html$")).len() == 1);
        found.notes.push(format!(
            "{root}/ is committed, so it is served as it is; to build it each time, add `build = \"{build}\"`"
        ));
        return Ok(Some(found));
    }
    if let Some(found) = build_output::pending(tree, Server::Files).or_else(|| build_output::detect(tree)) {
        return Ok(Some(found));
    }
    let existing =
        ROOTS.into_iter().find(|root| tree.has(format!("{root}/index.html").trim_start_matches('/')));
    let Some(root) = is_mkdocs.then_some("site").or(existing) else { return Ok(None) };
    let mut found = served(root, false);
    build.into_iter().for_each(|build| found.set("build", build));
    Ok(Some(found))
}

/// `is_spa`: whether unknown pages get the index.
pub(super) fn served(root: &str, is_spa: bool) -> Detected {
    let root = shell::quote(if root.is_empty() { "." } else { root });
    let line = format!("{} {root}{}", helpers::STATIC, if is_spa { " --spa" } else { "" });
    Detected { server: Server::Files, ..Detected::new("a static site", &line, 64, 64) }
}

/// One that Git does not track is left from some earlier build.
fn committed_output(tree: &Tree) -> Option<&'static str> {
    OUTPUTS.into_iter().find(|root| {
        let page = format!("{root}/index.html");
        tree.has(&page)
            && tree.paths(&format!("^{root}/")).len() > 1
            && is_committed(&tree.dir, Path::new(&page))
    })
}
