//! Evaluates cron patterns in time zones.
//!
//! A time that a clock change skips is due right after the change. A time that a clock change repeats is due once, but
//! patterns with `*` or steps, such as `*/30 * * * *`, follow real time.

mod spelling;

use std::fmt::Display;
use std::sync::LazyLock;

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::ZonedDateTime;
use jiff::tz::TimeZone;
use muster_core::calls::Rule;
use muster_core::functions::InvalidSpec;
use muster_core::units::{Millis, Timestamp};

static PARSER: LazyLock<CronParser> = LazyLock::new(|| {
    let parser = CronParser::builder().seconds(Seconds::Optional).year(Year::Disallowed);
    parser.fixed_time_rule(FixedTimeRule::NoWildcard).build()
});

/// A parsed rule.
#[derive(Debug)]
pub struct CronSchedule {
    times: Times,
    time_zone: TimeZone,
}

#[derive(Debug)]
enum Times {
    Pattern(Box<Cron>),
    /// The multiples of this since 1970, so that the times do not depend on when the schedule was deployed.
    Every(Millis),
}

fn invalid(field: &str, problem: String) -> InvalidSpec {
    InvalidSpec { field: format!("schedules.{field}"), problem }
}

impl CronSchedule {
    /// Parses a stored rule.
    ///
    /// # Errors
    /// Names the field of a schedule that is invalid.
    pub fn parse(rule: &Rule) -> Result<Self, InvalidSpec> {
        let (prefix, pattern) = spelling::split_time_zone(&rule.cron);
        let wrong =
            |why: &dyn Display| invalid("cron", format!("`{}` is not a cron pattern: {why}", rule.cron));
        let times = match spelling::interval(pattern) {
            Some(interval) => Times::Every(interval.map_err(|why| wrong(&why))?),
            None => Times::Pattern(Box::new(
                PARSER.parse(&spelling::standard(pattern)).map_err(|why| wrong(&why))?,
            )),
        };
        let (field, name) = prefix.map_or(("time_zone", rule.time_zone.as_str()), |name| ("cron", name));
        if name != rule.time_zone && rule.time_zone != "UTC" {
            let problem = format!("is `{}`, but `cron` names `{name}`: set only one", rule.time_zone);
            return Err(invalid("time_zone", problem));
        }
        let time_zone = TimeZone::get(name).map_err(|_| {
            invalid(field, format!("`{name}` is not a time zone: expected a name like `Europe/Berlin`"))
        })?;
        Ok(CronSchedule { times, time_zone })
    }

    /// Checks a rule that is being deployed. Stored rules keep their meaning, even if this refuses them.
    ///
    /// # Errors
    /// If the rule is invalid, is never due, or does not mean what it seems to.
    pub fn check(rule: &Rule) -> Result<(), InvalidSpec> {
        let is_never_due = CronSchedule::parse(rule)?.next(Timestamp(0)).is_none();
        let problem = match spelling::oversized_step(spelling::split_time_zone(&rule.cron).1) {
            Some(problem) => problem,
            None if is_never_due => "is never due: no date matches it".to_owned(),
            None => return Ok(()),
        };
        Err(invalid("cron", format!("`{}` {problem}", rule.cron)))
    }

    /// The name of the time zone in which a rule is evaluated.
    pub fn time_zone_of(rule: &Rule) -> &str {
        spelling::split_time_zone(&rule.cron).0.unwrap_or(&rule.time_zone)
    }

    /// The first due time after `after`. `None`: there is no other.
    pub fn next(&self, after: Timestamp) -> Option<Timestamp> {
        match &self.times {
            Times::Pattern(cron) => self.find(after, |after| cron.find_next_occurrence(after, false).ok()),
            Times::Every(interval) => Some(self.last(after)? + *interval),
        }
    }

