//! Function files: a function's name and spec, as TOML or JSON.

use std::fmt;
use std::io::Read;
use std::path::{Path, PathBuf};

use muster_client::api::FunctionSpec;
use serde::Deserialize;
use serde::de::value::{MapAccessDeserializer, StringDeserializer};
use serde::de::{DeserializeSeed, Deserializer, Error as _, MapAccess, Visitor};
use toml::de::{DeTable, DeValue};

use super::failure::Failure;
use super::similar::closest;

/// The function file in a folder.
const NAME: &str = "function.toml";
/// Muster accepts specs of up to 24 KiB; the rest may be comments.
const FILE_MAX: u64 = 1024 * 1024;

#[derive(Debug)]
pub(super) struct FunctionFile {
    /// The function's name: 1 to 64 of `A-Z`, `a-z`, `0-9`, `-` and `_`, case-sensitive. Only the file has this key;
    /// the HTTP API takes the name from the path.
    pub(super) name: String,
    /// A shell command, such as `npm run build`, that runs in the function's directory after the dependencies are installed
    /// and before the files are packed. Only the file has this key, and `muster deploy` ignores it.
    pub(super) build: Option<String>,
    pub(super) spec: FunctionSpec,
    /// The file's path, for messages.
    shown: String,
    text: String,
}

/// The function file that an argument means: a file, the file in a folder, or without an argument the one in this folder.
pub(super) fn locate(argument: Option<&Path>) -> Result<PathBuf, Failure> {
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
pub(super) fn read(path: &Path, source_follows: bool) -> Result<FunctionFile, Failure> {
    let shown = if path == Path::new("-") { "standard input".into() } else { path.display().to_string() };
    let text = read_text(path).map_err(|e| Failure::Usage(format!("cannot read {shown}: {e}")))?;
    let is_json = path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("json"));
    let parsed = parse(&text, is_json);
    let parsed = parsed.map_err(|mistake| Failure::Usage(format!("in {shown}{mistake}")))?;
    let file = FunctionFile { shown, text, ..parsed };
    if !source_follows {
        file.check_source()?;
    }
    Ok(file)
}

impl FunctionFile {
    /// # Errors
    /// If the function has neither an image nor a command.
    pub(super) fn check_source(&self) -> Result<(), Failure> {
        match self.spec.image.is_none() && self.spec.command.is_none() {
            true => Err(Failure::Usage(format!("in {}: `image` or `command` is missing", self.shown))),
            false => Ok(()),
        }
    }

    /// Where the file sets the field with which a problem's detail begins, such as "`scaling.max`: must be …".
    pub(super) fn location_of(&self, detail: &str) -> Option<String> {
        let (field, _) = detail.strip_prefix('`')?.split_once("`:")?;
        let (line, text) = line_of(&self.text, field)?;
        Some(format!("{}, line {line}: {text}", self.shown))
    }
}

pub(super) fn read_text(path: &Path) -> std::io::Result<String> {
    let source: Box<dyn Read> = if path == Path::new("-") {
        Box::new(std::io::stdin())
    } else {
        Box::new(std::fs::File::open(path)?)
    };
    let mut bytes = Vec::new();
    source.take(FILE_MAX + 1).read_to_end(&mut bytes)?;
    if u64::try_from(bytes.len()).is_ok_and(|length| length > FILE_MAX) {
        return Err(std::io::Error::other(format!("it is longer than {FILE_MAX} bytes")));
    }
    muster_files::text::decode(&bytes)
}

/// The caller appends the error text to "in FILE".
pub(super) fn parse(text: &str, is_json: bool) -> Result<FunctionFile, String> {
    let file: FunctionFile = if is_json {
        let mut json = serde_json::Deserializer::from_str(text);
        let file = serde_path_to_error::deserialize(&mut json);
        let file = file.map_err(|error| mistake(None, error.path(), &error.inner().to_string()))?;
        json.end().map_err(|error| format!(": {error}"))?;
        file
    } else {
        let toml = toml::Deserializer::parse(text).map_err(|error| format!(": {error}"))?;
        serde_path_to_error::deserialize(toml)
            .map_err(|error| mistake(Some(text), error.path(), error.inner().message()))?
    };
    match file.spec.image.is_some() && file.spec.command.is_some() {
        true => Err(": give `image` or `command`, not both".to_owned()),
        false => Ok(file),
    }
}

/// Explains an error at a path of fields. `toml`: the file, if it is TOML.
pub(super) fn mistake(toml: Option<&str>, path: &serde_path_to_error::Path, message: &str) -> String {
    let mut field = path.to_string();
    if field == "." {
        field.clear();
    }
    let unknown = message.strip_prefix("unknown field `").and_then(|rest| rest.split_once('`'));
    let explained = match unknown {
        Some((name, expected)) => {
            // The path may end before the unknown field.
            if field.rsplit('.').next() != Some(name) {
                field = if field.is_empty() { name.to_owned() } else { format!("{field}.{name}") };
            }
            unknown_field(&field, expected)
        }
        None if field.is_empty() => message.to_owned(),
        None => format!("field `{field}`: {message}"),
    };
    match toml.and_then(|text| line_of(text, &field)) {
        Some((line, text)) => format!(", line {line}: {explained}\n  {line} | {text}"),
        None => format!(": {explained}"),
    }
}

