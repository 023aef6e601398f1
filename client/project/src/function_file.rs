//! Function files: a function's name and spec, as TOML or JSON.

mod accessories;
mod composed;
mod environments;
mod given;
mod own_keys;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_api::{FunctionSpec, VolumeSpec};
use muster_core::ids::FunctionName;
use serde::Deserialize;
use serde::de::{Deserializer, Error as _, MapAccess, Visitor};

pub use accessories::Source;

use crate::failure::Failure;
use crate::file::{self, line_of};
use own_keys::{OwnKeys, split};

/// The function file in a folder.
pub const NAME: &str = "function.toml";

#[derive(Clone, Debug, Default)]
pub struct FunctionFile {
    /// The function's name: 1 to 64 of `A-Z`, `a-z`, `0-9`, `-` and `_`, case-sensitive. Only the file has this key;
    /// the HTTP API takes the name from the path.
    pub name: String,
    /// A shell command, such as `npm run build`, that runs in the function's directory after the dependencies are installed
    /// and before the files are packed. Only the file has this key, and `muster deploy` ignores it.
    pub build: Option<String>,
    /// How `muster up` [builds the image](../guides/functions.md#build-an-image), with the keys `path`, `context`, `target`, `args`,
    /// `args_from` and `secrets`. `image` may then be omitted. Only the file has this key, and `muster deploy` ignores it.
    pub dockerfile: Option<crate::image::Dockerfile>,
    /// The Python and Node to run, such as `interpreters.python = "3.13"`: a version, a range, or the directory of an installation.
    /// It overrides what the project's own files declare. With `interpreters.node = "none"`, `package.json` is not installed. Only
    /// the file has this key, and `muster deploy` ignores it.
    pub interpreters: crate::Interpreters,
    /// Other deployments of the project, such as `[environments.staging]`, with any of the other keys. `muster up --environment`
    /// deploys one as `NAME-staging`. Only the file has this key.
    environments: BTreeMap<String, toml::Table>,
    /// The variables that [environments and previews](../guides/environments.md#what-a-copy-inherits) inherit, such as
    /// `["LOG_LEVEL"]`. Only the file has this key.
    pub shared_env: BTreeSet<String>,
    /// For a file that [adds to a Compose file](../guides/compose.md): `compose.app` is the service that has the project's name, and
    /// `compose.files` are the files, as for `-f`. Only the file has this key.
    compose: Option<crate::detect::ComposeSettings>,
    pub spec: FunctionSpec,
    /// Set if it adds to a Compose file.
    pub composed: Option<Arc<crate::Composed>>,
    /// For each accessory that has `dockerfile` or `image_archive`.
    pub sources: BTreeMap<String, Source>,
    /// The one of `environments` whose keys it has.
    pub environment: Option<String>,
    /// The variables for which a copy has its own value. A `.env` file in the package must not bring that of production back.
    pub withheld: BTreeSet<String>,
    /// The file's path, for messages.
    shown: String,
    text: String,
}

/// The function file that an argument means: a file, the file in a folder, or without an argument the one in this folder.
pub fn locate(argument: Option<&Path>) -> Result<PathBuf, Failure> {
    let missing = |what: String| {
        Failure::Usage(format!(
            "{what}: name a function file or its directory, or create one with `muster new NAME`"
        ))
    };
    match argument {
        None if Path::new(NAME).exists() => Ok(NAME.into()),
        None => Err(missing(format!("there is no {NAME} in this directory"))),
        Some(folder) if folder.is_dir() => match folder.join(NAME) {
            file if file.exists() => Ok(file),
            _ => Err(missing(format!("there is no {NAME} in the directory {}", folder.display()))),
        },
        Some(file) => match file.with_extension("toml") {
            meant if !file.exists() && file != Path::new("-") && meant.exists() => Err(Failure::Usage(
                format!("there is no file {}; did you mean {}?", file.display(), meant.display()),
            )),
            _ => Ok(file.to_owned()),
        },
    }
}

/// Reads a function file; `-` is TOML from standard input. Errors name the file and, where possible, the field and its
/// line. With `source_follows`, the file may omit both `image` and `command`.
pub fn read(path: &Path, source_follows: bool) -> Result<FunctionFile, Failure> {
    read_with(path, source_follows, &[])
}

