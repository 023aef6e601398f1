//! Evaluates cron patterns in time zones.
//!
//! A time that a clock change skips is due right after the change. A time that a clock change repeats is due once, but
//! patterns with `*` or steps, such as `*/30 * * * *`, follow real time.

use std::sync::LazyLock;

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::ZonedDateTime;
use jiff::tz::TimeZone;
use muster_core::calls::Rule;
use muster_core::functions::InvalidSpec;
use muster_core::units::Timestamp;

static PARSER: LazyLock<CronParser> = LazyLock::new(|| {
    let parser = CronParser::builder().seconds(Seconds::Optional).year(Year::Disallowed);
    parser.fixed_time_rule(FixedTimeRule::NoWildcard).build()
});

/// A parsed rule.
#[derive(Debug)]
pub struct CronSchedule {
    cron: Cron,
    time_zone: TimeZone,
}

impl CronSchedule {
    /// # Errors
    /// Names the field of a schedule that is invalid.
    pub fn parse(rule: &Rule) -> Result<Self, InvalidSpec> {
        let invalid = |field: &str, problem| InvalidSpec { field: format!("schedules.{field}"), problem };
        let cron = PARSER
            .parse(&rule.cron)
            .map_err(|error| invalid("cron", format!("`{}` is not a cron pattern: {error}", rule.cron)))?;
        let time_zone = TimeZone::get(&rule.time_zone).map_err(|_| {
            let problem =
                format!("`{}` is not a time zone: expected a name like `Europe/Berlin`", rule.time_zone);
            invalid("time_zone", problem)
        })?;
        Ok(CronSchedule { cron, time_zone })
    }

    /// The first due time after `after`. `None`: there is no other.
    pub fn next(&self, after: Timestamp) -> Option<Timestamp> {
        self.find(after, |after| self.cron.find_next_occurrence(after, false).ok())
    }

    /// The last due time until `until`.
    pub fn last(&self, until: Timestamp) -> Option<Timestamp> {
        self.find(until, |until| self.cron.find_previous_occurrence(until, true).ok())
    }

    fn find(
        &self,
        from: Timestamp,
        search: impl Fn(&ZonedDateTime) -> Option<ZonedDateTime>,
    ) -> Option<Timestamp> {
        let from = jiff::Timestamp::from_millisecond(i64::try_from(from.0).ok()?).ok()?;
        let found = search(&from.to_zoned_datetime(self.time_zone.clone()))?;
        u64::try_from(found.timestamp().as_millisecond()).ok().map(Timestamp)
    }

    /// The next `count` due times.
    pub fn upcoming(&self, after: Timestamp, count: usize) -> Vec<Timestamp> {
        std::iter::successors(self.next(after), |last| self.next(*last)).take(count).collect()
    }
}

#[cfg(test)]
mod tests {
    use muster_util::time::time;

    use super::*;

    fn times(cron: &str, time_zone: &str) -> Result<CronSchedule, InvalidSpec> {
        CronSchedule::parse(&Rule { cron: cron.into(), time_zone: time_zone.into() })
    }

    #[test]
    fn due_times_around_clock_changes() {
        for (cron, zone, after, due) in [
            // The hour from 2 to 3 is skipped on 8 March.
            ("30 2 * * *", "America/New_York", "2026-03-08T05:00:00Z", ["03-08T07:00", "03-09T06:30"]),
            ("30 2 * * *", "Europe/Berlin", "2026-03-28T12:00:00Z", ["03-29T01:00", "03-30T00:30"]),
            // The hour from 1 to 2 is repeated on 1 November.
            ("30 1 * * *", "America/New_York", "2026-11-01T04:00:00Z", ["11-01T05:30", "11-02T06:30"]),
            ("30 1,13 * * *", "America/New_York", "2026-11-01T04:00:00Z", ["11-01T05:30", "11-01T18:30"]),
            ("*/30 * * * *", "America/New_York", "2026-11-01T05:30:00Z", ["11-01T06:00", "11-01T06:30"]),
            ("0 12 13 * FRI", "UTC", "2026-02-01T00:00:00Z", ["02-06T12:00", "02-13T12:00"]),
            ("@monthly", "UTC", "2026-01-01T00:00:00Z", ["02-01T00:00", "03-01T00:00"]),
        ] {
            let after: jiff::Timestamp = after.parse().unwrap();
            let after = Timestamp(after.as_millisecond().try_into().unwrap());
            let times = times(cron, zone).unwrap();
            let got = times.upcoming(after, 2);
            for due in &got {
                assert_eq!(times.last(Timestamp(due.0 + 1)), Some(*due), "{cron} in {zone}");
            }
            let want = due.map(|due| format!("2026-{due}:00.000Z"));
            assert_eq!(got.into_iter().map(time).collect::<Vec<_>>(), want, "{cron} in {zone}");
        }
    }

    #[test]
    fn seconds_come_first_and_errors_name_the_field() {
        assert_eq!(
            times("*/2 * * * * *", "UTC").unwrap().upcoming(Timestamp(999), 2),
            [Timestamp(2000), Timestamp(4000)]
        );
        assert_eq!(times("0 0 30 2 *", "UTC").unwrap().next(Timestamp(0)), None);
        for (cron, zone, field) in [
            ("", "UTC", "schedules.cron"),
            ("61 * * * *", "UTC", "schedules.cron"),
            ("* * * * * * 2030", "UTC", "schedules.cron"),
            ("* * * * *", "Berlin", "schedules.time_zone"),
        ] {
            assert_eq!(times(cron, zone).unwrap_err().field, field);
        }
    }
}
