//! Finds the level of each line in a function's output, which has no fixed format.

use std::collections::BTreeMap;
use std::str::FromStr;

use serde_json::Value;

use super::{LogId, without_escapes};

/// The fields that hold the level in JSON and logfmt.
const KEYS: [&str; 5] = ["level", "severity", "levelname", "log.level", "lvl"];
/// In plain text, the level follows at most a time, a process and a logger. Later words are the message.
const HEAD_WORDS: usize = 8;
/// Hosts split lines at 16 KiB, or up to one character earlier.
const PIECE_BYTES: usize = 16 * 1024 - 3;
/// A stack trace is written at once. Its lines that are not indented, such as Go's frames, are known only by that.
const TRACE_GAP_NS: u64 = 10_000_000;
/// The most streams whose last record is remembered.
const SOURCES_MAX: usize = 16_384;
const TRACEBACK: &str = "Traceback (most recent call last):";
/// How a line begins that continues a record.
const CONTINUATIONS: [&str; 7] =
    ["  ", "\t", "}", "]", "Caused by:", "During handling of the above", "The above exception was"];
/// How Muster's adapter and runtime begin the report of a failure.
const FAILURES: [&str; 6] = [
    "the invocation ",
    "the function failed",
    "the function's response is invalid",
    "the process ",
    "restarting the process",
    "muster-adapter:",
];

/// How PHP begins the report of an error that ends a script.
const PHP_FAILURES: [&str; 2] = ["PHP Fatal error:", "PHP Parse error:"];

/// The severity of a log line, lowest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum LogLevel {
    /// Includes `trace`.
    Debug,
    /// Includes lines that name no level.
    #[default]
    Info,
    Warn,
    /// Includes `critical`, `fatal` and stack traces.
    Error,
}

impl LogLevel {
    /// The value of the parameter `level`.
    pub fn as_str(self) -> &'static str {
        match self {
            LogLevel::Debug => "debug",
            LogLevel::Info => "info",
            LogLevel::Warn => "warn",
            LogLevel::Error => "error",
        }
    }
}

impl FromStr for LogLevel {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        named(text).ok_or_else(|| "must be `debug`, `info`, `warn` or `error`".to_owned())
    }
}

/// Gives levels to the lines of one response. It must see all of them, because a line may continue the one before.
#[derive(Debug, Default)]
pub struct LogLevels {
    /// The last record of each instance and stream.
    records: BTreeMap<(String, String), Record>,
}

impl LogLevels {
    /// The level of the next line. Muster's own messages say that output is missing, so they count as errors.
    pub fn level(&mut self, id: &LogId, text: &str) -> LogLevel {
        if id.stream == "muster" {
            return LogLevel::Error;
        }
        if self.records.len() > SOURCES_MAX {
            self.records.clear();
        }
        let record = self.records.entry((id.instance.clone(), id.stream.clone())).or_default();
        if !record.is_split {
            record.read(&without_escapes(text, false), id.time_ns);
        }
        record.is_split = text.len() >= PIECE_BYTES;
        record.level
    }
}

/// One message of a program, which may have many lines.
#[derive(Debug, Default)]
struct Record {
    level: LogLevel,
    /// In a stack trace: the time of the last line that certainly belongs to it.
    trace_ns: Option<u64>,
    /// Python names the exception after the frames.
    awaits_exception: bool,
    /// Whether the next line is another piece of the last one.
    is_split: bool,
}

impl Record {
    fn read(&mut self, line: &str, time_ns: u64) {
        let trace = Record { level: LogLevel::Error, trace_ns: Some(time_ns), ..Record::default() };
        if line.trim_end().ends_with(TRACEBACK) {
            // All lines of an exception group are indented.
            *self = Record { awaits_exception: !line.starts_with(' '), ..trace };
        } else if line.trim().is_empty() || CONTINUATIONS.iter().any(|start| line.starts_with(start)) {
            self.trace_ns = self.trace_ns.and(Some(time_ns));
        } else if self.awaits_exception {
            *self = trace;
        } else if let Some(level) = if line.starts_with("{\"") { of_json(line) } else { of_text(line) } {
            let is_trace = level == LogLevel::Error && begins_trace(line);
            *self = if is_trace { trace } else { Record { level, ..Record::default() } };
        } else if begins_trace(line) {
            *self = trace;
        } else if self.trace_ns.is_none_or(|last| time_ns.saturating_sub(last) > TRACE_GAP_NS) {
            *self = Record::default();
        }
    }
}

fn named(name: &str) -> Option<LogLevel> {
    match name.to_ascii_lowercase().as_str() {
        "trace" | "debug" => Some(LogLevel::Debug),
        "info" | "notice" => Some(LogLevel::Info),
        "warn" | "warning" => Some(LogLevel::Warn),
        "error" | "severe" | "crit" | "critical" | "alert" | "emerg" | "fatal" | "panic" => {
            Some(LogLevel::Error)
        }
        _ => None,
    }
}

fn of_json(line: &str) -> Option<LogLevel> {
    let object = serde_json::from_str::<Value>(line).ok();
    KEYS.into_iter().find_map(|key| match &object {
        Some(object) => of_value(object.get(key)?),
        // The first piece of a long line.
        None => {
            let (_, rest) = line.split_once(&format!("\"{key}\":"))?;
            of_value(&serde_json::from_str::<Value>(rest.split(',').next()?).ok()?)
        }
    })
}

/// Numbers are those of pino and Bunyan.
fn of_value(value: &Value) -> Option<LogLevel> {
    match value.as_u64() {
        Some(10..30) => Some(LogLevel::Debug),
        Some(30..40) => Some(LogLevel::Info),
        Some(40..50) => Some(LogLevel::Warn),
        Some(50..=60) => Some(LogLevel::Error),
        _ => named(value.as_str()?),
    }
}

