//! What the headers of a request ask for.

use http::HeaderMap;
use http::header::{ACCEPT, RANGE};

/// Whether the client asks for a page: it names HTML, or it takes any type for a path that does not look like a file's.
/// Clients that ask for JSON, a style or an image name that type, often with `*/*` after it.
pub(super) fn is_page(headers: &HeaderMap, path: &str) -> bool {
    let lines = headers.get_all(ACCEPT).into_iter().filter_map(|line| line.to_str().ok());
    let mut takes_any = true;
    for item in lines.flat_map(|line| line.split(',')) {
        let item = item.to_ascii_lowercase();
        let mut parts = item.split(';').map(str::trim);
        match parts.next().unwrap_or_default() {
            "text/html" => return !parts.any(is_zero_weight),
            "" | "*/*" | "text/*" => {}
            _ => takes_any = false,
        }
    }
    takes_any && !path.contains('.')
}

/// The `Range` for a file of this length, in the form that `tower-http` understands. `None` if the whole file is sent
/// (RFC 9110, section 14): for several ranges, another unit, a malformed header, or an empty file.
pub(super) fn range(headers: &HeaderMap, length: u64) -> Option<String> {
    let (unit, range) = headers.get(RANGE)?.to_str().ok()?.split_once('=')?;
    if !unit.eq_ignore_ascii_case("bytes") || length == 0 {
        return None;
    }
    Some(match range.trim().split_once('-')? {
        ("", suffix) => format!("bytes=-{}", position(suffix)?.min(length)),
        (first, "") => format!("bytes={}-", position(first)?),
        (first, last) => format!("bytes={}-{}", position(first)?, position(last)?),
    })
}

fn is_zero_weight(parameter: &str) -> bool {
    parameter.strip_prefix("q=").is_some_and(|weight| weight.trim_matches(['0', '.']).is_empty())
}

/// A number may have any length.
fn position(digits: &str) -> Option<u64> {
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| digits.parse().unwrap_or(u64::MAX))
}
