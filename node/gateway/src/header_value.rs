//! Makes the values of headers without an allocation for each: they share a block of memory that belongs to the thread.
//!
//! All functions return `None` if a header cannot have the value.

use std::cell::RefCell;
use std::fmt::{self, Display, Write};

use bytes::BytesMut;
use http::HeaderValue;

/// Small, because one value keeps its whole block in memory.
const BLOCK_BYTES: usize = 4096;
/// Enough for nearly every value.
const ROOM_MIN_BYTES: usize = 128;

pub(crate) fn concat(parts: &[&str]) -> Option<HeaderValue> {
    write(|block| parts.iter().try_for_each(|part| block.write_str(part)))
}

pub(crate) fn display(text: impl Display) -> Option<HeaderValue> {
    write(|block| write!(block, "{text}"))
}

/// `fill` must not make another value.
pub(crate) fn write(fill: impl FnOnce(&mut BytesMut) -> fmt::Result) -> Option<HeaderValue> {
    thread_local! {
        static BLOCK: RefCell<BytesMut> = RefCell::default();
    }
    BLOCK.with_borrow_mut(|block| {
        if block.capacity() < ROOM_MIN_BYTES {
            *block = BytesMut::with_capacity(BLOCK_BYTES);
        }
        fill(block).expect("writing to memory cannot fail");
        HeaderValue::from_maybe_shared(block.split().freeze()).ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_do_not_mix() {
        assert_eq!(display("a\nb"), None);
        let long = "x".repeat(2 * BLOCK_BYTES);
        let values = [display(7), display(&long), concat(&[]), concat(&["a", "b"])];
        assert_eq!(values.map(|value| value.unwrap()), ["7", &long, "", "ab"]);
    }
}