/// The same with the Compose files of `-f`.
pub fn read_with(
    path: &Path,
    source_follows: bool,
    compose_files: &[String],
) -> Result<FunctionFile, Failure> {
    let is_json = path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("json"));
    let own = file::read(path, |text| Ok(text.to_owned()))?;
    let extended = if path.ends_with(NAME) {
        composed::extend(path, &own, source_follows, compose_files)?
    } else {
        None
    };
    let (text, composed) = extended.map_or((own, None), |(text, composed)| (text, Some(Arc::new(composed))));
    let shown = file::shown(path);
    let parsed = parse(&text, is_json).map_err(|why| Failure::Usage(format!("in {shown}{why}")))?;
    let file = FunctionFile { shown, text, ..parsed }.with_composed(composed);
    if !source_follows {
        file.check_source()?;
    }
    Ok(file)
}

impl FunctionFile {
    /// # Errors
    /// If the function has neither an image nor a command.
    pub fn check_source(&self) -> Result<(), Failure> {
        if self.spec.image.is_none() && self.spec.command.is_none() {
            Err(Failure::Usage(format!("in {}: `image` or `command` is missing", self.shown)))
        } else {
            Ok(())
        }
    }

    /// Whether the file itself has `public = true`, whatever the command line has changed in `spec`.
    pub(crate) fn declares_public(&self) -> bool {
        let environment = self.environment.as_ref().and_then(|name| self.environments.get(name));
        match environment.and_then(|keys| keys.get("public")) {
            Some(public) => public.as_bool() == Some(true),
            None => parse(&self.text, false).is_ok_and(|written| written.spec.public),
        }
    }

    /// Where the file sets a field, such as `scaling.max`.
    pub fn location_of(&self, field: &str) -> Option<String> {
        let own = self.environment.as_ref().filter(|name| self.sets(name, field, None));
        let field = own.map_or_else(|| field.to_owned(), |name| format!("environments.{name}.{field}"));
        let (line, text) = line_of(self.text(), &field)?;
        Some(format!("{}, line {line}: {text}", self.shown))
    }
}

/// The caller appends the error text to "in FILE".
pub fn parse(text: &str, is_json: bool) -> Result<FunctionFile, String> {
    checked(if is_json { file::from_json(text)? } else { file::from_toml(text, composed::hoist)? })
}

fn checked(mut file: FunctionFile) -> Result<FunctionFile, String> {
    accessories::complete(&mut file)?;
    for (key, muster_api::Worker { command, .. }) in &file.spec.workers {
        FunctionName::new(key).map_err(|why| format!(": field `workers`: {why}"))?;
        if command.first().is_none_or(String::is_empty) {
            return Err(format!(": field `workers.{key}`: the command must begin with an executable"));
        }
    }
    // TOML has `nan` and `inf`, and JSON does not.
    if !file.spec.scaling.target_utilization.is_finite() {
        return Err(": field `scaling.target_utilization`: must be between 0.001 and 1".to_owned());
    }
    if file.spec.image.is_some() && file.spec.command.is_some() {
        Err(": give `image` or `command`, not both".to_owned())
    } else {
        Ok(file)
    }
}

impl<'de> Deserialize<'de> for FunctionFile {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(FileVisitor)
    }
}

struct FileVisitor;

impl<'de> Visitor<'de> for FileVisitor {
    type Value = FunctionFile;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a function's name and spec")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<FunctionFile, A::Error> {
        let mut keys = FileKeys::default();
        let (mut spec, given) = split::<_, FunctionSpec>(map, &mut keys)?;
        spec.disposable_files |= wants_no_volumes(&given, &spec.volumes);
        let FileKeys { name, mut file, accessories } = keys;
        let name = name.ok_or_else(|| A::Error::missing_field("name"))?;
        for (key, table) in accessories {
            file.sources.extend(table.source.map(|source| (key.clone(), source)));
            spec.accessories.insert(key, table.accessory);
        }
        if file.dockerfile.is_some() {
            if spec.command.is_some() {
                return Err(A::Error::custom("give `dockerfile` or `command`, not both"));
            }
            spec.image.get_or_insert_with(|| crate::image::default_name(&name));
        }
        Ok(FunctionFile { name, spec, ..file })
    }
}

/// Whether a table with these keys has `volumes = []`. In the API, an empty list is the same as none.
fn wants_no_volumes(keys: &[String], volumes: &[VolumeSpec]) -> bool {
    volumes.is_empty() && keys.iter().any(|key| key == "volumes")
}

#[derive(Default)]
struct FileKeys {
    name: Option<String>,
    accessories: BTreeMap<String, accessories::Table>,
    file: FunctionFile,
}

