//! Files that are served as they are, perhaps after a build.

use std::path::Path;

use super::settings::{Detected, Server};
use super::tree::{Tree, capture, is_committed, matches};
use super::{Found, helpers, node, shell};

/// A page at the top is the site, even if it links to `docs/`.
const ROOTS: [&str; 12] =
    ["", "public", "dist", "build", "_site", "site", "out", "www", "html", "docs", "static", "src"];
/// Build tools, where they write, and whether their apps route in the browser.
const BUILDERS: [(&str, &str, bool); 8] = [
    ("astro", "dist", false),
    ("@11ty/eleventy", "_site", false),
    ("@docusaurus/core", "build", false),
    ("gatsby hexo", "public", false),
    ("@sveltejs/adapter-static", "build", false),
    ("react-scripts", "build", true),
    ("sirv-cli", "public", true),
    ("vite parcel @vue/cli-service @angular/cli", "dist", true),
];

pub(super) fn detect(tree: &Tree) -> Found {
    let existing =
        ROOTS.into_iter().find(|root| tree.has(format!("{root}/index.html").trim_start_matches('/')));
    let (root, build, is_spa) = if let Some((root, is_spa)) = output_of_npm(tree, existing) {
        (root, Some("npm run build"), is_spa)
    } else if tree.has("mkdocs.yml") && tree.needs("mkdocs mkdocs-material").is_some() {
        ("site".to_owned(), Some("mkdocs build --site-dir site"), false)
    } else if let Some(root) = existing {
        (if root.is_empty() { "." } else { root }.to_owned(), None, false)
    } else {
        return Ok(None);
    };
    let line =
        format!("python3 {} {}{}", helpers::STATIC, shell::quote(&root), if is_spa { " --spa" } else { "" });
    let mut found = Detected { server: Server::Files, ..Detected::new("a static site", &line, 64, 64) };
    if let Some(build) = build {
        // A page elsewhere may be a source, and one that Git does not track is left from some earlier build.
        let page = format!("{root}/index.html");
        if matches("^(dist|build|_?site|out|docs)/", &page)
            && tree.has(&page)
            && tree.paths(&format!("^{}/", regex_lite::escape(&root))).len() > 1
            && is_committed(&tree.dir, Path::new(&page))
        {
            found.notes.push(format!(
                "{root}/ is committed, so it is served as it is; to build it each time, add `build = \"{build}\"`"
            ));
        } else {
            found.set("build", build);
        }
    }
    Ok(Some(found))
}

/// `existing`: the directory that has a page already.
fn output_of_npm(tree: &Tree, existing: Option<&str>) -> Option<(String, bool)> {
    let script = node::script(tree, "build")?;
    if let Some((_, usual, is_spa)) = BUILDERS.iter().find(|(tools, ..)| tree.needs(tools).is_some()) {
        let settings: String = tree
            .paths(r"^((vite|astro|svelte)\.config\.\w+|angular\.json)$")
            .iter()
            .map(|path| tree.text(path))
            .collect();
        let root = capture(r#"(?:outDir|pages|outputPath"): *["']([\w./-]+)"#, &settings).unwrap_or(usual);
        return Some((
            format!("{root}{}", if settings.contains(":application\"") { "/browser" } else { "" }),
            *is_spa,
        ));
    }
    // A page at the top refers to what the build writes.
    if existing == Some("") && !script.contains(".html") {
        return Some((".".to_owned(), false));
    }
    let program = capture(r"^node (?:\./)?(\S+)", &script).map_or(script.as_str(), |path| tree.text(path));
    let named = capture(r#"(?:^|[\s"'/=])(dist|_site|out)\b"#, program)
        .or(capture(r#"[\s"'/=](build|public)["'/]"#, program));
    Some((
        named
            .or(existing.map(|root| if root == "src" || root.is_empty() { "dist" } else { root }))?
            .to_owned(),
        false,
    ))
}
