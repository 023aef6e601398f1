//! Durations and sizes with units in TOML and JSON files: `timeout_ms = "30s"`, `memory_mb = "1.5GiB"`.
//!
//! The end of a key's name gives the unit of its number. A string is converted only where the file's parser has refused it,
//! so the values of free tables such as `env` stay strings, and the types that the files describe stay numbers. The same holds for
//! a number in quotes, and for a key or a keyword in another letter case.

use std::ops::Range;

use crate::amount::{Fault, HOUR, Kind, MIB, SCALE, SECOND, amount};
use crate::duration;

/// The end of a key, the name of its unit, and that unit's size.
const KEYS: &[(&str, &str, Kind, i128)] = &[
    ("_ms", "milliseconds", Kind::Duration, 1),
    ("_seconds", "seconds", Kind::Duration, SECOND),
    ("_hours", "hours", Kind::Duration, HOUR),
    ("_days", "days", Kind::Duration, 24 * HOUR),
    ("_bytes", "bytes", Kind::Size, 1),
    ("_mb", "MiB", Kind::Size, MIB),
];

/// An error of a file's parser.
#[derive(Debug)]
pub struct Refused<E> {
    /// It is about a text in which earlier strings were replaced. Its lines are those of the file.
    pub error: E,
    /// What is wrong with the value, if it is a string in place of a duration or size.
    pub why: Option<String>,
}

/// Parses `text`, with numbers in place of the durations and sizes that `parse` refuses as strings. With its error, `parse`
/// returns the offset at which the refused key or value ends, if it knows one.
///
/// # Errors
/// The first error that is not about a valid duration or size.
pub fn parse<T, E>(
    text: &str,
    parse: impl Fn(&str) -> Result<T, (E, Option<usize>)>,
) -> Result<T, Refused<E>> {
    let mut text = text.to_owned();
    // The end of the last replacement, and what to report if that is refused too.
    let mut last: Option<(usize, Refused<E>)> = None;
    loop {
        let (error, end) = match parse(&text) {
            Ok(parsed) => return Ok(parsed),
            Err(refused) => refused,
        };
        if let Some((_, refused)) = last.filter(|(at, _)| end == Some(*at)) {
            return Err(refused);
        }
        match end.and_then(|end| replacement(&text, end)) {
            Some(Ok((span, meant, why))) => {
                last = Some((span.start + meant.len(), Refused { error, why }));
                text.replace_range(span, &meant);
            }
            other => return Err(Refused { error, why: other.and_then(Result::err) }),
        }
    }
}

/// A place, what was probably meant there, and the explanation in case that does not fit either.
type Replacement = (Range<usize>, String, Option<String>);

/// For the key or value that ends at `end`.
fn replacement(text: &str, end: usize) -> Option<Result<Replacement, String>> {
    if let Some((key, span)) = string_before(text, end) {
        let value = &text[span.start + 1..span.end - 1];
        if is_literal(value) {
            return Some(Ok((span, value.to_owned(), None)));
        }
        // Besides an amount, such a field may take a keyword.
        match convert(key, value) {
            Some(Ok(number)) => {
                return Some(Ok((span, number.to_string(), Some(format!("\"{value}\" is too large")))));
            }
            Some(Err(why)) => {
                return Some(
                    lower_case(text, end).map(|(span, word, _)| (span, word, Some(why.clone()))).ok_or(why),
                );
            }
            None => {}
        }
    }
    lower_case(text, end).map(Ok)
}

/// With a leading zero, it may be meant as octal.
fn is_literal(value: &str) -> bool {
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let (whole, fraction) = value.split_once('.').unwrap_or((value, "0"));
    matches!(value, "true" | "false")
        || is_digits(whole) && is_digits(fraction) && (whole == "0" || !whole.starts_with('0'))
}

/// For a single word with capitals, which may be in quotes.
fn lower_case(text: &str, end: usize) -> Option<Replacement> {
    let head = text.get(..end)?;
    let inner = head.strip_suffix(['"', '\'']).unwrap_or(head);
    let before = inner.trim_end_matches(|c: char| c.is_ascii_alphabetic() || c == '_' || c == '-');
    let is_whole = before.ends_with(&head[inner.len()..]) && !before.ends_with(|c: char| c.is_ascii_digit());
    let word = &head[before.len()..];
    (is_whole && word.contains(|c: char| c.is_ascii_uppercase()))
        .then(|| (before.len()..end, word.to_ascii_lowercase(), None))
}

/// The key, and the place of its value with the quotes, if `key = "value"` or `"key": "value"` ends at `end`.
fn string_before(text: &str, end: usize) -> Option<(&str, Range<usize>)> {
    let head = text.get(..end)?;
    let quote = head.chars().next_back().filter(|last| matches!(last, '"' | '\''))?;
    let start = head[..end - 1].rfind(quote)?;
    let key = head[..start].trim_end().strip_suffix(['=', ':'])?.trim_end().trim_end_matches(['"', '\'']);
    let key = key.rsplit(|c: char| !c.is_ascii_alphanumeric() && c != '_').next()?;
    Some((key, start..end))
}

