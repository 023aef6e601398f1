//! Messages for people. Users' text in them neither controls the terminal nor poses as other output.

use std::io::{self, Write};

use muster_outbound::redact;

/// Prints a message to standard error.
pub fn note(text: &str) {
    // If standard error is closed, the command continues.
    let _ = writeln!(io::stderr(), "{}", message(text));
}

/// Control characters, line separators, and the characters that reorder text.
pub fn is_unprintable(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces unprintable characters with spaces, but keeps line breaks.
pub fn printable(text: &str) -> String {
    text.replace(|c| is_unprintable(c) && c != '\n', " ")
}

/// One line, with escapes such as `\n` for unprintable characters, so that a diff shows them.
pub fn escaped(text: &str) -> String {
    text.chars().map(|c| if is_unprintable(c) { c.escape_default().to_string() } else { c.into() }).collect()
}

/// Printable and without the passwords in URLs. What it quotes in backticks cannot begin a new line.
pub fn message(text: &str) -> String {
    let text = redact::passwords(text);
    let last = text.matches('`').count();
    let part = |(at, part)| if at % 2 == 1 && at < last { escaped(part) } else { printable(part) };
    text.split('`').enumerate().map(part).collect::<Vec<_>>().join("`")
}

/// The same JSON value, with escapes for the unprintable characters that JSON allows in strings.
pub fn json(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        if is_unprintable(c) && c != '\n' {
            shown += &format!("\\u{:04x}", u32::from(c));
        } else {
            shown.push(c)
        }
    }
    shown
}

/// Bytes: `12 B`, `3.4 KiB`.
pub fn bytes(count: u64) -> String {
    scaled(count, &["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"])
}

/// `count` in the largest of `units` that it reaches; each is 1024 times the one before.
pub fn scaled(count: u64, units: &[&str]) -> String {
    let power = (1..units.len()).take_while(|power| count >> (10 * power) > 0).count();
    // Wide, so that ten times the count fits.
    let tenths = (u128::from(count) * 10) >> (10 * power);
    match power {
        0 => format!("{count} {}", units[0]),
        _ => format!("{}.{} {}", tenths / 10, tenths % 10, units[power]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stays_text() {
        assert_eq!(printable("a\u{202e}b\u{9b}c\r\né\u{200d}"), "a b c \né\u{200d}");
        assert_eq!(
            message("`a\nb` at http://a:pw@h\n  a `hint\n"),
            "`a\\nb` at http://(hidden)@h\n  a `hint\n"
        );
        let value = "a\u{202e}\u{9b}\n\\\u{7f}";
        let shown = json(&serde_json::to_string(value).unwrap());
        assert!(!shown.contains(is_unprintable), "{shown}");
        assert_eq!(serde_json::from_str::<String>(&shown).unwrap(), value);
    }
}
