//! Where a reader is in the output of one host.
//!
//! Engines and hosts can only continue after a time, which does not identify a line. So the output is opened again
//! somewhat earlier, and the lines that were read already are recognized by their ids.

use std::collections::BTreeMap;

use muster_api::{LogCursor, LogId, LogNumbering};
use muster_core::ids::InstanceId;

use super::record::{Record, Source};

/// How much earlier than a line of one stream the first line of the other may be, if it arrives after it.
const STREAMS_APART_NS: u64 = 1_000_000_000;

#[derive(Debug, Default)]
pub struct Place {
    numbering: LogNumbering,
    cursor: LogCursor,
}

impl Place {
    /// The id of the next line of an instance. `None` if it was read before the output was opened again.
    pub fn admit(&mut self, instance: InstanceId, record: &Record) -> Option<LogId> {
        let id = self.numbering.id(instance.to_string(), record.stream.name().to_owned(), record.at_ns);
        self.cursor.admit(id.clone()).then_some(id)
    }

    /// Prepares to open the output of one instance again. Returns the time after which to read, if there was a line.
    pub fn reopen(&mut self, instance: InstanceId) -> Option<u64> {
        self.numbering.restart(&instance.to_string());
        resume_times(&self.cursor).remove(&instance)
    }

    /// The same for all instances.
    pub(super) fn reopen_all(&mut self) -> BTreeMap<InstanceId, u64> {
        self.numbering = LogNumbering::default();
        resume_times(&self.cursor)
    }
}

/// For each instance, a time up to which a reader with this cursor has all lines.
pub(super) fn resume_times(cursor: &LogCursor) -> BTreeMap<InstanceId, u64> {
    let mut times = BTreeMap::<InstanceId, Vec<u64>>::new();
    // A message from Muster may have the present time, while older lines are still unread.
    for id in cursor.ids().into_iter().filter(|id| id.stream != Source::Muster.name()) {
        if let Ok(instance) = id.instance.parse() {
            times.entry(instance).or_default().push(id.time_ns);
        }
    }
    let resume = |times: Vec<u64>| match times[..] {
        [one, other] => one.min(other).saturating_sub(1),
        _ => times[0].saturating_sub(STREAMS_APART_NS),
    };
    times.into_iter().map(|(instance, times)| (instance, resume(times))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_line_is_lost_or_repeated_wherever_the_output_is_opened_again() {
        const S: u64 = 10_000_000_000;
        let instance = InstanceId(7);
        // As Docker has them: the pieces of a line have the time of the first, and the streams overtake each other.
        let lines = [
            (Source::Stdout, S),
            (Source::Stdout, 2 * S),
            (Source::Stderr, 2 * S - 5),
            (Source::Stdout, 2 * S),
            (Source::Muster, 9 * S),
            (Source::Stderr, 5 * S),
            (Source::Stdout, 2 * S),
            (Source::Stdout, 6 * S),
        ];
        let records: Vec<_> = (lines.into_iter().enumerate())
            .map(|(n, (stream, at_ns))| Record {
                at_ns,
                instance: Some(instance),
                stream,
                text: n.to_string(),
                host: None,
            })
            .collect();
        for cut in 0..=records.len() {
            let mut place = Place::default();
            let mut read: Vec<_> =
                records[..cut].iter().filter(|one| place.admit(instance, one).is_some()).collect();
            let after = place.reopen(instance).unwrap_or_default();
            read.extend(
                records.iter().filter(|one| one.at_ns > after && place.admit(instance, one).is_some()),
            );
            assert_eq!(read, records.iter().collect::<Vec<_>>(), "cut after {cut}");
        }
    }
}
