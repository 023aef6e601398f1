//! Refuses a static site that has no page, or has [server code](server_code).
//!
//! The same tools build sites and servers, so only their output tells which one a project is. It is checked after each build,
//! because a project can gain a server long after its `function.toml` was written.

mod server_code;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use super::detect::{helpers, regex};
use super::{FUNCTION_FILE, Files, IGNORE_FILE};
use crate::failure::Failure;

/// The option of the file server that turns the check off.
const UNCHECKED: &str = "--unchecked";
/// Where builds with two halves put the one for browsers.
const FOR_BROWSERS: &str = "(?:client|browser|public)";
/// Error pages, and the templates that a server fills in.
const NO_PAGE: &str = r"(^|/)(404|500|_shell|index\.(csr|server|spa|ssr))(/index)?\.html$";

/// What visitors can download. All paths have `/` as their separator.
struct Site<'a> {
    dir: PathBuf,
    /// The same directory in the package. It is empty, or ends with `/`.
    prefix: &'a str,
    /// These are relative to `dir`.
    scripts: Vec<&'a str>,
    pages: Vec<&'a str>,
}

/// Accepts every command but that of the file server.
pub(super) fn check(files: &Files, command: &[String]) -> Result<(), Failure> {
    let Some(prefix) = served_directory(&files.dir, command) else { return Ok(()) };
    if command.iter().any(|word| word == UNCHECKED) {
        return Ok(());
    }
    let packed: Vec<_> = files.own.iter().map(|path| with_slashes(path)).collect();
    let site = Site::new(&files.dir, &prefix, &packed);
    let what = if let Some(code) = server_code::within(&site) {
        format!(
            "{prefix}{code} is server code, which visitors could download\n  \
             if the pages work without it, add `/{prefix}{code}*` to {IGNORE_FILE}"
        )
    } else if let Some(code) = server_code::beside(&site, &packed) {
        format!(
            "{code} has a server, which would not run\n  if the pages work without it, add `/{code}` to {IGNORE_FILE}"
        )
    } else if site.pages.is_empty() {
        format!(
            "it has no page, such as index.html\n  \
             if the pages are elsewhere, name their directory in `command`, and check {IGNORE_FILE}"
        )
    } else if let Some(half) = site.half_with_all_pages() {
        format!(
            "only {prefix}{half} is for browsers\n  if its pages need no server, name that directory in `command`"
        )
    } else {
        return Ok(());
    };
    Err(Failure::Usage(format!(
        "cannot serve ./{prefix} as a static site: {what}\n  \
         to run a server, make it the `start` script of package.json, and delete {FUNCTION_FILE} to have it written again\n  \
         if visitors may read every file there, add \"{UNCHECKED}\" to `command`"
    )))
}

/// The [`Site::prefix`] of the directory that a command serves, unless only a node can resolve it.
pub(crate) fn served_directory(project: &Path, command: &[String]) -> Option<String> {
    let arguments = &command[command.iter().position(|word| helpers::is_file_server(word))? + 1..];
    let named = arguments.iter().find(|word| !word.starts_with("--"))?;
    if named.contains('$') {
        return None;
    }
    let resolve = |path: PathBuf| dunce::canonicalize(&path).unwrap_or(path);
    let project = resolve(project.to_owned());
    let inside = with_slashes(resolve(project.join(named)).strip_prefix(&project).ok()?);
    Some(if inside.is_empty() { inside } else { inside + "/" })
}

impl<'a> Site<'a> {
    fn new(project: &Path, prefix: &'a str, packed: &'a [String]) -> Self {
        // Hidden files are never served, and libraries say nothing about the project.
        let is_own =
            |path: &&str| path.split('/').all(|name| !name.starts_with('.') && name != "node_modules");
        let with_extension = |extensions: &[&str]| {
            let served = packed.iter().filter_map(|path| path.strip_prefix(prefix)).filter(is_own);
            served.filter(|path| extensions.iter().any(|end| path.ends_with(end))).collect::<Vec<_>>()
        };
        let mut pages = with_extension(&[".html", ".htm", ".xhtml"]);
        let no_page = regex(NO_PAGE);
        pages.retain(|path| !no_page.is_match(path));
        Site {
            dir: project.join(prefix),
            prefix,
            scripts: with_extension(&[".js", ".mjs", ".cjs", ".ts"]),
            pages,
        }
    }

    /// What is beside such a directory is not for visitors, whatever its name.
    fn half_with_all_pages(&self) -> Option<&'a str> {
        let half = regex(&format!("^([^/]+/)??{FOR_BROWSERS}/")).find(self.pages.first()?)?.as_str();
        self.pages.iter().all(|page| page.starts_with(half)).then_some(half)
    }

    /// Empty if the file is unreadable, which packing reports.
    fn text(&self, path: &str) -> String {
        String::from_utf8_lossy(&std::fs::read(self.dir.join(path)).unwrap_or_default()).into_owned()
    }
}

fn with_slashes(path: &Path) -> String {
    path.to_string_lossy().replace('\\', "/")
}