/// `expected`: the rest of serde's message, with the known fields in backticks.
fn unknown_field(field: &str, expected: &str) -> String {
    let (parent, name) = field.rsplit_once('.').map_or(("", field), |(parent, name)| (parent, name));
    let known: Vec<&str> = expected.split('`').skip(1).step_by(2).collect();
    let path = |name: &str| if parent.is_empty() { name.to_owned() } else { format!("{parent}.{name}") };
    let meant = closest(name, known.iter().copied()).map(path).or_else(|| in_section(name));
    match meant {
        Some(meant) => format!("there is no field `{field}`; did you mean `{meant}`?"),
        None => format!("there is no field `{field}`; the fields are {}", known.join(", ")),
    }
}

/// A field with this name in a section of the spec: `max` is in `scaling`.
fn in_section(name: &str) -> Option<String> {
    let spec: FunctionSpec = serde_json::from_str("{}").ok()?;
    let spec = serde_json::to_value(spec).ok()?;
    let mut sections = spec.as_object()?.iter();
    let (section, _) = sections.find(|(_, fields)| fields.get(name).is_some())?;
    Some(format!("{section}.{name}"))
}

/// The number and the text of the line that sets a field, such as `scaling.max` or `schedules[0].cron`.
fn line_of<'a>(text: &'a str, field: &str) -> Option<(usize, &'a str)> {
    let file = DeTable::parse(text).ok()?;
    let mut at = None;
    let mut table = Some(file.get_ref());
    let mut value: Option<&DeValue<'_>> = None;
    for step in field.split(['.', '[']) {
        if let Some(index) = step.strip_suffix(']') {
            let Some(DeValue::Array(array)) = value else { break };
            value = index.parse::<usize>().ok().and_then(|index| array.get(index)).map(|one| one.get_ref());
        } else {
            let Some((key, found)) = table.and_then(|t| t.iter().find(|(key, _)| &**key.get_ref() == step))
            else {
                break;
            };
            at = Some(key.span().start);
            value = Some(found.get_ref());
        }
        table = match value {
            Some(DeValue::Table(table)) => Some(table),
            _ => None,
        };
    }
    let line = text.get(..at?)?.matches('\n').count();
    Some((line + 1, text.lines().nth(line)?))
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
        let (mut name, mut build) = (None, None);
        let spec = FunctionSpec::deserialize(MapAccessDeserializer::new(OnlySpec {
            map,
            name: &mut name,
            build: &mut build,
        }))?;
        let name = name.ok_or_else(|| A::Error::missing_field("name"))?;
        Ok(FunctionFile { name, build, spec, shown: String::new(), text: String::new() })
    }
}

/// Removes `name` and `build` from a map. The rest is a spec, which refuses unknown fields.
struct OnlySpec<'a, A> {
    map: A,
    name: &'a mut Option<String>,
    build: &'a mut Option<String>,
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for OnlySpec<'_, A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, A::Error> {
        while let Some(key) = self.map.next_key::<String>()? {
            match key.as_str() {
                "name" => *self.name = Some(self.map.next_value()?),
                "build" => *self.build = Some(self.map.next_value()?),
                _ => return seed.deserialize(StringDeserializer::new(key)).map(Some),
            }
        }
        Ok(None)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        self.map.next_value_seed(seed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_in_both_forms() {
        let toml = "name = 'a'\nimage = 'b'\npublic = true\n[env]\nname = 'c'\n[cors]\norigins = ['*']\n[scaling]\nmax = 3\n";
        let json = r#"{"image":"b","public":true,"scaling":{"max":3},"cors":{"origins":["*"]},"env":{"name":"c"},"name":"a"}"#;
        let (toml, json) = (parse(toml, false).unwrap(), parse(json, true).unwrap());
        assert_eq!((&toml.name, &toml.spec), (&json.name, &json.spec));
        assert_eq!((toml.name.as_str(), toml.spec.scaling.max, toml.spec.scaling.min), ("a", 3, 0));
        assert_eq!(toml.spec.env["name"], "c");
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
            (false, "name = 1\nimage = 'b'", "`name`"),
            (false, "image = 'b'", "`name`"),
            (false, "name = 'a'\nimage = 'b'\ncommand = ['c']", "`command`"),
            (false, "name = 'a'\nimage = ", "line 2"),
            (true, r#"{"name":"a","image":"b","queue":{"max_waiting":"x"}}"#, "`queue.max_waiting`"),
            (true, r#"{"name":"a","image":"b"} x"#, "line 1"),
            (true, "[]", "function"),
        ] {
            let mistake = parse(text, is_json).unwrap_err();
            assert!(mistake.contains(named), "{text}\n{mistake}");
        }
    }
}
