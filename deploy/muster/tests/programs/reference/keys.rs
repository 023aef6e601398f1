//! The reference of a TOML file, from the structs into which it is deserialized.
//!
//! Keys, types and descriptions come from the structs' source. The defaults are those of a real, parsed value.

use std::fmt::Debug;
use std::path::Path;

use serde::de::DeserializeOwned;
use syn::{Field, GenericArgument, ItemEnum, PathArguments, Type};
use toml::{Table, Value};

use super::debug_tree::Tree;
use super::markdown::{escape, link, paragraphs, table};
use super::source::{Sources, doc_comment, serde_option};

const HEAD: [&str; 4] = ["key", "type", "default", "description"];
/// Types that are parsed from a string.
const STRINGS: [&str; 6] =
    ["String", "SocketAddr", "Network", "SandboxNetwork", "ImagePattern", "AccountName"];
/// Keys whose default depends on other keys. The file of required keys gives the usual one.
const DEPENDENT_DEFAULTS: [&str; 1] = ["scaling.max"];

pub(super) struct Page<'a> {
    sources: &'a Sources,
    /// Top-level keys that the deserialized struct does not have.
    extra_rows: Vec<[String; 4]>,
    /// The path of each table, its heading and its text.
    sections: Vec<(String, String, String)>,
}

impl<'a> Page<'a> {
    pub(super) fn new(sources: &'a Sources) -> Self {
        Page { sources, extra_rows: Vec::new(), sections: Vec::new() }
    }

    /// Adds a top-level key from a field of another struct.
    pub(super) fn add_key(&mut self, owner: &str, key: &str, default: &str) {
        let (file, owner) = self.sources.structs(owner).pop().expect("the struct exists");
        let field = owner.fields.iter().find(|field| name_of(field) == key).expect("the field exists");
        self.extra_rows.push(self.row(key, field, file, default.to_owned()));
    }

    /// `required` is a file with every table and only the required keys.
    pub(super) fn render<T: DeserializeOwned + Debug>(mut self, required: &str) -> String {
        let parse = |file: &Table| file.clone().try_into::<T>().expect("the parser accepts the keys");
        let mut file: Table = required.parse().expect("valid TOML");
        let parsed = parse(&file);
        self.add_table("", "Top-level keys".to_owned(), "", &Tree::of(&parsed), &mut file);
        // The file now spells out every documented default, which must change nothing.
        assert_eq!(format!("{:#?}", parse(&file)), format!("{parsed:#?}"), "a documented default is wrong");

        let links: Vec<_> = self.sections[1..].iter().map(|(path, heading, _)| link(path, heading)).collect();
        let sections = self.sections.iter().map(|(_, heading, text)| format!("\n## {heading}\n{text}"));
        format!("\nTables: {}.\n{}", links.join(", "), sections.collect::<String>())
    }

    /// Describes a table and the tables in it, and writes their defaults into `file`.
    fn add_table(&mut self, path: &str, heading: String, about: &str, value: &Tree, file: &mut Table) {
        let (name, value) = value.first_struct().expect("a table is a struct");
        let labels = || value.children.iter().map(|child| child.label.clone());
        let mut declarations = self.sources.structs(name).into_iter();
        let (source, declaration) = declarations
            .find(|(_, found)| found.fields.iter().map(name_of).eq(labels()))
            .unwrap_or_else(|| panic!("the source has no struct `{name}` with the fields of `{path}`"));

        let index = self.sections.len();
        self.sections.push((path.to_owned(), heading, String::new()));
        let mut rows = std::mem::take(&mut self.extra_rows);
        for field in declaration.fields.iter().filter(|field| serde_option(&field.attrs, "skip").is_none()) {
            let key = serde_option(&field.attrs, "rename").unwrap_or_else(|| name_of(field));
            let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
            let value = value.field(&name_of(field)).expect("the fields were compared");
            let is_option = split(&field.ty).0 == "Option";
            let has_default =
                [&declaration.attrs, &field.attrs].iter().any(|all| serde_option(all, "default").is_some());
            let is_required = !is_option && !has_default;
            if value.first_struct().is_some_and(|(name, _)| !STRINGS.contains(&name)) {
                let nested = file.entry(key).or_insert_with(|| Table::new().into());
                self.add_nested(&path, field, source, is_required, value, nested);
                continue;
            }
            let may_be_set = is_required || DEPENDENT_DEFAULTS.contains(&path.as_str());
            assert!(may_be_set || !file.contains_key(&key), "`{path}` is not required, so do not set it");
            // `None` is also the name of a variant.
            let default = value.to_toml().or_else(|| (!is_option).then(|| "none".into()));
            let shown = match default {
                _ if is_required => "required".to_owned(),
                Some(default) => {
                    file.insert(key.clone(), default.clone());
                    format!("`{default}`")
                }
                None => "unset".to_owned(),
            };
            rows.push(self.row(&key, field, source, shown));
        }
        let mut text = String::new();
        if !path.is_empty() {
            let own = doc_comment(&declaration.attrs);
            assert!(!own.is_empty(), "`{path}` has no description: give `{name}` a doc comment");
            text = paragraphs(&format!("{own}\n\n{about}"));
        }
        self.sections[index].2 = text + &table(HEAD, &rows);
    }

