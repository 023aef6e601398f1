//! Applies a client's filters and `tail` to the records of all hosts.

use std::collections::{BTreeMap, VecDeque};

use muster_api::{LogCursor, LogId, LogLevel, LogLevels, LogLine, without_escapes};
use muster_core::ids::{InstanceId, NodeId};
use muster_util::time::time_ns;

use super::invocation::Invocation;
use super::place::resume_times;
use super::record::{Record, Source};

/// The most text that `tail` holds back: a thousand of the longest lines. Older ones are left out.
const TAIL_MAX_BYTES: usize = 16 << 20;
/// How much earlier a reader with a level resumes, to find the first line of a record of which it has only a part.
const RECORD_SPAN_NS: u64 = 2_000_000_000;

/// Which lines a client wants. Messages about hosts always pass.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// The lines that it has already.
    pub after: LogCursor,
    pub stream: Option<Source>,
    /// In lower case.
    pub search: Option<String>,
    pub invocation: Option<u128>,
    /// Only lines earlier than this.
    pub until_ns: Option<u64>,
    /// The lowest level.
    pub level: Option<LogLevel>,
    /// Only this many of the existing lines.
    pub tail: Option<usize>,
    /// Whether to mark the last line that `tail` left out of each instance and stream.
    pub marks_skipped: bool,
}

/// A record with its host. It has an id unless it is a message about the host.
pub(super) struct Entry {
    pub(super) node: NodeId,
    pub(super) record: Record,
    pub(super) id: Option<LogId>,
}

pub(super) struct Selection {
    filter: Filter,
    invocation: Option<Invocation>,
    levels: LogLevels,
    /// The last of the existing lines, and the bytes of their text.
    held: VecDeque<Entry>,
    held_bytes: usize,
    skipped: LogCursor,
    /// The host of each instance in `skipped`.
    hosts: BTreeMap<String, NodeId>,
}

impl Selection {
    pub(super) fn new(filter: Filter, invocation: Option<Invocation>) -> Self {
        let (levels, held, skipped, hosts) = Default::default();
        Selection { filter, invocation, levels, held, held_bytes: 0, skipped, hosts }
    }

    /// For each instance, a time up to which no line is needed.
    pub(super) fn resume_times(&self) -> BTreeMap<InstanceId, u64> {
        let earlier_ns = if self.filter.level.is_some() { RECORD_SPAN_NS } else { 0 };
        let times = resume_times(&self.filter.after).into_iter();
        times.map(|(instance, time_ns)| (instance, time_ns.saturating_sub(earlier_ns))).collect()
    }

    /// The line to send now, if there is one.
    pub(super) async fn take(&mut self, entry: Entry) -> Option<LogLine> {
        let Some(id) = &entry.id else { return Some(entry.into_line()) };
        let Filter { after, stream, search, until_ns, level, .. } = &mut self.filter;
        let record = &entry.record;
        let has = |search: &String| without_escapes(&record.text, false).to_lowercase().contains(search);
        // The level comes before the other filters, which may drop the first line of a record.
        if !(until_ns.is_none_or(|until_ns| record.at_ns < until_ns)
            && level.is_none_or(|lowest| self.levels.level(id, &record.text) >= lowest)
            && stream.is_none_or(|stream| stream == record.stream)
            && search.as_ref().is_none_or(has)
            && after.admit(id.clone()))
        {
            return None;
        }
        if let Some(invocation) = &mut self.invocation
            && !invocation.has(entry.node, record).await
        {
            return None;
        }
        let Some(tail) = self.filter.tail else { return Some(entry.into_line()) };
        self.held_bytes += record.text.len();
        self.held.push_back(entry);
        while (self.held.len() > tail || self.held_bytes > TAIL_MAX_BYTES)
            && let Some(Entry { node, record, id: Some(id) }) = self.held.pop_front()
        {
            self.held_bytes -= record.text.len();
            if self.filter.marks_skipped {
                self.hosts.insert(id.instance.clone(), node);
                self.skipped.admit(id);
            }
        }
        None
    }

    /// The lines that were held back until the end of the existing output. Later ones pass at once.
    pub(super) fn end_of_existing(&mut self) -> Vec<LogLine> {
        self.filter.tail = None;
        let marks = self.skipped.ids().into_iter().rev().map(|id| LogLine {
            time: time_ns(id.time_ns),
            node: self.hosts[&id.instance].0,
            id: Some(id.to_string()),
            instance: Some(id.instance),
            stream: id.stream,
            text: String::new(),
            skipped: true,
        });
        marks.chain(std::mem::take(&mut self.held).into_iter().map(Entry::into_line)).collect()
    }
}

impl Entry {
    fn into_line(self) -> LogLine {
        let Entry { node, record, id } = self;
        LogLine {
            time: time_ns(record.at_ns),
            node: node.0,
            instance: record.instance.map(|instance| instance.to_string()),
            stream: record.stream.name().to_owned(),
            text: record.text,
            id: id.map(|id| id.to_string()),
            skipped: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const INSTANCE: InstanceId = InstanceId(7);
    const LINES: [&str; 6] = ["WARN slow", "ERROR failed", "  at one", "  at two", "INFO fine", "ERROR late"];

    fn id(stream: &str, time_ns: u64) -> LogId {
        LogId { instance: INSTANCE.to_string(), stream: stream.into(), time_ns, index: 0 }
    }

    /// The first of [`LINES`] has the time 1.
    fn selected(filter: Filter) -> Vec<String> {
        let mut selection = Selection::new(filter, None);
        let mut lines = Vec::new();
        let after_ns = selection.resume_times().remove(&INSTANCE).unwrap_or_default();
        for (at_ns, text) in (1_u64..).zip(LINES).filter(|(at_ns, _)| *at_ns > after_ns) {
            let record = Record {
                at_ns,
                instance: Some(INSTANCE),
                stream: Source::Stderr,
                text: text.into(),
                host: None,
            };
            let entry = Entry { node: NodeId(1), record, id: Some(id("stderr", at_ns)) };
            lines.extend(selection.take(entry).now_or_never().unwrap());
        }
        lines.into_iter().chain(selection.end_of_existing()).map(|line| line.text).collect()
    }

    #[test]
    fn time_and_level_apply_before_the_tail_the_search_and_the_cursor() {
        let errors = || Filter { level: Some(LogLevel::Error), until_ns: Some(6), ..Filter::default() };
        assert_eq!(selected(errors()), ["ERROR failed", "  at one", "  at two"]);
        assert_eq!(selected(Filter { tail: Some(1), ..errors() }), ["  at two"]);
        assert_eq!(selected(Filter { search: Some("one".into()), ..errors() }), ["  at one"]);
        let mut after = LogCursor::default();
        assert!(after.admit(id("stdout", 3)) && after.admit(id("stderr", 3)));
        assert_eq!(selected(Filter { after, ..errors() }), ["  at two"]);
    }
}
