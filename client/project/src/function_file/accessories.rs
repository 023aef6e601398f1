//! `[accessories.KEY]`: the keys of the API, and where the image comes from if no registry has it.

use std::fmt;
use std::path::PathBuf;

use muster_api::Accessory;
use muster_core::ids::FunctionName;
use serde::Deserialize;
use serde::de::{Deserializer, Error as _, MapAccess, Visitor};

use super::FunctionFile;
use super::own_keys::{OwnKeys, split};
use crate::image::{self, Dockerfile};

/// Paths are relative to the directory of the function file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    Dockerfile(Dockerfile),
    /// From `docker save`, or in the OCI layout.
    Archive(PathBuf),
}

pub(super) struct Table {
    pub(super) accessory: Accessory,
    pub(super) source: Option<Source>,
}

/// Finds the mistakes that need no cluster, and names the images that have a source but no name.
pub(super) fn complete(file: &mut FunctionFile) -> Result<(), String> {
    for (key, accessory) in &mut file.spec.accessories {
        FunctionName::new(key).map_err(|why| format!(": field `accessories`: {why}"))?;
        if file.sources.contains_key(key) && accessory.image.is_none() {
            // Environments have the same name for it, so that a promotion of the same image restarts nothing.
            accessory.image = Some(image::default_name(&format!("{}-{key}", file.name)));
        }
        let missing = match (&accessory.image, &accessory.command, accessory.port) {
            (None, None, _) => "`image` or `command`",
            (None, Some(_), None) => "`port`",
            _ => continue,
        };
        return Err(format!(": field `accessories.{key}`: {missing} is missing"));
    }
    Ok(())
}

impl OwnKeys for Option<Source> {
    const KEYS: &'static [&'static str] = &["dockerfile", "image_archive"];

    fn read<'de, A: MapAccess<'de>>(&mut self, key: &str, map: &mut A) -> Result<(), A::Error> {
        let source = match key {
            "dockerfile" => Source::Dockerfile(map.next_value()?),
            _ => Source::Archive(map.next_value()?),
        };
        match self.replace(source) {
            Some(_) => Err(A::Error::custom("give `dockerfile` or `image_archive`, not both")),
            None => Ok(()),
        }
    }
}

impl<'de> Deserialize<'de> for Table {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(TableVisitor)
    }
}

struct TableVisitor;

impl<'de> Visitor<'de> for TableVisitor {
    type Value = Table;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a table with an `image` or a `command`")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Table, A::Error> {
        let mut source: Option<Source> = None;
        let (mut accessory, given) = split::<_, Accessory>(map, &mut source)?;
        accessory.disposable_files |= super::wants_no_volumes(&given, &accessory.volumes);
        Ok(Table { accessory, source })
    }
}

#[cfg(test)]
mod tests {
    use super::super::parse;
    use super::*;

    fn file_with(keys: &str) -> Result<FunctionFile, String> {
        let text = format!("name = 'a'\nimage = 'b'\n[accessories.db]\n{keys}");
        parse(&text, false).map(|file| FunctionFile { text, ..file })
    }

    #[test]
    fn an_image_comes_from_a_registry_a_build_or_an_archive() {
        let built = Source::Dockerfile(Dockerfile { target: Some("db".into()), ..Dockerfile::default() });
        for (keys, name, source) in [
            ("image = 'postgres:17'", "postgres:17".to_owned(), None),
            ("dockerfile.target = 'db'", image::default_name("a-db"), Some(built)),
            ("image = 'c'\nimage_archive = 'c.tar'", "c".to_owned(), Some(Source::Archive("c.tar".into()))),
        ] {
            let file = file_with(keys).unwrap();
            assert_eq!(file.spec.accessories["db"].image, Some(name), "{keys}");
            assert_eq!(file.sources.get("db"), source.as_ref(), "{keys}");
        }
    }

    #[test]
    fn an_environment_changes_single_keys_which_may_have_units() {
        let keys = "image = 'c'\nenv = { A = '1', B = '1' }\nmemory_mb = '1GiB'\n\
                    [environments.test.accessories.db]\nenv.B = '2'\nscaling.sleep_after_ms = '5m'\n[environments.db]";
        let production = file_with(keys).unwrap();
        let file = production.in_environment("test").unwrap();
        let db = &file.spec.accessories["db"];
        assert_eq!(db.env.values().collect::<Vec<_>>(), ["1", "2"]);
        assert_eq!((db.memory_mb, db.scaling.sleep_after_ms), (1024, Some(300_000.into())));
        assert!(production.in_environment("db").unwrap_err().to_string().contains("would replace `a-db`"));
    }

    #[test]
    fn mistakes_name_the_field() {
        for (keys, named) in [
            ("port = 1", "`accessories.db`: `image` or `command` is missing"),
            ("command = ['c']", "`accessories.db`: `port` is missing"),
            ("image = 'c'\nmemory = 1", "line 5: there is no field `accessories.db.memory`"),
            ("dockerfile.paht = 'c'", "did you mean `accessories.db.dockerfile.path`?"),
            ("dockerfile = {}\nimage_archive = 'c'", "not both"),
            ("image = 'c'\n[accessories.'d e']\nimage = 'c'", "field `accessories`"),
        ] {
            let mistake = file_with(keys).unwrap_err();
            assert!(mistake.contains(named), "{keys}\n{mistake}");
        }
    }
}
