//! Reads each line of a log exactly once, over any number of responses.
//!
//! A time does not identify a line: the pieces of a long line may share one, stdout and stderr are read separately, and
//! each host has its own clock. Only the lines of one *source*, a stream of an instance, have an order.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// The most ids in the parameter `after`. They fit the 8 KiB that proxies allow for a request line.
pub const LOG_AFTER_MAX: usize = 100;
/// The most sources that a cursor remembers. Hosts keep the output of far fewer instances of a function.
const SOURCES_MAX: usize = 16_384;

/// Identifies a line. As strings, the ids of one instance and stream sort in the order of their lines.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct LogId {
    pub instance: String,
    pub stream: String,
    /// The latest time in the stream up to this line, in nanoseconds since 1970.
    pub time_ns: u64,
    /// The number of earlier lines with the same `time_ns`.
    pub index: u32,
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{:016x}.{:08x}", self.instance, self.stream, self.time_ns, self.index)
    }
}

impl FromStr for LogId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let [instance, stream, time_ns, index] = text.split('.').collect::<Vec<_>>()[..] else {
                return None;
            };
            Some(LogId {
                instance: instance.to_owned(),
                stream: stream.to_owned(),
                time_ns: u64::from_str_radix(time_ns, 16).ok()?,
                index: u32::from_str_radix(index, 16).ok()?,
            })
        };
        parse().ok_or_else(|| format!("`{text}` is not the id of a log line"))
    }
}

/// The last line that a reader has of each instance and stream.
#[derive(Clone, Debug, Default)]
pub struct LogCursor {
    /// By instance and stream.
    sources: BTreeMap<(String, String), Source>,
    /// Counts the lines that were admitted.
    admitted: u64,
}

#[derive(Clone, Copy, Debug)]
struct Source {
    /// The `time_ns` and `index` of the last line.
    last: (u64, u32),
    /// The value of [`LogCursor::admitted`] at that line.
    admitted: u64,
}

impl LogCursor {
    /// Whether the line is new. If so, it becomes the last one of its instance and stream.
    pub fn admit(&mut self, id: LogId) -> bool {
        let source = (id.instance, id.stream);
        let last = (id.time_ns, id.index);
        if self.sources.get(&source).is_some_and(|known| last <= known.last) {
            return false;
        }
        self.admitted += 1;
        self.sources.insert(source, Source { last, admitted: self.admitted });
        if self.sources.len() > SOURCES_MAX {
            let mut ages: Vec<u64> = self.sources.values().map(|source| source.admitted).collect();
            let oldest_kept = *ages.select_nth_unstable(SOURCES_MAX / 4).1;
            self.sources.retain(|_, source| source.admitted >= oldest_kept);
        }
        true
    }

    /// The last line of each instance and stream, the most recently admitted first.
    pub fn ids(&self) -> Vec<LogId> {
        let mut sources: Vec<_> = self.sources.iter().collect();
        sources.sort_unstable_by_key(|(_, source)| std::cmp::Reverse(source.admitted));
        let ids = sources.into_iter().map(|((instance, stream), source)| LogId {
            instance: instance.clone(),
            stream: stream.clone(),
            time_ns: source.last.0,
            index: source.last.1,
        });
        ids.collect()
    }

    /// The value of the parameter `after`. The node sends the sources that it omits again, and `admit` refuses their lines.
    pub fn after(&self) -> String {
        self.ids().iter().take(LOG_AFTER_MAX).map(LogId::to_string).collect::<Vec<_>>().join(",")
    }
}

/// Gives ids to the lines of one response. Of the lines with the same time, it must contain all or none.
#[derive(Debug, Default)]
pub struct LogNumbering(LogCursor);

impl LogNumbering {
    /// The id of the next line of this instance and stream.
    pub fn id(&mut self, instance: String, stream: String, time_ns: u64) -> LogId {
        let source = (instance, stream);
        let (time_ns, index) = match self.0.sources.get(&source).map(|known| known.last) {
            Some((latest, index)) if time_ns <= latest => (latest, index.saturating_add(1)),
            _ => (time_ns, 0),
        };
        let id = LogId { instance: source.0, stream: source.1, time_ns, index };
        self.0.admit(id.clone());
        id
    }

    /// The lines of this instance will be read again.
    pub fn restart(&mut self, instance: &str) {
        self.0.sources.retain(|(known, _), _| known != instance);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_admitted_once_wherever_the_response_breaks() {
        // Pieces with one time, stderr before stdout, a clock that is set back, and a host whose clock is slow.
        let lines = [
            ("a", "stdout", 50),
            ("a", "stdout", 50),
            ("a", "stderr", 49),
            ("a", "stdout", 50),
            ("a", "stdout", 20),
            ("b", "stdout", 1),
            ("a", "stdout", 256),
        ];
        for cut in 0..=lines.len() {
            let mut cursor = LogCursor::default();
            let mut shown = Vec::new();
            for response in [&lines[..cut], &lines] {
                let mut numbering = LogNumbering::default();
                for (number, (instance, stream, time_ns)) in response.iter().enumerate() {
                    let id = numbering.id((*instance).into(), (*stream).into(), *time_ns);
                    shown.extend(cursor.admit(id.to_string().parse().unwrap()).then_some(number));
                }
            }
            assert_eq!(shown, (0..lines.len()).collect::<Vec<_>>(), "cut after {cut}");
        }
    }

    #[test]
    fn the_most_recent_sources_are_kept() {
        let id =
            |n: usize| LogId { instance: format!("i-{n}"), stream: "stdout".into(), time_ns: 255, index: 1 };
        let mut cursor = LogCursor::default();
        assert!((0..=SOURCES_MAX).all(|n| cursor.admit(id(n))));
        assert!(cursor.ids().len() < SOURCES_MAX && !cursor.admit(id(SOURCES_MAX / 2)));
        assert_eq!(cursor.after().split(',').count(), LOG_AFTER_MAX);
        assert!(cursor.after().starts_with("i-16384.stdout.00000000000000ff.00000001,i-16383."));
        for text in ["", "i-1.stdout.ff", "i-1.stdout.x.0", "i-1.stdout.0.0.0"] {
            assert!(text.parse::<LogId>().is_err(), "{text}");
        }
    }
}
