//! The format of the requests and answers of calls: the length of the head in 4 bytes, the head as JSON, and the body.

use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::ContentError;

const LENGTH_BYTES: usize = 4;

/// The head of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestHead {
    pub method: String,
    /// Path and query as the function sees them, or the URL of a callback.
    pub target: String,
    pub headers: Headers,
    /// The version of the function, if the client named one or an alias.
    #[serde(default)]
    pub version: Option<u64>,
    /// Where the answer is sent.
    #[serde(default)]
    pub(crate) callback: Option<String>,
    /// Whether the request had no key, but a signature.
    #[serde(default)]
    pub(crate) is_anonymous: bool,
}

/// The head of an answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnswerHead {
    pub status: u16,
    pub headers: Headers,
    /// Whether the body was too large to keep.
    #[serde(default)]
    pub(crate) is_cut: bool,
}

/// Names and values. Each byte of a value is one character, because values need not be UTF-8.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Headers(pub(crate) Vec<(String, String)>);

impl From<&HeaderMap> for Headers {
    fn from(map: &HeaderMap) -> Self {
        let text = |value: &HeaderValue| value.as_bytes().iter().copied().map(char::from).collect();
        Headers(map.iter().map(|(name, value)| (name.to_string(), text(value))).collect())
    }
}

impl From<&Headers> for HeaderMap {
    fn from(headers: &Headers) -> HeaderMap {
        let parse = |(name, value): &(String, String)| {
            let bytes: Result<Vec<u8>, _> = value.chars().map(u8::try_from).collect();
            Some((name.parse::<HeaderName>().ok()?, HeaderValue::from_bytes(&bytes.ok()?).ok()?))
        };
        let mut map = HeaderMap::new();
        for (name, value) in headers.0.iter().filter_map(parse) {
            map.append(name, value);
        }
        map
    }
}

pub(crate) fn encode<H: Serialize>(head: &H, body: &[u8]) -> Bytes {
    let head = serde_json::to_vec(head).expect("a head is plain data");
    let length = u32::try_from(head.len()).expect("heads have limits far below 4 GiB");
    let mut all = BytesMut::with_capacity(LENGTH_BYTES + head.len() + body.len());
    all.put_u32_le(length);
    all.put_slice(&head);
    all.put_slice(body);
    all.freeze()
}

pub(crate) fn decode<H: DeserializeOwned>(bytes: &Bytes) -> Result<(H, Bytes), ContentError> {
    let damaged = || ContentError::Damaged;
    let length = bytes.first_chunk::<LENGTH_BYTES>().ok_or_else(damaged)?;
    let length = usize::try_from(u32::from_le_bytes(*length)).map_err(|_| damaged())?;
    let end = length.checked_add(LENGTH_BYTES).filter(|end| *end <= bytes.len()).ok_or_else(damaged)?;
    let head = serde_json::from_slice(&bytes[LENGTH_BYTES..end]).map_err(|_| damaged())?;
    Ok((head, bytes.slice(end..)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_decoded_as_they_were_encoded() {
        let mut map = HeaderMap::new();
        map.append("set-cookie", "a=1".parse().unwrap());
        map.append("set-cookie", HeaderValue::from_bytes(b"b=\xff\xc3").unwrap());
        let head = AnswerHead { status: 200, headers: Headers::from(&map), is_cut: false };
        let encoded = encode(&head, b"body");
        let (decoded, body) = decode::<AnswerHead>(&encoded).unwrap();
        assert_eq!((&decoded, &body[..], HeaderMap::from(&decoded.headers)), (&head, &b"body"[..], map));
        for damaged in [&encoded[..3], &encoded[..9], b"\xff\xff\xff\xff{}"] {
            assert!(decode::<AnswerHead>(&Bytes::copy_from_slice(damaged)).is_err());
        }
    }
}
