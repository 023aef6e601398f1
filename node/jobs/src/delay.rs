//! The headers that make an async invocation begin later.

use http::{HeaderMap, HeaderName};
use muster_api::headers::{DELAY, NOT_BEFORE};
use muster_core::calls::DELAY_MAX;
use muster_core::units::Timestamp;
use muster_util::time::{parse_duration, parse_time};

pub(crate) fn is_requested(headers: &HeaderMap) -> bool {
    static NAMES: [HeaderName; 2] = [HeaderName::from_static(DELAY), HeaderName::from_static(NOT_BEFORE)];
    NAMES.iter().any(|name| headers.contains_key(name))
}

/// The earliest start of a request. `None`: at once, also for a time that has passed.
pub(crate) fn not_before(headers: &HeaderMap, now: Timestamp) -> Result<Option<Timestamp>, String> {
    let texts = |name| headers.get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes()));
    let delays: Vec<_> = texts(DELAY).collect();
    let times: Vec<_> = texts(NOT_BEFORE).collect();
    let (field, start) = match (&delays[..], &times[..]) {
        ([], []) => return Ok(None),
        ([delay], []) => {
            let wrong = || format!("`Muster-Delay`: `{delay}` is not a duration such as 90s, 2h or 7d");
            ("Muster-Delay", now + parse_duration(delay).ok_or_else(wrong)?)
        }
        ([], [time]) => ("Muster-Not-Before", parse_time("Muster-Not-Before", time)?),
        _ => return Err("send only one `Muster-Delay` or one `Muster-Not-Before`".to_owned()),
    };
    if start.since(now) <= DELAY_MAX {
        Ok(Some(start).filter(|start| *start > now))
    } else {
        Err(format!("`{field}`: an invocation must begin within 366 days"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_and_start_times() {
        // 2026-11-23T09:00:00Z
        let now = Timestamp(1_795_424_400_000);
        for (sent, expected) in [
            (&[][..], Ok(None)),
            (&[(DELAY, "90s")], Ok(Some(90_000))),
            (&[(DELAY, "90")], Ok(Some(90_000))),
            (&[(DELAY, "1h30m")], Ok(Some(5_400_000))),
            (&[(DELAY, "500ms")], Ok(Some(500))),
            (&[(DELAY, "366d")], Ok(Some(DELAY_MAX.0))),
            (&[(DELAY, "0s")], Ok(None)),
            (&[(NOT_BEFORE, "2026-11-23T10:00:01+01:00")], Ok(Some(1_000))),
            (&[(NOT_BEFORE, "2026-11-23T08:00:00Z")], Ok(None)),
            (&[(DELAY, "367d")], Err("366 days")),
            (&[(DELAY, "-5s")], Err("not a duration")),
            (&[(DELAY, "")], Err("not a duration")),
            (&[(DELAY, "99999999999999999999")], Err("not a duration")),
            (&[(NOT_BEFORE, "tomorrow")], Err("RFC 3339")),
            (&[(NOT_BEFORE, "2026-11-23T10:00:00")], Err("RFC 3339")),
            (&[(NOT_BEFORE, "9999-01-01T00:00:00Z")], Err("366 days")),
            (&[(DELAY, "1s"), (DELAY, "2s")], Err("only one")),
            (&[(DELAY, "1s"), (NOT_BEFORE, "2026-11-24T00:00:00Z")], Err("only one")),
        ] {
            let headers =
                sent.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
            match (not_before(&headers, now), expected) {
                (Ok(start), Ok(later)) => {
                    assert_eq!(start.map(|start| start.since(now).0), later, "{sent:?}")
                }
                (Err(error), Err(part)) => assert!(error.contains(part), "{sent:?}: {error}"),
                (found, _) => panic!("{sent:?}: {found:?}"),
            }
        }
    }
}
