//! Finds the directory from which a Python file expects to be imported.

use super::settings::Detected;
use super::shell;
use super::tree::{Tree, below, matches, parent, regex};

pub(super) struct Module<'t> {
    /// Such as `shop.main`.
    pub(super) name: String,
    root: &'t str,
    /// Whether its relative paths begin at `root` too.
    runs_in_root: bool,
}

impl<'t> Module<'t> {
    pub(super) fn of(tree: &Tree, file: &'t str) -> Self {
        let source = tree.text(file);
        let own = parent(file);
        let has = |folder: &str, name: &str| tree.dir.join(folder).join(name).exists();
        let imported: Vec<_> = regex(r"^\s*(?:from|import) (\w+)")
            .captures_iter(source)
            .map(|found| found[1].to_owned())
            .collect();
        let is_in_package = file.ends_with("__init__.py") || matches(r"^\s*from \.", source);
        let folders = [""].into_iter().chain(file.match_indices('/').map(|(end, _)| &file[..end]));
        let folders: Vec<_> =
            folders.filter(|folder| folder.is_empty() || !is_in_package || *folder != own).collect();

        let by_import = |folder: &&&str| {
            imported.iter().any(|name| has(folder, name) || has(folder, &format!("{name}.py")))
        };
        let by_data = |folder: &&&str| {
            ["static", "templates"]
                .iter()
                .any(|name| has(folder, name) && matches(&format!(r#"["']{name}\b"#), source))
        };
        let root = folders.iter().find(by_import).or(folders.iter().find(by_data));
        let root = root.or(folders.iter().find(|folder| **folder == "src")).copied().unwrap_or_default();
        let runs_in_root = (root == own || root != "src") && !source.contains(&format!("{root}/"));
        Module { name: name_of(below(root, file)), root, runs_in_root }
    }

    /// Makes the command and the release find the module.
    pub(super) fn place(&self, found: &mut Detected) {
        if self.runs_in_root {
            found.line = shell::within(self.root, &found.line);
            if let Some(toml::Value::String(release)) = found.more.get_mut("release") {
                *release = shell::within(self.root, release);
            }
        } else if !self.root.is_empty() {
            found.set_shared("PYTHONPATH", self.root);
        }
    }

    /// The working directory of the command.
    pub(super) fn directory(&self) -> &'t str {
        if self.runs_in_root { self.root } else { "" }
    }
}

pub(super) fn name_of(file: &str) -> String {
    file.trim_end_matches(".py").trim_end_matches("/__init__").replace('/', ".")
}
