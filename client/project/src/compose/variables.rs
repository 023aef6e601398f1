//! Interpolation: `$NAME`, `${NAME}`, `${NAME:-default}`, `${NAME:?error}`, `${NAME:+other}`, the same without `:`, and `$$`.

use std::collections::{BTreeMap, BTreeSet};

const NESTING_MAX: usize = 32;
/// Each line of a `.env` file could double a value.
const BYTES_MAX: usize = 1 << 20;
const INVALID: &str = "`${` begins no valid reference to a variable; write `$$` for a dollar sign";

pub(super) type Variables = BTreeMap<String, String>;

/// What interpolation has come across.
#[derive(Default)]
pub(crate) struct Trace {
    /// The name and value of each reference.
    pub(crate) used: BTreeSet<(String, String)>,
    /// Whether each variable that is referred to is set.
    pub(crate) is_set: BTreeMap<String, bool>,
    /// The variables that have neither a value nor a default.
    pub(crate) unset: BTreeSet<String>,
    /// The variables and files without which Compose refuses to run. This is no error yet, because the project may be deployed
    /// without its Compose file.
    pub(crate) missing: BTreeSet<String>,
}

/// Errors quote nothing, because any part may be a secret.
pub(super) fn fill_in(text: &str, variables: &Variables, trace: &mut Trace) -> Result<String, &'static str> {
    expand(text, variables, trace, 0)
}

fn expand(
    mut text: &str,
    variables: &Variables,
    trace: &mut Trace,
    depth: usize,
) -> Result<String, &'static str> {
    let mut filled = String::new();
    while let Some((before, after)) = text.split_once('$') {
        filled += before;
        let (reference, rest) = match after.strip_prefix('{') {
            Some(inner) => in_braces(inner).ok_or(INVALID)?,
            None => after.split_at(name_length(after)),
        };
        if rest.len() == after.len() {
            filled.push('$');
            text = rest.strip_prefix('$').unwrap_or(rest);
            continue;
        }
        filled += &value_of(reference, variables, trace, depth)?;
        if filled.len() > BYTES_MAX {
            return Err("a value is longer than 1 MiB");
        }
        text = rest;
    }
    Ok(filled + text)
}

/// `reference` is a name, perhaps with an operator and its operand.
fn value_of(
    reference: &str,
    variables: &Variables,
    trace: &mut Trace,
    depth: usize,
) -> Result<String, &'static str> {
    let (name, modifier) = reference.split_at(name_length(reference));
    if name.is_empty() || depth > NESTING_MAX {
        return Err(INVALID);
    }
    trace.is_set.insert(name.to_owned(), variables.contains_key(name));
    let operation = modifier.strip_prefix(':').unwrap_or(modifier);
    let given = variables.get(name).filter(|value| !value.is_empty() || !modifier.starts_with(':'));
    let value = match (operation.chars().next(), given) {
        (Some('+'), Some(_)) => return expand(&operation[1..], variables, trace, depth + 1),
        (Some('+'), None) => String::new(),
        (Some('-'), None) => expand(&operation[1..], variables, trace, depth + 1)?,
        (Some('?'), None) => {
            trace.missing.insert(name.to_owned());
            String::new()
        }
        (Some('-' | '?'), Some(value)) => value.clone(),
        _ if !modifier.is_empty() => return Err(INVALID),
        (_, Some(value)) => value.clone(),
        (_, None) => {
            trace.unset.insert(name.to_owned());
            String::new()
        }
    };
    trace.used.insert((name.to_owned(), value.clone()));
    Ok(value)
}

fn name_length(text: &str) -> usize {
    if text.starts_with(|first: char| first.is_ascii_digit()) {
        return 0;
    }
    text.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_').unwrap_or(text.len())
}

/// What precedes the matching `}`, and what follows it.
fn in_braces(text: &str) -> Option<(&str, &str)> {
    let mut open = 1;
    for (at, brace) in text.match_indices(['{', '}']) {
        open += if brace == "{" { 1 } else { -1 };
        if open == 0 {
            return Some((&text[..at], &text[at + 1..]));
        }
    }
    text.rsplit_once('}')
}
