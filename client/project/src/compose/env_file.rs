//! Reads `.env` and `env_file` as Compose does. Unlike [`crate::dotenv`], it interpolates in every form.

use std::path::Path;

use serde_json::Value;

use super::mistake;
use super::variables::{Trace, Variables, fill_in};
use crate::detect::regex;
use crate::failure::Failure;

/// A comment, or a name with perhaps a value: in single quotes, in double quotes, or bare.
const ENTRY: &str = r#"\A(?:#.*|(?:export[ \t]+)?([\w.\[\]-]+)[ \t]*(?:$|[=:][ \t]*(?:'((?:[^'\\]|\\[\s\S])*)'|"((?:[^"\\]|\\[\s\S])*)"|([^'" \t\n].*|$))))"#;

/// Moves the variables of a service's `env_file` to its `environment`, which takes precedence.
pub(super) fn apply(service: &mut Value, variables: &Variables, trace: &mut Trace) -> Result<(), Failure> {
    let Some(Value::Array(files)) = service.as_object_mut().and_then(|keys| keys.remove("env_file")) else {
        return Ok(());
    };
    let mut found = Variables::new();
    for file in &files {
        let path = Path::new(file["path"].as_str().unwrap_or_default());
        if !path.is_file() {
            trace.missing.extend((file["required"] != false).then(|| path.display().to_string()));
        } else if file["format"] == "raw" {
            let text = crate::tools::read_lines(path)?;
            let entries =
                text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('='));
            found.extend(entries.map(|(name, value)| (name.to_owned(), value.to_owned())));
        } else {
            read(path, variables, &mut found, trace)?;
        }
    }
    for (name, value) in found {
        if service["environment"].get(&name).is_none() {
            service["environment"][name] = value.into();
        }
    }
    Ok(())
}

/// Adds a file's variables to `found`. In references, those of `outer` take precedence.
pub(super) fn read(
    path: &Path,
    outer: &Variables,
    found: &mut Variables,
    trace: &mut Trace,
) -> Result<(), Failure> {
    let text = crate::tools::read_lines(path)?;
    let entry = regex(ENTRY);
    let mut known = found.clone();
    known.extend(outer.clone());
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let before = &text[..text.len() - rest.len()];
        let wrong = |why: &str| mistake(path, &format!("line {}: {why}", before.matches('\n').count() + 1));
        let parts = entry.captures(rest).ok_or_else(|| wrong("expected NAME=VALUE, with closed quotes"))?;
        rest = rest[parts[0].len()..].trim_start();
        let part = |index: usize| parts.get(index).map(|part| part.as_str());
        let Some(name) = part(1) else { continue };
        let value = if let Some(literal) = part(2) {
            literal.replace("\\'", "'")
        } else if let Some(quoted) = part(3) {
            fill_in(&unescaped(quoted), &known, trace).map_err(wrong)?
        } else if let Some(bare) = part(4) {
            fill_in(bare.split(" #").next().unwrap_or(bare).trim_end(), &known, trace).map_err(wrong)?
        } else if let Some(inherited) = outer.get(name) {
            inherited.clone()
        } else {
            continue;
        };
        if !outer.contains_key(name) {
            known.insert(name.to_owned(), value.clone());
        }
        found.insert(name.to_owned(), value);
    }
    Ok(())
}

fn unescaped(quoted: &str) -> String {
    let meaning = |escape: &regex_lite::Captures<'_>| match &escape[1] {
        "n" => "\n",
        "r" => "\r",
        "t" => "\t",
        "$" => "$$",
        "\"" => "\"",
        _ => "\\",
    };
    regex(r#"\\([nrt$"\\])"#).replace_all(quoted, meaning).into_owned()
}
