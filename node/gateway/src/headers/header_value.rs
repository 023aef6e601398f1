//! Makes the values of headers without an allocation for each: they share a block of memory that belongs to the thread.

use std::cell::RefCell;

use bytes::BytesMut;
use http::HeaderValue;
use muster_http1::HeaderLines;

/// Small, because one value keeps its whole block in memory.
const BLOCK_BYTES: usize = 8192;
/// Enough for the lines that most requests get.
const LINES_BYTES: usize = 448;

/// `None` if a header cannot have the value.
pub(crate) fn new(text: &str) -> Option<HeaderValue> {
    let mut value = buffer(text.len());
    value.extend_from_slice(text.as_bytes());
    HeaderValue::from_maybe_shared(value.freeze()).ok()
}

/// For names, ids and numbers.
pub(crate) fn printable(text: &str) -> HeaderValue {
    new(text).expect("names, ids and numbers are printable ASCII")
}

pub(crate) fn lines() -> HeaderLines {
    HeaderLines::new(buffer(LINES_BYTES))
}

fn buffer(bytes: usize) -> BytesMut {
    thread_local! {
        static BLOCK: RefCell<BytesMut> = RefCell::default();
    }
    BLOCK.with_borrow_mut(|block| {
        if block.capacity() < bytes {
            *block = BytesMut::with_capacity(BLOCK_BYTES.max(bytes));
        }
        let rest = block.split_off(bytes);
        std::mem::replace(block, rest)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_do_not_mix() {
        assert_eq!(new("a\nb"), None);
        let long = "x".repeat(2 * BLOCK_BYTES);
        let values = ["7", &long, "", "ab"].map(new);
        assert_eq!(values.map(|value| value.unwrap()), ["7", &long, "", "ab"]);
    }
}