    /// Describes a field that is a table, a list of tables or a map of tables.
    fn add_nested(
        &mut self,
        path: &str,
        field: &Field,
        source: &Path,
        is_required: bool,
        value: &Tree,
        file: &mut Value,
    ) {
        let mut about = doc_comment(&field.attrs);
        let (path, heading, file) = match (split(&field.ty), file) {
            (_, Value::Array(tables)) => (path.to_owned(), format!("`[[{path}]]`"), &mut tables[0]),
            ((kind, arguments), Value::Table(tables)) if kind == "BTreeMap" => {
                let names = self.type_of(arguments[0], source).0;
                if names != "string" {
                    about += &format!(" `NAME` is {names}.");
                }
                let (_, first) = tables.iter_mut().next().expect("the map has an entry");
                (format!("{path}.NAME"), format!("`[{path}.NAME]`"), first)
            }
            (_, file) => (path.to_owned(), format!("`[{path}]`"), file),
        };
        if let Some(alias) = serde_option(&field.attrs, "alias") {
            about += &format!(" The name `{alias}` is accepted too.");
        }
        if is_required {
            about += " Required.";
        }
        self.add_table(&path, heading, about.trim(), value, file.as_table_mut().expect("a table"));
    }

    fn row(&self, key: &str, field: &Field, source: &Path, default: String) -> [String; 4] {
        let description = doc_comment(&field.attrs);
        assert!(!description.is_empty(), "`{key}` in {} has no doc comment", source.display());
        let (kind, values) = self.type_of(&field.ty, source);
        [format!("`{key}`"), kind, default, escape(&description) + &values]
    }

    /// The name of a type in TOML, and the descriptions of its values if it is an enum.
    fn type_of(&self, ty: &Type, source: &Path) -> (String, String) {
        let (name, arguments) = split(ty);
        let inner = || self.type_of(arguments[arguments.len() - 1], source);
        let kind = match name.as_str() {
            "Option" => return inner(),
            "Vec" | "BTreeSet" => format!("array of {}s", inner().0),
            "BTreeMap" if inner().0.starts_with("array") => "table of arrays".to_owned(),
            "BTreeMap" => format!("table of {}s", inner().0),
            "bool" => "boolean".to_owned(),
            "u16" | "u32" | "u64" | "usize" | "NonZeroU32" => "integer".to_owned(),
            "f64" => "float".to_owned(),
            "PathBuf" => "path".to_owned(),
            "Value" => "any".to_owned(),
            "Table" | "ComposeSettings" | "Dockerfile" => "table".to_owned(),
            "Interpreters" => "table of strings".to_owned(),
            name if STRINGS.contains(&name) => "string".to_owned(),
            _ => match self.sources.nearest_enum(&name, source) {
                Some(declaration) => return self.variants(&declaration, source),
                None => panic!(
                    "`{name}` is new: add a table to the required keys in mod.rs, or a scalar to `type_of`"
                ),
            },
        };
        (kind, String::new())
    }

    fn variants(&self, declaration: &ItemEnum, source: &Path) -> (String, String) {
        let mut names = Vec::new();
        let mut descriptions = String::new();
        for variant in &declaration.variants {
            let name = match variant.fields.iter().next() {
                Some(untagged) => self.type_of(&untagged.ty, source).0,
                None => {
                    let joint = match serde_option(&declaration.attrs, "rename_all").as_deref() {
                        Some("lowercase") => "",
                        Some("snake_case") => "_",
                        other => panic!("the variants of `{}` are {other:?}", declaration.ident),
                    };
                    let mut name = String::new();
                    for letter in variant.ident.to_string().chars() {
                        if letter.is_uppercase() && !name.is_empty() {
                            name += joint;
                        }
                        name.push(letter.to_ascii_lowercase());
                    }
                    format!("`\"{name}\"`")
                }
            };
            let description = doc_comment(&variant.attrs);
            if !description.is_empty() {
                descriptions += &format!("<br>{name}: {}", escape(&description));
            }
            names.push(name);
        }
        let last = names.pop().expect("an enum has variants");
        (if names.is_empty() { last } else { format!("{} or {last}", names.join(", ")) }, descriptions)
    }
}

fn name_of(field: &Field) -> String {
    field.ident.as_ref().map(ToString::to_string).unwrap_or_default()
}

/// The name of a type without its module, and its generic arguments.
fn split(ty: &Type) -> (String, Vec<&Type>) {
    let Type::Path(path) = ty else { panic!("the type of a key is not a path") };
    let last = path.path.segments.last().expect("a path has segments");
    let mut arguments = Vec::new();
    if let PathArguments::AngleBracketed(generics) = &last.arguments {
        arguments.extend(generics.args.iter().filter_map(|argument| match argument {
            GenericArgument::Type(ty) => Some(ty),
            _ => None,
        }));
    }
    (last.ident.to_string(), arguments)
}
