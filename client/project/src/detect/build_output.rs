//! Chooses the command of a Node project from what its `build` script writes. Frameworks have options for that, and change them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::SystemTime;

use super::settings::{Detected, Server};
use super::tree::{Tree, matches, parent, regex};
use super::{node, shell, static_site};
use crate::failure::Failure;
use crate::walk;

/// The servers of Nitro, Astro, Angular and SvelteKit, which is told from a library by its handler. They also write pages.
const SERVERS: &str =
    r"^(\.output/server/index\.mjs|dist/server/entry\.mjs|dist/[^/]+/server/server\.mjs|build/handler\.js)$";
/// The servers of Nest and Nx. Beside a page, such a file is for browsers.
const PROGRAMS: &str = r"^(dist/((apps/)?[^/]+/)?|apps/[^/]+/dist/)main\.js$";
/// Where a build that has found nothing to do has its earlier output.
const USUAL: &str = r"^(apps/[^/]+/)?(\.output|dist|build|_?site|out)/";

/// Only the build, for a project that has not been built yet.
pub(super) fn pending(tree: &Tree, server: Server) -> Option<Detected> {
    let mut found = Detected { server, awaits_build: true, ..Detected::new("a `build` script", "", 0, 0) };
    node::add_build(tree, &mut found);
    (tree.written.is_none() && found.more.contains_key("build")).then_some(found)
}

/// Runs a build, and returns the pages and scripts that it has written.
pub(super) fn observe(dir: &Path, line: &str) -> Result<BTreeSet<String>, Failure> {
    let before = candidates(dir)?;
    crate::build_once(dir, line)?;
    let after = candidates(dir)?;
    let changed = after.iter().filter(|(path, time)| before.get(*path) != Some(time));
    let changed: BTreeSet<String> = changed.map(|(path, _)| path.clone()).collect();
    let usual = regex(USUAL);
    Ok(if changed.is_empty() {
        after.into_keys().filter(|path| usual.is_match(path)).collect()
    } else {
        changed
    })
}

fn candidates(dir: &Path) -> Result<BTreeMap<String, Option<SystemTime>>, Failure> {
    let endings = regex(r"\.(html|[cm]?js)$");
    let paths = walk::files(dir, |path, kind| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if kind.is_dir() {
            name != "node_modules" && (name == ".output" || !name.starts_with('.'))
        } else {
            endings.is_match(&name)
        }
    })?;
    let changed_at = |path: &Path| dir.join(path).metadata().and_then(|found| found.modified()).ok();
    Ok(paths.iter().map(|path| (path.to_string_lossy().replace('\\', "/"), changed_at(path))).collect())
}

/// The server or the site that the build has written.
pub(super) fn detect(tree: &Tree) -> Option<Detected> {
    let written = tree.written.as_ref()?;
    let all = |pattern: &str| {
        let pattern = regex(pattern);
        written.iter().map(String::as_str).filter(|path| pattern.is_match(path)).collect::<Vec<_>>()
    };
    let root = all(r"(^|/)index\.html$").into_iter().map(parent).min_by_key(|root| root.split('/').count());
    let program = Some(all(PROGRAMS)).filter(|found| found.len() == 1 && root.is_none());
    let mut found = match (all(SERVERS).first().or(program.iter().flatten().next()), root) {
        (Some(file), _) => server(&file.replace("build/handler.js", "build/index.js")),
        (None, Some(root)) => {
            let is_page =
                |path: &&str| path.starts_with(root) && !matches(r"(^|/)(200|404|index\.csr)\.html$", path);
            // An app with one page routes in the browser.
            static_site::served(
                root,
                all(r"\.html$").into_iter().filter(is_page).count() == 1 && !all("js$").is_empty(),
            )
        }
        (None, None) => return None,
    };
    node::add_build(tree, &mut found);
    Some(found)
}

fn server(file: &str) -> Detected {
    let line = format!("HOST={} node {}", shell::ADDRESS, shell::quote(file));
    let mut found = Detected::new(&format!("a build that writes the server {file}"), &line, 256, 32);
    found.set_shared("NODE_ENV", "production");
    if file == "build/index.js" {
        // SvelteKit would assume HTTPS, and refuse the forms of a page that was loaded without it.
        found.set_shared("PROTOCOL_HEADER", "x-forwarded-proto");
    }
    found
}
