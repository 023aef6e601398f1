//! Reads `.env` files. The format has no standard; this accepts what the tools for Python, Node, Ruby and shells commonly write.
//!
//! The crate `dotenvy` would fill in this process's variables, which corrupts passwords with `$`, and its errors quote values.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use muster_core::secrets::VALUE_MAX;

const BLANK: [char; 2] = [' ', '\t'];

#[expect(missing_debug_implementations, reason = "the values are secrets")]
#[derive(Default)]
pub struct Dotenv {
    pub variables: BTreeMap<String, String>,
    /// About lines that tools read differently.
    pub warnings: Vec<Remark>,
    /// The name of each assignment, and its text without a comment.
    assignments: Vec<(String, String)>,
    /// Whether `\'` at the end of a line is an apostrophe, and not a backslash before the closing quote.
    escapes_at_line_end: bool,
}

/// It quotes nothing: in a broken file, any part may be a secret.
#[derive(Debug, PartialEq)]
pub struct Remark {
    line: usize,
    text: &'static str,
}

impl fmt::Display for Remark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.text)
    }
}

impl Dotenv {
    pub fn read(path: &std::path::Path) -> Result<Dotenv, crate::failure::Failure> {
        crate::file::read(path, |text| Dotenv::parse(text).map_err(|mistake| format!(", {mistake}")))
    }

    /// The file without these variables, and without comments, which often hold earlier values.
    pub fn without(&self, names: &BTreeSet<String>) -> String {
        let kept = self.assignments.iter().filter(|(name, _)| !names.contains(name));
        kept.flat_map(|(_, text)| [text.as_str(), "\n"]).collect()
    }

    fn parse(text: &str) -> Result<Dotenv, Remark> {
        let text = text.replace('\r', "\n");
        Dotenv::parse_as(&text, false).or_else(|mistake| Dotenv::parse_as(&text, true).map_err(|_| mistake))
    }

    fn parse_as(text: &str, escapes_at_line_end: bool) -> Result<Dotenv, Remark> {
        let mut file = Dotenv { escapes_at_line_end, ..Dotenv::default() };
        let mut rest = text;
        let mut line = 1;
        while !rest.is_empty() {
            let end = if is_line_end(rest) {
                rest
            } else {
                file.assign(rest, line).map_err(|text| Remark { line, text })?
            };
            let next = end.split_once('\n').map_or("", |(_, next)| next);
            line += rest[..rest.len() - next.len()].matches('\n').count();
            rest = next;
        }
        Ok(file)
    }

    /// Reads one assignment, and returns what follows its value.
    fn assign<'a>(&mut self, text: &'a str, line: usize) -> Result<&'a str, &'static str> {
        const EXPECTED: &str = "expected NAME=VALUE; a value with several lines needs quotes";
        let (name, rest) = name_of(text).ok_or(EXPECTED)?;
        let Some(given) =
            rest.strip_prefix('=').or(rest.strip_prefix(':').filter(|rest| rest.starts_with(BLANK)))
        else {
            self.warn(line, "a name without `=` sets nothing");
            return is_line_end(rest).then_some(rest).ok_or(EXPECTED);
        };
        let start = given.trim_start_matches(BLANK);
        let quote = start.chars().next().filter(|first| "\"'`".contains(*first));
        let (value, rest) = match quote {
            Some(_) => self.value(&start[1..], quote, line)?,
            None if start.len() < given.len() && is_line_end(start) => (String::new(), start),
            None => self.value(start, None, line)?,
        };
        if !is_line_end(rest) {
            return Err("only a comment may follow the closing quote");
        }
        if self.variables.insert(name.to_owned(), value).is_some() {
            self.warn(line, "this replaces an earlier value of the variable");
        }
        self.assignments.push((name.to_owned(), text[..text.len() - rest.len()].to_owned()));
        Ok(rest)
    }

    fn warn(&mut self, line: usize, text: &'static str) {
        let remark = Remark { line, text };
        if !self
            .warnings
            .iter()
            .rev()
            .take_while(|earlier| earlier.line == line)
            .any(|earlier| *earlier == remark)
        {
            self.warnings.push(remark);
        }
    }

    /// How other tools read the beginning of `rest`, if they differ from each other.
    fn difference(&self, rest: &str, quote: Option<char>) -> Option<&'static str> {
        let mut letters = rest.chars();
        let first = letters.next()?;
        let second = letters.clone().next();
        let after = letters.as_str();
        let is_variable = || {
            let name =
                after.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next().unwrap_or_default();
            name.starts_with(|c: char| c.is_ascii_uppercase()) || self.variables.contains_key(name)
        };
        match (first, quote) {
            ('#', None) => {
                Some("`#` is kept in the value, but Node's dotenv begins a comment there: quote the value")
            }
            ('$', None | Some('"')) if is_variable() => Some(
                "`$NAME` is kept as it is, but shells and Compose fill it in: write `${NAME}`, or use single quotes",
            ),
            ('\\', Some('"')) if matches!(second, Some('n' | 'r')) => None,
            ('\\', Some('\'')) if !matches!(second, Some('\\' | '\'')) => None,
            ('\\', _) => {
                Some("tools differ in how they read this backslash: check the value that the function gets")
            }
            _ => None,
        }
    }

    /// Reads up to the closing quote, or without one up to a comment or the end of the line.
    fn value<'a>(
        &mut self,
        mut rest: &'a str,
        quote: Option<char>,
        line: usize,
    ) -> Result<(String, &'a str), &'static str> {
        let mut value = String::new();
        while value.len() <= VALUE_MAX {
            // `#` begins a comment only after a space, so that it can be part of a password or URL.
            if quote.is_none() && !rest.starts_with('#') && is_line_end(rest) {
                return Ok((value, rest));
            }
            if let Some(text) = self.difference(rest, quote) {
                self.warn(line, text);
            }
            if let Some((meant, after)) = escape(rest, quote, self.escapes_at_line_end) {
                value.push(meant);
                rest = after;
                continue;
            }
            if let Some(reference) = rest.strip_prefix("${")
                && matches!(quote, None | Some('"'))
            {
                if let Some((name, after)) = reference.split_once('}')
                    && let Some(earlier) = self.variables.get(name)
                {
                    value.push_str(earlier);
                    rest = after;
                    continue;
                }
                self.warn(line, "a reference with `$` names no earlier variable, and is kept as it is");
            }
            let next = rest.chars().next().ok_or("the quote is never closed")?;
            rest = &rest[next.len_utf8()..];
            match next {
                '\0' => return Err("the value contains a NUL character"),
                _ if Some(next) == quote => return Ok((value, rest)),
                _ => value.push(next),
            }
        }
        Err("the value is longer than 64 KiB")
    }
}

