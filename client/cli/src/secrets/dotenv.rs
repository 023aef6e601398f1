//! Reads `.env` files. The format has no standard; this accepts what the tools for Python, Node, Ruby and shells commonly write.
//!
//! The crate `dotenvy` would fill in this process's variables, which corrupts passwords with `$`, and its errors quote values.

use std::collections::BTreeMap;
use std::fmt;

use muster_core::secrets::VALUE_MAX;

const BLANK: [char; 2] = [' ', '\t'];

#[derive(Default)]
pub(crate) struct Dotenv {
    pub(crate) variables: BTreeMap<String, String>,
    /// About lines that tools read differently.
    pub(super) warnings: Vec<Remark>,
    /// The name of each assignment, and its text without a comment.
    assignments: Vec<(String, String)>,
}

/// It quotes nothing: in a broken file, any part may be a secret.
#[derive(Debug)]
pub(super) struct Remark {
    line: usize,
    text: &'static str,
}

impl fmt::Display for Remark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.text)
    }
}

impl Dotenv {
    pub(crate) fn read(path: &std::path::Path) -> Result<Dotenv, crate::failure::Failure> {
        crate::file::read(path, |text| Dotenv::parse(text).map_err(|mistake| format!(", {mistake}")))
    }

    /// The file without these variables, and without comments, which often hold earlier values. `None` if it sets none of them.
    pub(crate) fn without(&self, names: &BTreeMap<String, String>) -> Option<String> {
        let kept = self.assignments.iter().filter(|(name, _)| !names.contains_key(name));
        let has_some =
            self.variables.iter().any(|(name, value)| names.contains_key(name) && !value.is_empty());
        has_some.then(|| kept.flat_map(|(_, text)| [text.as_str(), "\n"]).collect())
    }

    fn parse(text: &str) -> Result<Dotenv, Remark> {
        let text = text.replace('\r', "\n");
        let (mut file, mut rest, mut line) = (Dotenv::default(), text.as_str(), 1);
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
        let (name, given) = text.split_once('=').ok_or(EXPECTED)?;
        let name = name.trim_matches(BLANK);
        let name = name
            .strip_prefix("export")
            .filter(|rest| rest.starts_with(BLANK))
            .unwrap_or(name)
            .trim_matches(BLANK);
        if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c)) {
            return Err(EXPECTED);
        }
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
            self.warnings.push(Remark { line, text: "this replaces an earlier value of the variable" });
        }
        self.assignments.push((name.to_owned(), text[..text.len() - rest.len()].to_owned()));
        Ok(rest)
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
            if let Some((meant, after)) = escape(rest, quote) {
                value.push(meant);
                rest = after;
                continue;
            }
            if let Some(reference) = rest.strip_prefix("${").filter(|_| matches!(quote, None | Some('"'))) {
                if let Some((name, after)) = reference.split_once('}')
                    && let Some(earlier) = self.variables.get(name)
                {
                    value.push_str(earlier);
                    rest = after;
                    continue;
                }
                self.warnings.push(Remark {
                    line,
                    text: "a reference with `$` names no earlier variable, and is kept as it is",
                });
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

/// The character that an escape sequence at the start stands for, and what follows it.
fn escape(text: &str, quote: Option<char>) -> Option<(char, &str)> {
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
        '\'' if text.strip_prefix("\\'").is_some_and(is_line_end) => &[],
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
            ("A=#a$b=c#d\\n\rB=1", "#a$b=c#d\\n", 0),
            ("A=\nB=1", "", 0),
            ("A= # none", "", 0),
            ("A=\" a\n#B=\\\"é\\n\\d\" # c", " a\n#B=\"é\n\\d", 0),
            (r"A='a\n\'b'\''c\'", r"a\n'b'c\", 0),
            ("A=`'\"`", "'\"", 0),
            ("B=1\nA=\"${B}\\${B}${HOME}\"", "1${B}${HOME}", 1),
            ("A=1\nA='${A}'", "${A}", 1),
        ] {
            let file = Dotenv::parse(text).unwrap();
            assert_eq!((file.variables["A"].as_str(), file.warnings.len()), (value, warnings), "{text}");
        }
    }

    #[test]
    fn a_mistake_names_its_line() {
        let long = format!("B={}", "x".repeat(VALUE_MAX + 1));
        for text in ["word\nB=1", "=1", "B C=1", "B='open\nC=1", "B=\"a\"b", "B=\0", &long] {
            assert_eq!(
                Dotenv::parse(&format!("A='1\n2'\n{text}")).err().map(|mistake| mistake.line),
                Some(3)
            );
        }
    }
}
