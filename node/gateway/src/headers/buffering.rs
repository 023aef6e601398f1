//! Keeps a reverse proxy from holding back the events of a stream. By default, nginx waits until a buffer is full.

use http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};

const BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");
/// Media types whose readers act on each event.
const STREAMS: [&str; 3] = ["text/event-stream", muster_api::NDJSON, "application/jsonl"];

/// Tells nginx to pass the response on as it arrives, unless the response says otherwise.
pub fn forbid_buffering(response: &mut HeaderMap) {
    response.entry(BUFFERING).or_insert(HeaderValue::from_static("no"));
}

/// Other responses of functions stay buffered, because nginx caches only those.
pub(crate) fn mark_stream(response: &mut HeaderMap) {
    let kind = response.get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
    let is =
        |name: &&str| kind.get(..name.len()).is_some_and(|start| start.eq_ignore_ascii_case(name.as_bytes()));
    if STREAMS.iter().any(is) {
        forbid_buffering(response);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_marked_unless_the_function_has_decided() {
        for (kind, own, expected) in [
            ("Text/Event-Stream; charset=utf-8", None, Some("no")),
            ("application/x-ndjson", None, Some("no")),
            ("text/event-stream", Some("yes"), Some("yes")),
            ("application/json", None, None),
        ] {
            let mut headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(kind))]);
            headers.extend(own.map(|own| (BUFFERING, HeaderValue::from_static(own))));
            mark_stream(&mut headers);
            assert_eq!(headers.get(BUFFERING).map(|value| value.to_str().unwrap()), expected, "{kind}");
        }
    }
}