fn of_text(line: &str) -> Option<LogLevel> {
    // PHP's server puts the time in brackets first.
    let message =
        line.strip_prefix('[').and_then(|rest| rest.split_once("] ")).map_or(line, |(_, rest)| rest);
    if FAILURES.iter().any(|start| line.starts_with(start))
        || PHP_FAILURES.iter().any(|start| message.starts_with(start))
    {
        return Some(LogLevel::Error);
    }
    words(line).enumerate().find_map(|(index, word)| match word.split_once('=') {
        Some((key, value)) if KEYS.contains(&key) => named(value.trim_matches('"')),
        _ if index < HEAD_WORDS => of_word(word, index == 0),
        _ => None,
    })
}

/// `ERROR`, `[error]`, or `error:` at the start of a line. In a sentence, `error` is only a word.
fn of_word(word: &str, is_first: bool) -> Option<LogLevel> {
    let name = word.trim_start_matches('[').split([']', ':', '/']).next()?;
    let is_label = name.bytes().all(|byte| byte.is_ascii_uppercase())
        || word.starts_with('[')
        || (is_first && word.contains(':'));
    let labelled = if is_label { named(name) } else { None };
    labelled.or(word.ends_with("Warning:").then_some(LogLevel::Warn))
}

/// Whether the line names an exception or a panic.
fn begins_trace(line: &str) -> bool {
    let is_class = |word: &str| word.ends_with("Error") || word.ends_with("Exception");
    words(line).next().is_some_and(|first| is_class(first) || first == "panic:")
        || words(line).take(HEAD_WORDS).any(|word| word.strip_suffix(':').is_some_and(is_class))
        || (line.starts_with("thread '") && line.contains(" panicked at "))
}

/// A quoted string is a part of one word.
fn words(line: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let separates = move |c: char| {
        is_quoted ^= c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        !is_quoted && (c.is_whitespace() || c == '|')
    };
    line.split(separates).filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::LogLevel::{Debug, Error, Info, Warn};
    use super::{LogId, LogLevels};

    fn id(instance: &str, stream: &str, time_ms: u64) -> LogId {
        LogId { instance: instance.into(), stream: stream.into(), time_ns: time_ms * 1_000_000, index: 0 }
    }

    #[test]
    fn levels_of_common_formats() {
        for (want, line) in [
            (Error, r#"{"level":50,"time":1,"msg":"pino"}"#),
            (Warn, r#"{"user": {"level": "debug"}, "severity": "WARNING"}"#),
            (Info, r#"{"level":3,"msg":"an ERROR in the game"}"#),
            (Warn, r#"time=10:00 msg="set \" level=debug now" level=warn"#),
            (Debug, r#"level="trace" msg=ERROR"#),
            (Warn, "WARNING:root:retries=3"),
            (Error, "2026-11-25 10:00:00,123 - shop.db - CRITICAL - gone"),
            (Error, "\u{1b}[31mERROR\u{1b}[0m:    Exception in ASGI application"),
            (Info, "INFO:     retrying after TimeoutError: ERROR"),
            (Warn, "[2026-11-25 10:00:00 +0000] [7] [WARNING] Worker was sent SIGKILL"),
            (Error, "2026/11/25 10:00:00 [error] 7#7: open() failed"),
            (Debug, "2026-11-25T10:00:00.000Z\t5f3a\tDEBUG\tof Lambda"),
            (Warn, " WARN shop: slow"),
            (Warn, "app.py:3: DeprecationWarning: old"),
            (Error, "cannot save TypeError: no"),
            (Error, "the process exited with code 3"),
            (Error, "PHP Parse error:  syntax error, unexpected end of file in /app/index.php on line 3"),
            (
                Error,
                "[Wed Nov 25 10:00:00 2026] PHP Fatal error:  Allowed memory size of 2097152 bytes exhausted",
            ),
            (Info, "no error in GET /ERROR with ERROR_RATE 0"),
            (Info, "é [ \" ="),
        ] {
            assert_eq!(LogLevels::default().level(&id("a", "stderr", 0), line), want, "{line}");
        }
    }

    #[test]
    fn a_record_stays_whole_between_the_lines_of_other_streams() {
        let python = "Traceback (most recent call last):\n  File \"a.py\"\n    log(INFO)\nshop.Empty: INFO\n\n\
                      During handling of the above exception, another exception occurred:\n\n\
                      Traceback (most recent call last):\n  File \"a.py\"\nKeyboardInterrupt";
        let long = format!("{{\"level\":40,\"msg\":\"{}\nINFO\"}}", "x".repeat(16_384));
        for (want, gap_ms, record) in [
            (Error, 100, python),
            (Error, 100, "Error: no\n    at handle (a.js:1:1) {\n  code: 'ENOENT'\n}"),
            (Error, 100, "java.io.IOException: no\n\tat A.main(A.java:1)\nCaused by: B\n\t... 1 more"),
            (Error, 1, "panic: no\n\ngoroutine 1 [running]:\nmain.main()\n\t/a.go:4 +0x25"),
            (Error, 1, "thread 'main' panicked at a.rs:1:1:\nno"),
            (Warn, 100, long.as_str()),
        ] {
            let mut levels = LogLevels::default();
            let mut now = 0;
            for line in record.lines() {
                now += gap_ms;
                assert_eq!(levels.level(&id("a", "stderr", now), line), want, "{line}");
                assert_eq!(levels.level(&id("a", "stdout", now), "  other"), Info);
                assert_eq!(levels.level(&id("b", "stderr", now), "other"), Info);
            }
            assert_eq!(levels.level(&id("a", "stderr", now + 100), "later"), Info, "{record}");
        }
    }
}
