//! The rules of a `.dockerignore`. Unlike in Git, every pattern begins at the top, and an exception can reach into an excluded directory.

use std::path::Path;

use ignore::gitignore::{Gitignore, GitignoreBuilder};

use crate::walk::rule_lines;

pub(crate) const NAME: &str = ".dockerignore";

pub(crate) struct Dockerignore(Vec<Rule>);

struct Rule {
    pattern: Gitignore,
    text: String,
    is_exception: bool,
}

impl Dockerignore {
    pub(crate) fn read(file: &Path) -> Dockerignore {
        let mut rules = Vec::new();
        for line in rule_lines(file).iter().map(|line| line.trim()).filter(|line| !line.starts_with('#')) {
            let pattern = line.trim_start_matches('!').trim_start_matches("./").trim_matches('/');
            let text = pattern.to_owned();
            let pattern = pattern.replace('{', r"\{").replace('}', r"\}");
            let mut builder = GitignoreBuilder::new(".");
            if !pattern.is_empty()
                && builder.add_line(None, &format!("/{pattern}")).is_ok()
                && let Ok(pattern) = builder.build()
            {
                rules.push(Rule { pattern, text, is_exception: line.starts_with('!') });
            }
        }
        Dockerignore(rules)
    }

    pub(crate) fn exceptions(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter(|rule| rule.is_exception).map(|rule| rule.text.as_str())
    }

    /// `path` is relative to the context.
    pub(crate) fn excludes(&self, path: &Path) -> bool {
        self.0.iter().rfind(|rule| rule.matches(path)).is_some_and(|rule| !rule.is_exception)
    }

    /// Whether no exception can bring back a file of this directory.
    pub(crate) fn excludes_whole(&self, folder: &Path) -> bool {
        self.0.iter().rev().take_while(|rule| !rule.is_exception).any(|rule| rule.matches(folder))
    }
}

impl Rule {
    fn matches(&self, path: &Path) -> bool {
        self.pattern.matched_path_or_any_parents(path, false).is_ignore()
    }
}
