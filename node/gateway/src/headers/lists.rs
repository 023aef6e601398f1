//! Headers whose value is a list with commas.

use http::header::{HeaderMap, HeaderName, HeaderValue};

/// Adds items to a header, and leaves it on one line. nginx 1.22 reads only the last line of `Vary`, so a second one would make it
/// give one caller's response to another.
pub(crate) fn add_items(headers: &mut HeaderMap, name: HeaderName, items: &'static str) {
    let mut line = Vec::new();
    for earlier in headers.get_all(&name) {
        line.extend_from_slice(earlier.as_bytes());
        line.extend_from_slice(b", ");
    }
    let value = if line.is_empty() {
        HeaderValue::from_static(items)
    } else {
        line.extend_from_slice(items.as_bytes());
        HeaderValue::from_bytes(&line).expect("its parts are valid values")
    };
    headers.insert(name, value);
}