/// `value` in the unit of `key`. `None` if the key has no unit.
fn convert(key: &str, value: &str) -> Option<Result<u64, String>> {
    // A plan's `gib_seconds` are no time.
    let &(_, unit, kind, size) = KEYS.iter().find(|(end, ..)| key.ends_with(end) && key != "gib_seconds")?;
    let amount = match kind {
        // It would be read as a decimal comma, but `1,500s` may mean 1500 s.
        Kind::Duration if value.contains(',') => Err(Fault::Syntax),
        Kind::Duration => duration::with_unit(value),
        Kind::Size => amount(value, kind),
    };
    let number = match amount {
        Ok(..0) => Err(Fault::Syntax),
        Ok(amount) if amount % (size * SCALE) == 0 => {
            u64::try_from(amount / (size * SCALE)).map_err(|_| Fault::TooLarge)
        }
        Ok(_) => Err(Fault::Fraction),
        Err(fault) => Err(fault),
    };
    let is_decimal = |ends: &[&str]| ends.iter().any(|end| value.to_ascii_lowercase().ends_with(end));
    Some(number.map_err(|fault| match (fault, kind) {
        (Fault::TooLarge, _) => format!("\"{value}\" is too large"),
        (Fault::Fraction, Kind::Size) if is_decimal(&["kb", "mb", "gb", "tb"]) => {
            format!("\"{value}\" is not a whole number of {unit}: MB and GB are powers of 1000, so write MiB or GiB")
        }
        (Fault::Fraction, _) => format!("\"{value}\" is not a whole number of {unit}"),
        (Fault::Syntax, Kind::Duration) => format!(
            "\"{value}\" is not a duration: write a number of {unit}, or a string such as \"30s\" or \"1h 30m\" with \
             the units ms, s, m, h, d and w"
        ),
        (Fault::Syntax, Kind::Size) => format!(
            "\"{value}\" is not a size: write a number of {unit}, or a string such as \"256MiB\" with one of the \
             units B, KiB, MiB, GiB and TiB"
        ),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_converted_exactly_or_refused() {
        for (key, value, want) in [
            ("timeout_ms", "30s", Ok(30_000)),
            ("timeout_ms", "1.5s", Ok(1500)),
            ("timeout_ms", "1h 30m", Ok(5_400_000)),
            ("timeout_ms", "1m30s", Ok(90_000)),
            ("timeout_ms", " 2 min ", Ok(120_000)),
            ("timeout_ms", "0s", Ok(0)),
            ("timeout_ms", "0.5ms", Err("not a whole number of milliseconds")),
            ("timeout_ms", "1.0000000000001s", Err("not a whole number")),
            ("timeout_ms", "30", Err("not a duration")),
            ("timeout_ms", "-1s", Err("not a duration")),
            ("timeout_ms", "1M", Err("not a duration")),
            ("timeout_ms", "1,500s", Err("not a duration")),
            ("timeout_ms", "1.s", Err("not a duration")),
            ("timeout_ms", "1.2.3s", Err("not a duration")),
            ("timeout_ms", "1s 5", Err("not a duration")),
            ("timeout_ms", "5µs", Err("not a whole number")),
            ("timeout_ms", "2 hours", Ok(7_200_000)),
            ("timeout_ms", "256MiB", Err("not a duration")),
            ("timeout_ms", "", Err("not a duration")),
            ("timeout_ms", "999999999999d", Err("too large")),
            ("timeout_ms", "9999999999999999999999999999999999999999s", Err("too large")),
            ("keep_unused_seconds", "1h", Ok(3600)),
            ("keep_unused_seconds", "1500ms", Err("not a whole number of seconds")),
            ("keep_hours", "3d", Ok(72)),
            ("certificate_days", "2w", Ok(14)),
            ("certificate_days", "36h", Err("not a whole number of days")),
            ("memory_mb", "256MiB", Ok(256)),
            ("memory_mb", "1.5 GiB", Ok(1536)),
            ("memory_mb", "2Gi", Ok(2048)),
            ("memory_mb", "512KiB", Err("not a whole number of MiB")),
            ("memory_mb", "256MB", Err("write MiB or GiB")),
            ("memory_mb", "256M", Err("not a size")),
            ("memory_mb", "30s", Err("not a size")),
            ("memory_mb", "1GiB 1MiB", Err("not a size")),
            ("body_max_bytes", "10MB", Ok(10_000_000)),
            ("body_max_bytes", "0.5KiB", Ok(512)),
            ("body_max_bytes", "0.1KiB", Err("not a whole number of bytes")),
            ("body_max_bytes", "16777216TiB", Err("too large")),
        ] {
            match (convert(key, value).unwrap(), want) {
                (Err(why), Err(part)) => assert!(why.contains(part), "{value}: {why}"),
                (got, want) => assert_eq!(got, want.map_err(str::to_owned), "{value}"),
            }
        }
        assert!(
            ["port", "cpu_millis", "gib_seconds", "requests_per_second"]
                .iter()
                .all(|key| convert(key, "1s").is_none())
        );
    }

    #[test]
    fn the_key_of_a_string_is_found_in_toml_and_json() {
        for (text, want) in [
            ("a = 1\nb_ms = \"1s\"", Some(("b_ms", "\"1s\""))),
            ("a = { x.'b_ms'='1s'", Some(("b_ms", "'1s'"))),
            ("{\"b_mb\" :\n \"1GiB\"", Some(("b_mb", "\"1GiB\""))),
            ("a = [\"1s\"", None),
            ("a = 1", None),
            ("\"", None),
        ] {
            let found = string_before(text, text.len()).map(|(key, span)| (key, &text[span]));
            assert_eq!(found, want, "{text}");
        }
    }
}
