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

/// Whether a header can have this value. Without an early exit, the compiler checks many bytes at once.
pub(crate) fn is_value(value: &[u8]) -> bool {
    value.iter().fold(true, |valid, byte| valid & (*byte >= b' ' && *byte != 0x7f || *byte == b'\t'))
}

pub(crate) fn is_framing(name: &HeaderName) -> bool {
    matches!(*name, CONTENT_LENGTH | TRANSFER_ENCODING)
}

/// Whether a header concerns one connection only. `Transfer-Encoding`, which concerns the body too, is not among them.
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
