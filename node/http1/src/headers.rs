//! Rules for headers that hold in requests, answers and trailers.

use http::header::{
    CONNECTION, CONTENT_LENGTH, HeaderMap, HeaderName, HeaderValue, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION,
    TE, TRANSFER_ENCODING, UPGRADE,
};

const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");
const PROXY_CONNECTION: HeaderName = HeaderName::from_static("proxy-connection");

pub(crate) fn write_header(name: &HeaderName, value: &[u8], output: &mut Vec<u8>) {
    output.extend_from_slice(name.as_str().as_bytes());
    output.extend_from_slice(b": ");
    output.extend_from_slice(value);
    output.extend_from_slice(b"\r\n");
}

/// Whether a header can have this value.
pub(crate) fn is_value(value: &[u8]) -> bool {
    let is_plain = |last: &[u8; 8]| has_no_control(last) && value.as_chunks().0.iter().all(has_no_control);
    value.last_chunk().is_some_and(is_plain)
        || value.iter().all(|byte| !byte.is_ascii_control() || *byte == b'\t')
}

/// Checks eight bytes at once: subtracting a limit from a smaller byte sets its highest bit.
fn has_no_control(bytes: &[u8; 8]) -> bool {
    let each = |byte| u64::from_ne_bytes([byte; 8]);
    let below = |word: u64, limit| word.wrapping_sub(each(limit)) & !word & each(0x80);
    let word = u64::from_ne_bytes(*bytes);
    (below(word, b' ') | below(word ^ each(0x7f), 1)) == 0
}

#[inline]
pub(crate) fn is_framing(name: &HeaderName) -> bool {
    matches!(*name, CONTENT_LENGTH | TRANSFER_ENCODING)
}

/// Whether a header concerns one connection only. `Transfer-Encoding`, which concerns the body too, is not among them.
#[inline]
pub fn is_hop_by_hop(name: &HeaderName) -> bool {
    matches!(*name, CONNECTION | TE | UPGRADE | PROXY_AUTHENTICATE | PROXY_AUTHORIZATION)
        || *name == KEEP_ALIVE
        || *name == PROXY_CONNECTION
}

/// Whether `Connection` says that a header concerns this connection only.
pub(crate) fn is_named_in_connection(headers: &HeaderMap, name: &HeaderName) -> bool {
    let name = name.as_str().as_bytes();
    headers.get_all(CONNECTION).iter().any(|value: &HeaderValue| has_token(value.as_bytes(), name))
}

/// Whether a list separated by commas has a word.
pub(crate) fn has_token(list: &[u8], token: &[u8]) -> bool {
    list.split(|byte| *byte == b',').any(|word| word.trim_ascii().eq_ignore_ascii_case(token))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_byte_is_checked_at_each_position() {
        for (length, at) in (1..20).flat_map(|length| (0..length).map(move |at| (length, at))) {
            for byte in 0..=u8::MAX {
                let mut value = vec![b' '; length];
                value[at] = byte;
                assert_eq!(is_value(&value), HeaderValue::from_bytes(&value).is_ok(), "{value:?}");
            }
        }
    }
}
