//! How a message becomes the body of a request or a response.

use std::fmt;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::BoxError;

/// Encodes and decodes messages of one type.
pub struct Codec<T> {
    pub encode: fn(&T) -> Result<Bytes, BoxError>,
    pub decode: fn(Bytes) -> Result<T, BoxError>,
}

impl<T: Serialize + DeserializeOwned> Codec<T> {
    pub const fn json() -> Self {
        Codec {
            encode: |message| Ok(serde_json::to_vec(message)?.into()),
            decode: |body| Ok(serde_json::from_slice(&body)?),
        }
    }
}

impl Codec<Bytes> {
    /// The body itself, without a copy.
    pub const RAW: Self = Codec { encode: |bytes| Ok(bytes.clone()), decode: Ok };
}

impl Codec<()> {
    /// Sends an empty body, and accepts any.
    pub const EMPTY: Self = Codec { encode: |()| Ok(Bytes::new()), decode: |_| Ok(()) };
}

impl<T> fmt::Debug for Codec<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Codec<{}>", std::any::type_name::<T>())
    }
}