    /// The last due time until `until`.
    pub fn last(&self, until: Timestamp) -> Option<Timestamp> {
        match &self.times {
            Times::Pattern(cron) => self.find(until, |until| cron.find_previous_occurrence(until, true).ok()),
            Times::Every(interval) => Some(Timestamp(until.0 - until.0 % interval.0)),
        }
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
            ("0/15 * * * *", "UTC", "2026-01-01T00:40:00Z", ["01-01T00:45", "01-01T01:00"]),
            ("5/20 * * * *", "UTC", "2026-01-01T00:30:00Z", ["01-01T00:45", "01-01T01:05"]),
            ("0/30 * * * *", "America/New_York", "2026-11-01T05:30:00Z", ["11-01T06:00", "11-01T06:30"]),
            ("0 9 * * 7-1", "UTC", "2026-01-04T10:00:00Z", ["01-05T09:00", "01-11T09:00"]),
            ("0 9 * * FRI-MON", "UTC", "2026-01-04T10:00:00Z", ["01-05T09:00", "01-09T09:00"]),
            ("0 9 * * sat-sun", "UTC", "2026-01-03T10:00:00Z", ["01-04T09:00", "01-10T09:00"]),
            ("0 22-1 * * *", "UTC", "2026-01-01T00:30:00Z", ["01-01T01:00", "01-01T22:00"]),
            ("0 0 1 NOV-FEB *", "UTC", "2026-01-15T00:00:00Z", ["02-01T00:00", "11-01T00:00"]),
            ("@every 90m", "UTC", "2026-01-01T00:00:00Z", ["01-01T01:30", "01-01T03:00"]),
            (
                "CRON_TZ=Europe/Berlin 0 6 * * *",
                "UTC",
                "2026-01-01T00:00:00Z",
                ["01-01T05:00", "01-02T05:00"],
            ),
            ("TZ=Asia/Tokyo @daily", "Asia/Tokyo", "2026-01-01T00:00:00Z", ["01-01T15:00", "01-02T15:00"]),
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
            ("CRON_TZ=Berlin * * * * *", "UTC", "schedules.cron"),
            ("CRON_TZ=Asia/Tokyo * * * * *", "Europe/Berlin", "schedules.time_zone"),
            ("CRON_TZ=UTC", "UTC", "schedules.cron"),
            ("@every", "UTC", "schedules.cron"),
            ("@every 1.5d", "UTC", "schedules.cron"),
            ("@every 0s", "UTC", "schedules.cron"),
            ("@every 1500ms", "UTC", "schedules.cron"),
            ("0/0 * * * *", "UTC", "schedules.cron"),
            ("70/5 * * * *", "UTC", "schedules.cron"),
            ("70-5 * * * *", "UTC", "schedules.cron"),
        ] {
            assert_eq!(times(cron, zone).unwrap_err().field, field);
        }
    }

    #[test]
    fn a_step_beyond_its_field_is_refused_unless_it_is_stored() {
        let check = |cron: &str| CronSchedule::check(&Rule { cron: cron.into(), time_zone: "UTC".into() });
        for (cron, hint) in [
            ("*/90 * * * *", "`@every 90m`"),
            ("0/90 * * * * *", "`@every 90s`"),
            ("0 */36 * * *", "`@every 36h`"),
            ("CRON_TZ=UTC 0 0 */45 * *", "`@every 45d`"),
            ("0 0 * * */14", "`@every 14d`"),
            ("0 0 1 */18 *", "12 months"),
        ] {
            let problem = check(cron).unwrap_err().problem;
            assert!(problem.contains(hint), "{problem}");
        }
        for cron in ["*/60 * * * *", "0 */24 * * *", "*/45 * * * *", "0 0 L * *", "0 0 * * 5#2", "@every 90m"]
        {
            assert_eq!(check(cron), Ok(()));
        }
        assert_eq!(times("*/90 * * * *", "UTC").unwrap().next(Timestamp(0)), Some(Timestamp(3_600_000)));
    }
}
