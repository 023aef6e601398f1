//! Turns YAML into JSON values: with merge keys applied, variables filled in, and the tags `!reset` and `!override` set aside.

use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::{Map, Value};
use serde_norway::{Deserializer, Mapping, Value as Yaml};

use super::expansion;
use super::variables::{Trace, Variables, fill_in};

pub(super) struct Document {
    pub(super) path: PathBuf,
    pub(super) value: Value,
    /// The keys that lead to each value with `!reset` or `!override`. What earlier files have there is removed.
    pub(super) cleared: Vec<Vec<String>>,
}

/// The documents of a file that are not empty.
pub(super) fn parse(
    path: &Path,
    text: &str,
    variables: &Variables,
    trace: &mut Trace,
) -> Result<Vec<Document>, String> {
    expansion::check(text)?;
    let mut documents = Vec::new();
    for source in Deserializer::from_str(text) {
        let yaml = Yaml::deserialize(source).map_err(|why| why.to_string())?;
        let mut converter =
            Converter { variables, trace: &mut *trace, keys: Vec::new(), cleared: Vec::new() };
        match converter.value(&yaml)? {
            None | Some(Value::Null) => {}
            Some(value @ Value::Object(_)) => {
                documents.push(Document { path: path.to_owned(), value, cleared: converter.cleared });
            }
            Some(_) => return Err("expected a mapping with `services`".to_owned()),
        }
    }
    Ok(documents)
}

struct Converter<'a> {
    variables: &'a Variables,
    trace: &'a mut Trace,
    /// Those that lead to the present value.
    keys: Vec<String>,
    cleared: Vec<Vec<String>>,
}

impl Converter<'_> {
    /// `None` for `!reset`.
    fn value(&mut self, yaml: &Yaml) -> Result<Option<Value>, String> {
        Ok(Some(match yaml {
            Yaml::Tagged(tagged) => {
                if tagged.tag == "reset" || tagged.tag == "override" {
                    self.cleared.push(self.keys.clone());
                }
                return if tagged.tag == "reset" { Ok(None) } else { self.value(&tagged.value) };
            }
            Yaml::String(text) => {
                let filled = fill_in(text, self.variables, self.trace);
                filled.map_err(|why| format!("`{}`: {why}", self.keys.join(".")))?.into()
            }
            Yaml::Sequence(items) => {
                let mut list = Vec::new();
                for (index, item) in items.iter().enumerate() {
                    list.extend(self.below(index.to_string(), item)?);
                }
                list.into()
            }
            Yaml::Mapping(mapping) => {
                let mut table = Map::new();
                for (key, item) in &merged(mapping) {
                    let key = match key {
                        Yaml::String(key) => key.clone(),
                        other => serde_json::to_string(other).unwrap_or_default(),
                    };
                    if let Some(value) = self.below(key.clone(), item)? {
                        table.insert(key, value);
                    }
                }
                table.into()
            }
            scalar => serde_json::to_value(scalar).unwrap_or_default(),
        }))
    }

    fn below(&mut self, key: String, yaml: &Yaml) -> Result<Option<Value>, String> {
        self.keys.push(key);
        let value = self.value(yaml);
        self.keys.pop();
        value
    }
}

/// Applies `<<`. The library's own function leaves it in place if the merged mapping has one too.
fn merged(mapping: &Mapping) -> Mapping {
    let mut all = mapping.clone();
    let sources = match all.remove("<<") {
        Some(Yaml::Sequence(several)) => several,
        one => one.into_iter().collect(),
    };
    for (key, value) in sources.iter().filter_map(Yaml::as_mapping).flat_map(merged) {
        all.entry(key).or_insert(value);
    }
    all
}