impl OwnKeys for FileKeys {
    const KEYS: &'static [&'static str] = &[
        "name",
        "accessories",
        "build",
        "compose",
        "dockerfile",
        "environments",
        "interpreters",
        "shared_env",
    ];

    fn read<'de, A: MapAccess<'de>>(&mut self, key: &str, map: &mut A) -> Result<(), A::Error> {
        match key {
            "name" => self.name = Some(map.next_value()?),
            "accessories" => self.accessories = map.next_value()?,
            "build" => self.file.build = Some(map.next_value()?),
            "compose" => self.file.compose = Some(map.next_value()?),
            "dockerfile" => self.file.dockerfile = Some(map.next_value()?),
            "environments" => self.file.environments = map.next_value()?,
            "shared_env" => self.file.shared_env = map.next_value()?,
            _ => self.file.interpreters = map.next_value()?,
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_in_both_forms() {
        let toml = "name = 'a'\nimage = 'b'\npublic = true\n[env]\nname = 'c'\n[cors]\norigins = ['*']\n[scaling]\nmax = 3\n";
        let json = r#"{"image":"b","public":true,"scaling":{"max":3},"cors":{"origins":["*"]},"env":{"name":"c"},"name":"a"}"#;
        let toml = parse(toml, false).unwrap();
        let json = parse(json, true).unwrap();
        assert_eq!((&toml.name, &toml.spec), (&json.name, &json.spec));
        assert_eq!((toml.name.as_str(), toml.spec.scaling.max, toml.spec.scaling.min), ("a", 3, 0));
        assert_eq!(toml.spec.env["name"], "c");
    }

    #[test]
    fn a_file_with_a_volume_has_one_instance_unless_it_asks_for_more() {
        const VOLUME: &str = "[[volumes]]\nname = 'data'\npath = 'data'";
        for (scaling, volumes, max) in [("", "", 10), ("", VOLUME, 1), ("scaling.max = 10", VOLUME, 10)] {
            let text = format!("name = 'a'\nimage = 'b'\n{scaling}\n{volumes}");
            assert_eq!(parse(&text, false).unwrap().spec.scaling.max, max, "{text}");
        }
    }

    #[test]
    fn an_empty_list_of_volumes_makes_files_disposable() {
        for (keys, is_disposable) in [
            ("", false),
            ("volumes = []", true),
            ("Volumes = [ ]", true),
            ("volumes = [{ name = 'a', path = 'a' }]", false),
            ("disposable_files = true\nvolumes = [{ name = 'a', path = 'a' }]", true),
        ] {
            let own =
                parse(&format!("name = 'a'\nimage = 'b'\n{keys}\n[accessories.db]\nimage = 'c'"), false)
                    .unwrap()
                    .spec;
            assert_eq!(
                (own.disposable_files, own.accessories["db"].disposable_files),
                (is_disposable, false),
                "{keys}"
            );
            let other =
                parse(&format!("name = 'a'\nimage = 'b'\n[accessories.db]\nimage = 'c'\n{keys}"), false)
                    .unwrap()
                    .spec;
            assert_eq!(
                (other.disposable_files, other.accessories["db"].disposable_files),
                (false, is_disposable),
                "{keys}"
            );
        }
    }

    #[test]
    fn durations_and_sizes_may_have_units() {
        let toml = "name = 'a'\nimage = 'b'\nmemory_mb = '1.5GiB'\nscaling = { keep_alive_ms = \"10m\", sleep_after_ms = 'adaptive' }\n\
                    [env]\nwait_ms = '30s'\n[[schedules]]\nname = 's'\ncron = '@daily'\nbody = { wait_ms = '30s' }";
        let json = r#"{"name":"a", "image":"b", "env":{"wait_ms":"30s"},
            "memory_mb": "1536MiB", "scaling":{"keep_alive_ms":"600s","sleep_after_ms":"adaptive"},
            "schedules":[{"name":"s","cron":"@daily","body":{"wait_ms":"30s"}}]}"#;
        let toml = parse(toml, false).unwrap().spec;
        let json = parse(json, true).unwrap().spec;
        assert_eq!(toml, json);
        assert_eq!((toml.memory_mb, toml.scaling.keep_alive_ms), (1536, 600_000.into()));
        assert_eq!(toml.env["wait_ms"], "30s");
        assert_eq!(toml.schedules[0].body, Some(serde_json::json!({"wait_ms": "30s"})));
    }

    #[test]
    fn letter_case_and_quotes_matter_only_where_the_text_is_free() {
        let typed = "Name = 'Shop'\nIMAGE = 'B'\nProtocol = 'STDIO'\npublic = 'true'\nport = \"8080\"\ntimeout_ms = '500'\n\
                     Env.PIN = '1'\nEnv.Mode = 'On'\n[Scaling]\nMax = '3'\ntarget_utilization = '0.5'\nkeep_alive_ms = 'Adaptive'";
        let plain = "name = 'Shop'\nimage = 'B'\nprotocol = 'stdio'\npublic = true\nport = 8080\ntimeout_ms = 500\n\
                     env = { PIN = '1', Mode = 'On' }\nscaling = { max = 3, target_utilization = 0.5, keep_alive_ms = 'adaptive' }";
        let typed = parse(typed, false).unwrap();
        let plain = parse(plain, false).unwrap();
        assert_eq!((typed.name, typed.spec), (plain.name, plain.spec));
        for (text, named) in [
            ("name = 'a'\nName = 'b'", "duplicate"),
            ("name = 'a'\nMemori = 1", "line 2: there is no field `Memori`"),
            ("port = '080'", "field `port`"),
            ("port = '1,000'", "field `port`"),
            ("port = '70000'", "field `port`"),
            ("protocol = 'FTP'", "`FTP`"),
        ] {
            let mistake = parse(text, false).unwrap_err();
            assert!(mistake.contains(named), "{text}\n{mistake}");
        }
    }

    #[test]
    fn mistakes_name_the_field_and_its_line() {
        for (is_json, text, named) in [
            (
                false,
                "name = 'a'\nimage = 'b'\nmemory = 1",
                ", line 3: there is no field `memory`; did you mean `memory_mb`?",
            ),
            (false, "name = 'a'\nimage = 'b'\nmemory_mb = 'lots'", ", line 3: field `memory_mb`: "),
            (false, "name = 'a'\nimage = 'b'\nmemory_mb = -1", ", line 3: field `memory_mb`: "),
            (
                false,
                "name = 'a'\nimage = 'b'\n[scaling]\nmaximum = 1",
                "line 4: there is no field `scaling.maximum`; did you mean `scaling.max`?",
            ),
            (
                false,
                "name = 'a'\nmin = 1\nimage = 'b'",
                "line 2: there is no field `min`; did you mean `scaling.min`?",
            ),
            (
                false,
                "name = 'a'\nimage = 'b'\nzzz = 1",
                "line 3: there is no field `zzz`; the fields are image, command",
            ),
            (false, "name = 'a'\nimage = 'b'\n[scaling]\n\nmax = 'x'", "line 5: field `scaling.max`: "),
            (false, "name = 'a'\nimage = 'b'\npayer = 'me'", "line 3: field `payer`: "),
            (false, "name = 'a'\ncommand = ['a', 1]", "line 2: field `command[1]`: "),
            (
                false,
                "timeout_ms = '1s'\nmemory_mb = '30s'",
                "line 2: field `memory_mb`: \"30s\" is not a size",
            ),
            (false, "memory_mb = '4096TiB'", "line 1: field `memory_mb`: \"4096TiB\" is too large"),
            (false, "scaling.keep_alive_ms = 'adaptiv'", "d and w, or \"adaptive\""),
            (false, "name = 'a'\nscaling.target_utilization = nan", "`scaling.target_utilization`"),
            (false, "port = '30s'", "field `port`: invalid type"),
            (true, r#"{"timeout_ms":"1s","disk_mb":"1KiB"}"#, "`disk_mb`: \"1KiB\" is not a whole number"),
            (true, r#"{"memory_mb":"4096TiB"}"#, "\"4096TiB\" is too large"),
            (false, "name = 1\nimage = 'b'", "`name`"),
            (false, "image = 'b'", "`name`"),
            (false, "name = 'a'\nworkers.b = []", "`workers.b`"),
            (false, "name = 'a'\nworkers.'b c' = ['d']", "`workers`"),
            (false, "name = 'a'\nrelese = 'b'", "did you mean `release`?"),
            (false, "name = 'a'\nrelease_timeout_ms = '1GiB'", "line 2: field `release_timeout_ms`"),
            (false, "name = 'a'\nimage = 'b'\ncommand = ['c']", "`command`"),
            (false, "name = 'a'\nimage = ", "line 2"),
            (false, "env.A = 'a'\n[env]\nB = 'b'", "move the entries of a table to one place"),
            (true, r#"{"name":"a","image":"b","queue":{"max_waiting":"x"}}"#, "`queue.max_waiting`"),
            (true, r#"{"name":"a","image":"b"} x"#, "line 1"),
            (true, "[]", "function"),
        ] {
            let mistake = parse(text, is_json).unwrap_err();
            assert!(mistake.contains(named), "{text}\n{mistake}");
        }
    }
}
