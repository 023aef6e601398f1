//! The frames of `application/vnd.amazon.eventstream`.

use bytes::{BufMut, Bytes};
use serde_json::Value;

pub(super) const MEDIA_TYPE: &str = "application/vnd.amazon.eventstream";
/// The type of a header whose value is a text.
const STRING: u8 = 7;
/// Two lengths and two checksums.
const OVERHEAD_BYTES: usize = 16;

pub(super) fn chunk(data: &[u8]) -> Bytes {
    frame("PayloadChunk", "application/octet-stream", data)
}

pub(super) fn complete(outcome: &Value) -> Bytes {
    frame("InvokeComplete", "application/json", outcome.to_string().as_bytes())
}

fn frame(event: &str, content_type: &str, payload: &[u8]) -> Bytes {
    let mut headers = Vec::new();
    for (name, value) in [(":message-type", "event"), (":event-type", event), (":content-type", content_type)]
    {
        headers.put_uint(name.len() as u64, 1);
        headers.put_slice(name.as_bytes());
        headers.put_u8(STRING);
        headers.put_uint(value.len() as u64, 2);
        headers.put_slice(value.as_bytes());
    }
    let length = OVERHEAD_BYTES + headers.len() + payload.len();
    let mut frame = Vec::with_capacity(length);
    frame.put_uint(length as u64, 4);
    frame.put_uint(headers.len() as u64, 4);
    frame.put_u32(crc32fast::hash(&frame));
    frame.put_slice(&headers);
    frame.put_slice(payload);
    frame.put_u32(crc32fast::hash(&frame));
    frame.into()
}
