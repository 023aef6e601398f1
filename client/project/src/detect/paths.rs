//! Finds the path in the project that an expression such as `os.path.join(BASE_DIR, "media")` means.

use super::tree::{Tree, capture, matches, parent, regex};

/// What a path may begin with: the place of the source file, or a variable.
const ANCHOR: &str = r"(?i)\b(__(file|dir|dirname)_*|root_path|here|\w*(dir|root))\b";
/// Variables that are defined by other variables.
const STEPS_MAX: usize = 4;

/// An expression in `file`, of an app whose working directory is `directory`.
#[derive(Clone, Copy)]
pub(super) struct Scope<'t> {
    pub(super) tree: &'t Tree,
    pub(super) file: &'t str,
    pub(super) directory: &'t str,
}

impl Scope<'_> {
    /// For a string `name`, and the code of its statement that precedes it.
    pub(super) fn path(self, before: &str, name: &str) -> Option<String> {
        let before = before.split_once('=').map_or(before, |(_, value)| value);
        if matches(ANCHOR, before) {
            joined(&self.evaluate(before, STEPS_MAX)?, name.trim_start_matches('/'))
        } else {
            joined(self.directory, name).filter(|_| !matches(r"(join\(.*,|[/+.]) *f?$|\{", before))
        }
    }

    fn evaluate(self, code: &str, steps: usize) -> Option<String> {
        let anchor = regex(ANCHOR).find(code)?;
        let start = match anchor.as_str().to_lowercase().as_str() {
            "__file__" => self.file.to_owned(),
            "__dirname" | "__dir__" | "root_path" => parent(self.file).to_owned(),
            _ => self.variable(anchor.as_str(), steps.checked_sub(1)?)?,
        };
        let levels = capture(r"parents\[(\d)\]", code).and_then(|level| level.parse::<usize>().ok());
        let ups =
            regex(r"\bdirname\(|\.parent\b").find_iter(code).count() + levels.map_or(0, |level| level + 1);
        let names = regex(r#"[,/+] *["']/?([\w./-]+)["']"#);
        let below: Vec<_> =
            names.captures_iter(&code[anchor.end()..]).map(|found| found[1].to_owned()).collect();
        joined(&start, &format!("{}{}", "../".repeat(ups), below.join("/")))
    }

    /// Settings are often spread over the files of a directory.
    fn variable(self, name: &str, steps: usize) -> Option<String> {
        let definition = format!(r"^\s*(?:(?:const|let|var) +)?{name} *= *(.*)");
        let beside = self.tree.paths(r"\.py$").into_iter().filter(|other| parent(other) == parent(self.file));
        let mut files = std::iter::once(self.file).chain(beside);
        match files.find_map(|file| Some((file, capture(&definition, self.tree.text(file))?))) {
            Some((file, code)) => Scope { file, ..self }.evaluate(code, steps),
            None => (name == "BASE_DIR").then(|| self.directory.to_owned()),
        }
    }
}

/// `None` if it is absolute, or leaves the project.
pub(super) fn joined(directory: &str, path: &str) -> Option<String> {
    let mut names = Vec::new();
    for name in directory.split('/').chain(path.split('/')) {
        match name {
            "" | "." => {}
            ".." => _ = names.pop()?,
            name => names.push(name),
        }
    }
    (!path.starts_with('/')).then(|| names.join("/"))
}
