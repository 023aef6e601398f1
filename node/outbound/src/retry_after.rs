//! The header `Retry-After` (RFC 9110, 10.2.3).

use std::num::IntErrorKind;
use std::time::{Duration, SystemTime};

use http::header::{DATE, HeaderMap, RETRY_AFTER};
use httpdate::parse_http_date;

/// 68 years: callers can add it to a time without overflow.
const PAUSE_MAX: Duration = Duration::from_secs(1 << 31);

/// The pause that a response asks for, at most 68 years. `None` if the header is missing or invalid.
///
/// A date counts from the response's `Date`, because the server's clock may differ from this one. A past date is zero.
pub fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    pause(headers, SystemTime::now)
}

fn pause(headers: &HeaderMap, now: fn() -> SystemTime) -> Option<Duration> {
    let text = |name| headers.get(name)?.to_str().ok().map(str::trim);
    let asked = text(RETRY_AFTER)?;
    let pause = match asked.parse::<u64>() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(error)
            if *error.kind() == IntErrorKind::PosOverflow
                && asked.bytes().all(|byte| byte.is_ascii_digit()) =>
        {
            PAUSE_MAX
        }
        Err(_) => {
            let sent = text(DATE).and_then(|date| parse_http_date(date).ok()).unwrap_or_else(now);
            parse_http_date(asked).ok()?.duration_since(sent).unwrap_or_default()
        }
    };
    Some(pause.min(PAUSE_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_seconds_or_a_date() {
        // 2001-09-09 01:46:40
        let now = || SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000);
        for (asked, date, seconds) in [
            ("600", "", Some(600)),
            ("0", "", Some(0)),
            (" 007\t", "", Some(7)),
            ("+5", "", Some(5)),
            ("18446744073709551615", "", Some(1 << 31)),
            ("99999999999999999999999", "", Some(1 << 31)),
            ("Sun, 09 Sep 2001 01:47:40 GMT", "", Some(60)),
            ("Sunday, 09-Sep-01 01:47:40 GMT", "", Some(60)),
            ("Sun Sep  9 01:47:40 2001", "today", Some(60)),
            ("Sun, 09 Sep 2001 01:47:40 GMT", "Sun, 09 Sep 2001 01:47:30 GMT", Some(10)),
            ("Sun, 09 Sep 2001 01:00:00 GMT", "", Some(0)),
            ("Fri, 31 Dec 9999 23:59:59 GMT", "", Some(1 << 31)),
            ("99999999999999999999999x", "", None),
            ("-1", "", None),
            ("1.5", "", None),
            ("soon", "", None),
            ("", "", None),
        ] {
            let headers =
                HeaderMap::from_iter([(RETRY_AFTER, asked.parse().unwrap()), (DATE, date.parse().unwrap())]);
            assert_eq!(pause(&headers, now), seconds.map(Duration::from_secs), "{asked}");
        }
        assert_eq!(retry_after(&HeaderMap::new()), None);
    }
}
