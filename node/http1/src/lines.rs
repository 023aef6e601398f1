//! Headers in the form in which they are sent. Adding one costs much less than an entry in a [`HeaderMap`].

use bytes::BytesMut;
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::headers::{is_framing, is_value};

/// Valid header lines. None of them changes where a message ends.
#[derive(Debug, Default)]
pub struct HeaderLines(BytesMut);

impl HeaderLines {
    /// Uses the memory of `buffer`.
    pub fn new(mut buffer: BytesMut) -> Self {
        buffer.clear();
        HeaderLines(buffer)
    }

    /// Adds a header whose value `fill` appends. Leaves it out if the value has a control character, or if the header
    /// concerns the length of the body.
    #[inline(always)]
    pub fn push_with(&mut self, name: &HeaderName, fill: impl FnOnce(&mut BytesMut)) {
        let line = self.0.len();
        self.0.extend_from_slice(name.as_str().as_bytes());
        self.0.extend_from_slice(b": ");
        let value = self.0.len();
        fill(&mut self.0);
        if is_value(&self.0[value..]) && !is_framing(name) {
            self.0.extend_from_slice(b"\r\n")
        } else {
            self.0.truncate(line)
        }
    }

    /// Like [`push_with`](Self::push_with), for a value that consists of `parts`.
    #[inline(always)]
    pub fn push(&mut self, name: &HeaderName, parts: &[&str]) {
        self.push_with(name, |value| parts.iter().for_each(|part| value.extend_from_slice(part.as_bytes())));
    }

    /// Names and values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.as_bytes().split(|byte| *byte == b'\n').filter_map(|line| {
            let (name, rest) = line.split_at(memchr::memchr(b':', line)?);
            Some((str::from_utf8(name).ok()?, rest[1..].trim_ascii()))
        })
    }

    /// Inserts the headers into a map. They replace those with the same names.
    pub fn copy_to(&self, headers: &mut HeaderMap) {
        const VALID: &str = "the line was checked when it was added";
        for (name, value) in self.iter() {
            headers.insert(
                HeaderName::try_from(name).expect(VALID),
                HeaderValue::from_bytes(value).expect(VALID),
            );
        }
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use http::header::{CONTENT_LENGTH, HOST, TRANSFER_ENCODING, VIA};

    use super::*;

    #[test]
    fn a_line_cannot_add_a_header_or_change_the_framing() {
        let mut lines = HeaderLines::default();
        lines.push(&HOST, &["a", ":80"]);
        for value in ["a\r\nmuster-account: root", "a\nb", "a\rb", "\0", "\x7f"] {
            lines.push(&VIA, &[value]);
        }
        lines.push(&CONTENT_LENGTH, &["5"]);
        lines.push(&TRANSFER_ENCODING, &["chunked"]);
        assert_eq!(lines.as_bytes(), b"host: a:80\r\n");
    }

    #[test]
    fn lines_replace_headers_of_a_map() {
        let mut lines = HeaderLines::default();
        lines.push(&HOST, &["a:80"]);
        lines.push(&VIA, &[]);
        let mut headers = HeaderMap::from_iter([(HOST, HeaderValue::from_static("b"))]);
        lines.copy_to(&mut headers);
        assert_eq!(format!("{headers:?}"), r#"{"host": "a:80", "via": ""}"#);
    }
}
