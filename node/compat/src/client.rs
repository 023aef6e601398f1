//! What both translations share: the client of Muster's API, and the parsers of their callers' requests.

use muster_api::ErrorCode;
pub(crate) use muster_in_process::{RESERVED, Refusal, encode, function_path, read};
use serde::de::DeserializeOwned;

use crate::backend::{Backend, Unavailable};

pub(crate) type Client = muster_in_process::Client<dyn Backend>;

impl From<Unavailable> for Refusal {
    fn from(Unavailable(why): Unavailable) -> Self {
        Refusal::new(ErrorCode::Unavailable, why)
    }
}

/// The values of a query parameter, without empty ones.
pub(crate) fn parameters<'q>(uri: &'q http::Uri, name: &'q str) -> impl Iterator<Item = String> + 'q {
    let pairs = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    pairs.filter(move |(key, value)| key == name && !value.is_empty()).map(|(_, value)| value.into_owned())
}

/// Parses the JSON of a caller. An empty body counts as `{}`. The error names the invalid field.
pub(crate) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Refusal> {
    let mut json = serde_json::Deserializer::from_slice(if body.is_empty() { b"{}" } else { body });
    serde_path_to_error::deserialize(&mut json).map_err(|error| {
        // The error may quote a long value.
        Refusal::new(ErrorCode::InvalidBody, format!("the body is invalid: {:.300}", error.to_string()))
    })
}
