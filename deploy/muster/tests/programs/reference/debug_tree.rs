//! Reads a value back from its `{:#?}` output. This shows the defaults of types that can only be deserialized.

use std::fmt::Debug;
use std::str::Lines;

/// A line such as `port: 8080,` or `scaling: Scaling {`, with the lines that it encloses.
pub(super) struct Tree {
    pub(super) label: String,
    pub(super) head: String,
    pub(super) children: Vec<Tree>,
}

impl Tree {
    pub(super) fn of(value: &impl Debug) -> Tree {
        Tree::read(&mut format!("{value:#?}").lines()).expect("the output is not empty")
    }

    /// `None` at a closing bracket.
    fn read(lines: &mut Lines<'_>) -> Option<Tree> {
        let line = lines.next()?.trim().trim_end_matches(',');
        if line.starts_with(['}', ')', ']']) {
            return None;
        }
        let (label, head) = line.split_once(": ").unwrap_or(("", line));
        let children = if head.ends_with(['{', '(', '[']) {
            std::iter::from_fn(|| Tree::read(lines)).collect()
        } else {
            Vec::new()
        };
        Some(Tree { label: label.to_owned(), head: head.to_owned(), children })
    }

    pub(super) fn field(&self, name: &str) -> Option<&Tree> {
        self.children.iter().find(|child| child.label == name)
    }

    /// The struct with its name: this value, or the first one inside an option, a list or a map.
    pub(super) fn first_struct(&self) -> Option<(&str, &Tree)> {
        match self.head.strip_suffix(" {") {
            Some(name) => Some((name, self)),
            None => self.children.first()?.first_struct(),
        }
    }

    /// The value in TOML, or `None` for an empty option. The variants of enums are in lower case.
    pub(super) fn to_toml(&self) -> Option<toml::Value> {
        match self.head.as_str() {
            "None" => None,
            "[" => Some(toml::Value::Array(self.children.iter().filter_map(Tree::to_toml).collect())),
            wrapper if wrapper.ends_with('(') => self.children.first()?.to_toml(),
            scalar => Some(scalar.parse().unwrap_or_else(|_| scalar.to_lowercase().into())),
        }
    }
}
