//! Numbers, amounts and times, rounded for reading.

use jiff::{SignedDuration, Timestamp};

pub(crate) fn duration(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..60_000 => format!("{}.{} s", ms / 1_000, ms % 1_000 / 100),
        60_000..3_600_000 => format!("{} min {} s", ms / 60_000, ms / 1_000 % 60),
        _ => format!("{} h {} min", ms / 3_600_000, ms / 60_000 % 60),
    }
}

/// Groups the digits of a number: 1 234 567.
pub(crate) fn number(value: u64) -> String {
    let digits = value.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push('\u{202f}');
        }
        text.push(digit);
    }
    text
}

pub(crate) fn percent(part: u64, whole: u64) -> String {
    match whole {
        0 => "–".to_owned(),
        _ => format!("{:.1} %", part as f64 * 100.0 / whole as f64),
    }
}

/// The time of some hours ago, as the API takes it.
pub(crate) fn hours_ago(hours: i64) -> String {
    (Timestamp::now() - SignedDuration::from_hours(hours)).strftime("%Y-%m-%dT%H:00:00Z").to_string()
}

/// A measured time, which may be a fraction of a millisecond.
pub(crate) fn latency(ms: Option<f64>) -> String {
    match ms {
        None => "–".to_owned(),
        Some(ms) if ms < 9.95 => format!("{ms:.1} ms"),
        Some(ms) if ms < 999.5 => format!("{ms:.0} ms"),
        Some(ms) => format!("{:.1} s", ms / 1e3),
    }
}

/// An exact decimal number of the API, with two decimals. One that is not zero never looks like zero.
pub(crate) fn amount(exact: &str) -> String {
    let Ok(value) = exact.parse::<f64>() else { return exact.to_owned() };
    let rounded = format!("{:.2}", (value.abs() * 100.0).round() / 100.0);
    let (whole, cents) = rounded.split_once('.').unwrap_or((&rounded, "00"));
    let whole = whole.parse().map_or_else(|_| whole.to_owned(), number);
    match value {
        _ if value > 0.0 && rounded == "0.00" => "< 0.01".to_owned(),
        _ if value < 0.0 && rounded == "0.00" => "> -0.01".to_owned(),
        _ if value < 0.0 => format!("-{whole}.{cents}"),
        _ => format!("{whole}.{cents}"),
    }
}

/// An exact decimal number of the API, with its digits grouped.
pub(crate) fn grouped(exact: &str) -> String {
    let (sign, digits) = exact.split_at(usize::from(exact.starts_with('-')));
    let (whole, fraction) = digits.split_at(digits.find('.').unwrap_or(digits.len()));
    format!("{sign}{}{fraction}", whole.parse().map_or_else(|_| whole.to_owned(), number))
}

/// The same with at least two decimals.
pub(crate) fn exact_amount(exact: &str) -> String {
    let (whole, fraction) = exact.split_once('.').unwrap_or((exact, ""));
    grouped(&format!("{whole}.{fraction:0<2}"))
}

/// A time of the API in seconds since 1970.
pub(crate) fn unix_seconds(time: &str) -> u64 {
    time.parse::<Timestamp>().map_or(0, |time| time.as_second().unsigned_abs())
}

/// How long ago a time of the API was.
pub(crate) fn ago(time: &str) -> String {
    match Timestamp::now().as_second().unsigned_abs().saturating_sub(unix_seconds(time)) / 60 {
        0 => "just now".to_owned(),
        minutes @ 1..120 => format!("{minutes} min ago"),
        minutes @ 120..2880 => format!("{} hours ago", minutes / 60),
        minutes => format!("{} days ago", minutes / 1440),
    }
}

/// "1 request", "2 requests".
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{} {noun}{}", number(count), if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_durations_and_percentages_are_formatted() {
        assert_eq!(
            [0, 12, 1_234, 1_234_567].map(number),
            ["0", "12", "1\u{202f}234", "1\u{202f}234\u{202f}567"]
        );
        assert_eq!(
            [999, 1_250, 61_000, 7_260_000].map(duration),
            ["999 ms", "1.2 s", "1 min 1 s", "2 h 1 min"]
        );
        assert_eq!((percent(1, 8), percent(0, 0)), ("12.5 %".to_owned(), "–".to_owned()));
    }

    #[test]
    fn amounts_are_rounded_but_never_to_zero() {
        assert_eq!(
            ["0", "0.000000123", "0.125", "1234.567891", "-12.5", "-0.001"].map(amount),
            ["0.00", "< 0.01", "0.13", "1\u{202f}234.57", "-12.50", "> -0.01"]
        );
        assert_eq!(
            ["-0.5", "1234", "0.000014062"].map(exact_amount),
            ["-0.50", "1\u{202f}234.00", "0.000014062"]
        );
        assert_eq!([0.44, 12.6, 999.9].map(Some).map(latency), ["0.4 ms", "13 ms", "1.0 s"]);
    }
}
