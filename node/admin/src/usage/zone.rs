//! The days and months of a time zone. The ledger knows only UTC, so each is read as a range of its own.

use jiff::civil::{Date, DateTime, date};
use jiff::tz::TimeZone;
use muster_core::ledger::{Granularity, Period};
use muster_core::units::{Day, Timestamp};
use muster_problem::ApiError;
use muster_util::time::parse_time;

const EPOCH: Date = date(1970, 1, 1);

pub(super) struct Zone(TimeZone);

impl Zone {
    pub(super) fn named(name: &str) -> Result<Zone, ApiError> {
        let unknown =
            |_| format!("`time_zone`: `{name:.60}` is not a time zone: expected a name like `Europe/Berlin`");
        TimeZone::get(name).map(Zone).map_err(unknown).map_err(ApiError::invalid_query)
    }

    /// A date, or a time without an offset, is one of this zone.
    pub(super) fn parse(&self, field: &str, text: &str) -> Result<Timestamp, String> {
        parse_time(field, &self.with_offset(text).unwrap_or_else(|| text.to_owned()))
    }

    /// The local day or month that a time is in, and when the next one begins.
    pub(super) fn period_at(&self, at: Timestamp, grain: Granularity) -> Option<(Period, Timestamp)> {
        let at = jiff::Timestamp::from_millisecond(at.0.try_into().ok()?).ok()?;
        let local = self.0.to_datetime(at).date();
        let day = Day((local.duration_since(EPOCH).as_hours() / 24).try_into().ok()?);
        let (period, last) = match grain {
            Granularity::Month => (Period::Month(day.month()), local.last_of_month()),
            _ => (Period::Day(day), local),
        };
        let next = self.0.to_timestamp(last.tomorrow().ok()?.into()).ok()?;
        Some((period, Timestamp(next.as_millisecond().try_into().ok()?)))
    }

    /// When a local day or month begins, in RFC 3339 with the zone's offset.
    pub(super) fn start_of(&self, period: Period) -> Option<String> {
        self.with_offset(&muster_util::time::date(period.start()))
    }

    fn with_offset(&self, local: &str) -> Option<String> {
        if local.parse::<jiff::Timestamp>().is_ok() {
            return None;
        }
        let time: DateTime = local.parse().ok()?;
        let at = self.0.to_timestamp(time).ok()?;
        Some(format!("{:.3}", at.display_with_offset(self.0.to_offset(at))))
    }
}
