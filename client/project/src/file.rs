//! Reads the TOML and JSON files that describe functions, plans and accounts. Durations and sizes may have units, and a
//! mistake is reported with its field and line.

use std::io::Read;
use std::path::Path;

use muster_api::FunctionSpec;
use muster_quantity::units::{self, Refused};
use serde::de::DeserializeOwned;
use toml::de::{DeTable, DeValue};

use crate::failure::Failure;
use crate::redact;
use crate::similar::closest;

/// Muster accepts specs of up to 24 KiB; the rest may be comments.
const FILE_MAX: u64 = 1024 * 1024;

/// Reads a file, or standard input for `-`. The error of `parse` is appended to "in FILE".
pub fn read<T>(path: &Path, parse: impl FnOnce(&str) -> Result<T, String>) -> Result<T, Failure> {
    let shown = shown(path);
    let text = read_text(path).map_err(|error| Failure::Usage(format!("cannot read {shown}: {error}")))?;
    parse(&text).map_err(|mistake| Failure::Usage(format!("in {shown}{mistake}")))
}

/// A path for messages.
pub fn shown(path: &Path) -> String {
    if path == Path::new("-") { "standard input".into() } else { path.display().to_string() }
}

/// `prepare` may change the table first.
pub fn from_toml<T: DeserializeOwned>(text: &str, prepare: impl Fn(&mut DeTable<'_>)) -> Result<T, String> {
    let parsed = units::parse(text, |text| {
        let mut table = DeTable::parse(text).map_err(|error| (syntax_mistake(&error), None))?;
        prepare(table.get_mut());
        serde_path_to_error::deserialize(toml::Deserializer::from(table)).map_err(|error| {
            let end = error.inner().span().map(|span| span.end);
            (Mistake::Field(error.path().clone(), error.inner().message().to_owned()), end)
        })
    });
    parsed.map_err(|refused| explain(Some(text), refused))
}

pub fn from_json<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    let parsed = units::parse(text, |text| {
        let mut json = serde_json::Deserializer::from_str(text);
        let parsed = serde_path_to_error::deserialize(&mut json).map_err(|error| {
            let line = error.inner().line();
            let column = error.inner().column();
            let start: usize = text.split_inclusive('\n').take(line.saturating_sub(1)).map(str::len).sum();
            (Mistake::Field(error.path().clone(), error.inner().to_string()), Some(start + column))
        })?;
        json.end().map_err(|error| (Mistake::Syntax(error.to_string()), None))?;
        Ok(parsed)
    });
    parsed.map_err(|refused| explain(None, refused))
}

enum Mistake {
    Syntax(String),
    Field(serde_path_to_error::Path, String),
}

/// With the position, but without the line itself, which may hold a secret.
fn syntax_mistake(error: &toml::de::Error) -> Mistake {
    let whole = error.to_string();
    let hint = match error.message() {
        "duplicate key" => {
            "\n  each key and each table may be defined only once: move the entries of a table to one place"
        }
        _ => "",
    };
    Mistake::Syntax(format!("{}: {}{hint}", whole.lines().next().unwrap_or_default(), error.message()))
}

fn explain(toml: Option<&str>, Refused { error, why }: Refused<Mistake>) -> String {
    match (error, why) {
        (Mistake::Syntax(message), _) => format!(": {message}"),
        (Mistake::Field(path, message), Some(why))
            if message.contains("or \"adaptive\"") && why.contains("not a duration") =>
        {
            mistake(toml, &path, &format!("{why}, or \"adaptive\""))
        }
        (Mistake::Field(path, message), why) => mistake(toml, &path, &why.unwrap_or(message)),
    }
}

fn read_text(path: &Path) -> std::io::Result<String> {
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

/// Explains an error at a path of fields. `toml`: the file, if it is TOML.
fn mistake(toml: Option<&str>, path: &serde_path_to_error::Path, message: &str) -> String {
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
        None => match message.rsplit_once(", expected ") {
            Some((_value, expected)) if redact::is_private(&field) => {
                format!("field `{field}`: expected {expected}")
            }
            _ => format!("field `{field}`: {message}"),
        },
    };
    match toml.and_then(|text| line_of(text, &field)) {
        Some((line, text)) => {
            let text = if unknown.is_some() { redact::unknown_line(text) } else { text };
            format!(", line {line}: {explained}\n  {line} | {text}")
        }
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

/// The number and the redacted text of the line that sets a field, such as `scaling.max` or `schedules[0].cron`.
pub fn line_of(text: &str, field: &str) -> Option<(usize, String)> {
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
    Some((line + 1, redact::line(field, text.lines().nth(line)?)))
}
