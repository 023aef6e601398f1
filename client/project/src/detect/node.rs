//! A Node server: the `start` script of `package.json`, or a file that listens.

use serde_json::Value;

use super::settings::{Detected, Server};
use super::tree::{Tree, capture, matches, regex};
use super::{Found, build_output, functions_framework, helpers, shell};

const FRAMEWORKS: &str = "express fastify koa hono @hapi/hapi @nestjs/core next";
/// Servers for development, or for files only. Their projects are static sites.
const OF_SITES: &str = r"(^|&& |npx )(react-scripts start|vite|ng serve|vue-cli-service|parcel|astro dev|gatsby|docusaurus|(@11ty/)?eleventy|webpack(-dev-server| serve)|(live|lite|http)-server|browser-sync|serve|sirv)( |$)";
const ENTRY: &str = r"^(src/)?[^/]+\.[cm]?js$";
const LISTENS: &str = r"(?s)(require\(|\bimport\b).*\.listen\(";
/// Scripts may call each other in a circle.
const NESTING_MAX: usize = 4;

pub(super) fn detect(tree: &Tree) -> Found {
    let package = if tree.has("package.json") { crate::node::read_package(&tree.dir)? } else { Value::Null };
    let start = ["start:prod", "start"].into_iter().find(|name| package["scripts"][name].is_string());
    let mut found = if let Some(start) = start {
        let line = expand_scripts(tree, &format!("npm run {start}"));
        if is_preview(tree, &line) && matches!(super::static_site::detect(tree), Ok(Some(_))) {
            return Ok(None);
        }
        // A framework's own command, such as `next start`, may not be the one for what it has built.
        if let Some(found) =
            build_output::pending(tree, Server::Unknown).or_else(|| build_output::detect(tree))
            && !starts_own_file(tree, &line)
        {
            return Ok(Some(found));
        }
        Detected::new(&format!("an npm `{start}` script"), &line, 256, 32)
    } else if let Some(found) = functions_framework::in_node(tree) {
        found
    } else if let Some(file) = tree.paths(r"^server\.[cm]?js$").pop().or_else(|| tree.find(ENTRY, LISTENS)) {
        // Its dependencies are listed beside it, so that directory is the project.
        if file.starts_with("src/") && tree.has("src/package.json") {
            return Ok(None);
        }
        Detected::new(&format!("a Node server in {file}"), &format!("node {}", shell::quote(file)), 256, 32)
    } else {
        return Ok(None);
    };
    if let Some(rest) = found.line.strip_prefix("node ")
        && has_fixed_address(tree)
    {
        found.line = format!("node -r ./{} {rest}", helpers::LISTEN_NODE);
    }
    if tree.needs(FRAMEWORKS).is_some() && matches("^(node|next) ", shell::last_command(&found.line).1) {
        found.server = Server::Known;
    }
    found.set_shared("NODE_ENV", "production");
    add_build(tree, &mut found);
    Ok(Some(found))
}

fn starts_own_file(tree: &Tree, line: &str) -> bool {
    matches(r"(^|\s)node\s", line) || line.split_whitespace().any(|word| tree.dir.join(word).is_file())
}

/// Whether a line starts a server for a site's files, directly or through a script.
fn is_preview(tree: &Tree, line: &str) -> bool {
    let program = capture(r"^node (?:\./)?(\S+)$", line).map_or("", |path| tree.text(path));
    matches(OF_SITES, line)
        || (matches("browser-sync|live-server|webpack-dev-server", program)
            && tree.needs(FRAMEWORKS).is_none())
}

/// Without the code for browsers.
pub(super) fn server_sources(tree: &Tree) -> Vec<&str> {
    let for_browsers =
        regex(r"(^|/)(public|static\w*|assets|client|frontend|dist|build|templates|views|js)/");
    tree.sources(r"\.[cm]?[jt]s$|^bin/www$").into_iter().filter(|path| !for_browsers.is_match(path)).collect()
}

fn has_fixed_address(tree: &Tree) -> bool {
    let mut listening =
        server_sources(tree).into_iter().map(|path| tree.text(path)).filter(|text| text.contains(".listen("));
    // Fastify listens on loopback by default.
    listening.any(|text| {
        !text.contains("env.PORT") || matches(r#"["'](localhost|127\.0\.0\.1|fastify)["']"#, text)
    })
}

pub(super) fn script(tree: &Tree, name: &str) -> Option<String> {
    let package: Value = serde_json::from_str(tree.text("package.json")).ok()?;
    package["scripts"][name].as_str().map(str::to_owned)
}

/// Replaces `npm run NAME` with the script, because a node may lack npm, which does not pass signals on either.
pub(super) fn expand_scripts(tree: &Tree, line: &str) -> String {
    let call = regex(r"\b(?:npm|yarn|pnpm)(?: run(?:-script)?)? ([\w:-]+)( *(?:$|&&|;))");
    let expand = |found: &regex_lite::Captures<'_>| {
        let default = || (&found[1] == "start" && tree.has("server.js")).then(|| "node server.js".to_owned());
        let Some(own) = script(tree, &found[1]).or_else(default) else { return found[0].to_owned() };
        let before = script(tree, &format!("pre{}", &found[1])).map(|before| before + " && ");
        before.unwrap_or_default() + &own + &found[2]
    };
    let mut line = line.to_owned();
    for _ in 0..NESTING_MAX {
        // After `cd`, the scripts are those of another package.
        if !matches(r"\bcd ", &line) {
            line = call.replace_all(&line.replace("npm run build && ", ""), expand).into_owned();
        }
    }
    // Both are development dependencies, which instances do not have.
    let line = line.replace("cross-env ", "");
    capture(r"^nodemon ([\w./-]+)$", &line).map(|file| format!("node {file}")).unwrap_or(line)
}

/// The project's build script, with its own package manager.
pub(super) fn build(tree: &Tree) -> Option<String> {
    let name =
        ["heroku-postbuild", "build", "gcp-build"].into_iter().find(|name| script(tree, name).is_some())?;
    Some(format!("{} run {name}", crate::node::manager_of(&tree.dir)))
}

/// Spares an app in Python or PHP the installation of a `package.json` that nothing in it refers to.
pub(super) fn skip_if_unused(tree: &Tree, found: &mut Detected) {
    const USES: &str = r#"node_modules|(^|["'\s])(node|npm|npx|yarn|pnpm)["' ]"#;
    let is_other = matches(super::python::PROGRAMS, &found.line) || found.line.contains(helpers::PHP_ROUTER);
    if !tree.has("package.json") || found.server == Server::Files || !is_other {
        return;
    }
    let commands = format!("{} {:?}", found.line, found.more);
    let is_used = matches(USES, &commands)
        || crate::node::LIFECYCLE.iter().any(|name| script(tree, name).is_some())
        || tree.needs("django-compressor django-pipeline flask-assets").is_some()
        || tree
            .find(r"\.(py|php|html|j2|jinja2?|cfg|ini)$", r#"node_modules|["'](node|npm|npx)["' ]"#)
            .is_some();
    if !is_used {
        found.set("interpreters.node", crate::node::UNUSED);
        found.notes.push(
            "nothing seems to use package.json: to have it installed, remove `interpreters.node`".to_owned(),
        );
    }
}

/// Puts that before any other `build`.
pub(super) fn add_build(tree: &Tree, found: &mut Detected) {
    match (build(tree), found.more.get("build").and_then(toml::Value::as_str)) {
        (Some(own), None) => found.set("build", own),
        (Some(own), Some(other)) if !other.starts_with(&own) => {
            found.set("build", format!("{own} && ({other})"))
        }
        _ => {}
    }
}