/// The name with which an assignment begins, and what follows it.
fn name_of(text: &str) -> Option<(&str, &str)> {
    let text = text.trim_start_matches(BLANK);
    let exported = text.strip_prefix("export").filter(|rest| rest.starts_with(BLANK));
    let text = exported
        .map(|rest| rest.trim_start_matches(BLANK))
        .filter(|rest| !rest.starts_with('='))
        .unwrap_or(text);
    let (quote, text) = text.split_at(usize::from(text.starts_with(['\'', '"'])));
    let length = text.find(|c: char| !c.is_ascii_alphanumeric() && !"_.-".contains(c)).unwrap_or(text.len());
    let (name, rest) = text.split_at(length);
    let value = rest.strip_prefix(quote)?.trim_start_matches(BLANK);
    (!name.is_empty()).then_some((name, value))
}

/// The character that an escape sequence at the start stands for, and what follows it.
fn escape(text: &str, quote: Option<char>, at_line_end: bool) -> Option<(char, &str)> {
    let known: &[(&str, char)] = match quote? {
        '"' => &[
            ("\\n", '\n'),
            ("\\r", '\r'),
            ("\\t", '\t'),
            ("\\\"", '"'),
            ("\\\\", '\\'),
            ("\\$", '$'),
            ("\\`", '`'),
        ],
        // Such as `'C:\'`.
        '\'' if !at_line_end && text.strip_prefix("\\'").is_some_and(is_line_end) => &[],
        // As python-dotenv and shells write an apostrophe.
        '\'' => &[("\\'", '\''), ("'\\''", '\''), ("'\"'\"'", '\'')],
        _ => &[],
    };
    known.iter().find_map(|(written, meant)| Some((*meant, text.strip_prefix(written)?)))
}

fn is_line_end(text: &str) -> bool {
    matches!(text.trim_start_matches(BLANK).chars().next(), None | Some('\n' | '#'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_as_tools_write_them() {
        for (text, value, warnings) in [
            ("# it's\n\n  export\tA = b c  # d", "b c", 0),
            ("A=#a$b=c#d\\n\rB=1", "#a$b=c#d\\n", 2),
            ("A=\nB=1", "", 0),
            ("A= # none", "", 0),
            ("A=\" a\n#B=\\\"é\\n\\d\" # c", " a\n#B=\"é\n\\d", 1),
            (r"A='a\n\'b'\''c\'", r"a\n'b'c\", 1),
            ("A='say \\'a\\'\nand b'", "say 'a'\nand b", 1),
            ("A=\"a\\nb\"\nB='c\\n$D#e'\nC=pa$s", "a\nb", 0),
            ("b=1\nA=$b/$HOME", "$b/$HOME", 1),
            ("'A'=1\nB", "1", 1),
            ("export \"A\" = 1", "1", 0),
            ("A: b: c", "b: c", 0),
            ("A=`'\"`", "'\"", 0),
            ("B=1\nA=\"${B}\\${B}${HOME}\"", "1${B}${HOME}", 2),
            ("A=1\nA='${A}'", "${A}", 1),
        ] {
            let file = Dotenv::parse(text).unwrap();
            assert_eq!((file.variables["A"].as_str(), file.warnings.len()), (value, warnings), "{text}");
        }
    }

    #[test]
    fn a_mistake_names_its_line() {
        let long = format!("B={}", "x".repeat(VALUE_MAX + 1));
        for text in
            ["two words\nB=1", "B:1", "'B=1", "=1", "B C=1", "B='open\nC=1", "B=\"a\"b", "B=\0", &long]
        {
            assert_eq!(
                Dotenv::parse(&format!("A='1\n2'\n{text}")).err().map(|mistake| mistake.line),
                Some(3)
            );
        }
    }
}
