//! Finds the declarations of types in the source code, with their doc comments and serde attributes.

use std::fs;
use std::path::{Path, PathBuf};

use syn::{Attribute, Expr, ExprLit, Item, ItemEnum, ItemStruct, Lit, Meta};

use super::REPOSITORY;

/// Rust files with their text. Only those that declare a wanted type are parsed.
pub(super) struct Sources(Vec<(PathBuf, String)>);

impl Sources {
    pub(super) fn below(directories: &[&str]) -> Sources {
        let mut pending: Vec<_> = directories.iter().map(|path| Path::new(REPOSITORY).join(path)).collect();
        let mut files = Vec::new();
        while let Some(path) = pending.pop() {
            if path.is_dir() && !path.ends_with("target") {
                let entries = fs::read_dir(&path).expect("a readable directory");
                pending.extend(entries.map(|entry| entry.expect("a readable directory").path()));
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).expect("a readable file");
                files.push((path, text));
            }
        }
        files.sort();
        Sources(files)
    }

    /// The structs of this name, with their files.
    pub(super) fn structs(&self, name: &str) -> Vec<(&Path, ItemStruct)> {
        let structs = self.items(format!("struct {name} ")).filter_map(|(file, item)| match item {
            Item::Struct(item) if item.ident == name => Some((file, item)),
            _ => None,
        });
        structs.collect()
    }

    /// The enum of this name that is nearest to the file `user`.
    pub(super) fn nearest_enum(&self, name: &str, user: &Path) -> Option<ItemEnum> {
        let enums = self.items(format!("enum {name} ")).filter_map(|(file, item)| match item {
            Item::Enum(item) if item.ident == name => Some((file, item)),
            _ => None,
        });
        let shared = |file: &Path| file.iter().zip(user).take_while(|(a, b)| a == b).count();
        enums.max_by_key(|(file, _)| shared(file)).map(|(_, item)| item)
    }

    /// The top-level items of the files that contain `needle`.
    fn items(&self, needle: String) -> impl Iterator<Item = (&Path, Item)> {
        self.0.iter().filter(move |(_, text)| text.contains(&needle)).flat_map(|(file, text)| {
            let items = syn::parse_file(text).expect("valid Rust").items;
            items.into_iter().map(move |item| (file.as_path(), item))
        })
    }
}

pub(super) fn doc_comment(attributes: &[Attribute]) -> String {
    let lines = attributes.iter().filter_map(|attribute| match &attribute.meta {
        Meta::NameValue(pair) if pair.path.is_ident("doc") => match &pair.value {
            Expr::Lit(ExprLit { lit: Lit::Str(line), .. }) => Some(line.value().trim().to_owned()),
            _ => None,
        },
        _ => None,
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// The value of `#[serde(name = "value")]`. It is empty for `#[serde(name)]`.
pub(super) fn serde_option(attributes: &[Attribute], name: &str) -> Option<String> {
    let serde = attributes.iter().filter(|attribute| attribute.path().is_ident("serde"));
    serde.filter_map(|attribute| attribute.meta.require_list().ok()).find_map(|list| {
        list.tokens.to_string().split(',').find_map(|option| {
            let (key, value) = option.split_once('=').unwrap_or((option, ""));
            (key.trim() == name).then(|| value.trim().trim_matches('"').to_owned())
        })
    })
}
