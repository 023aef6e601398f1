//! Many async invocations, or their results, in one request.

use data_encoding::BASE64;
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::{CallState, Problem};

/// The most items of a [`Batch`], and the most ids of a [`ResultsQuery`].
pub const BATCH_ITEMS_MAX: usize = 1_000;

/// Async invocations of one function.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Batch {
    /// The function, optionally with a version or an alias, as in `report:live`.
    pub function: String,
    /// The path and query for the function, percent-encoded. It begins with `/` or `?`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// 1 to 1,000 requests.
    #[serde(deserialize_with = "limited_items")]
    pub items: Vec<BatchItem>,
}

/// One request of a batch. Without `body` and `body_base64`, its body is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct BatchItem {
    /// A body that is text. The function gets it in UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// Any body, in base64 with padding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body_base64: Option<String>,
    /// Its `Content-Type`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// Its `Idempotency-Key`. If the batch has that header with the value `K`, the default is `K/0`, `K/1` and so on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
}

/// What has become of a batch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct BatchOutcome {
    /// One for each item, in the same order.
    pub items: Vec<ItemOutcome>,
}

/// The id of an accepted item, or the error that refuses it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct ItemOutcome {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Problem>,
}

/// The async invocations whose results are wanted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct ResultsQuery {
    /// 1 to 1,000 ids.
    pub ids: Vec<String>,
    /// How long to wait for one of them to end, such as `30s`. At most 5 minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait: Option<String>,
}

/// The wanted invocations that have ended or do not exist.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct InvocationResults {
    /// Sorted by id.
    pub results: Vec<InvocationResult>,
}

/// The response of an invocation, or the error that says why there is none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct InvocationResult {
    pub id: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<CallState>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub response: Option<StoredResponse>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Problem>,
}

/// The last response of an invocation. It has either `body` or `body_base64`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct StoredResponse {
    /// The HTTP status.
    pub status: u16,
    /// Pairs of a name and a value. Each character of a value stands for one byte.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<Vec<String>>))]
    pub headers: Vec<(String, String)>,
    /// A body that is text in UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// Any other body, in base64 with padding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body_base64: Option<String>,
}

impl StoredResponse {
    /// In JSON, the body takes at most twice its size.
    pub fn new(status: u16, headers: Vec<(String, String)>, body: &[u8]) -> Self {
        let needs_long_escape = |byte: &u8| *byte < b' ' && !matches!(byte, b'\n' | b'\r' | b'\t');
        let response = StoredResponse { status, headers, body: None, body_base64: None };
        match str::from_utf8(body) {
            Ok(text) if !body.iter().any(needs_long_escape) => {
                StoredResponse { body: Some(text.to_owned()), ..response }
            }
            _ => StoredResponse { body_base64: Some(BASE64.encode(body)), ..response },
        }
    }
}

/// Stops at the first item beyond the limit, because empty items take far more memory than their JSON.
fn limited_items<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<BatchItem>, D::Error> {
    deserializer.deserialize_seq(LimitedItems)
}

struct LimitedItems;

impl<'de> Visitor<'de> for LimitedItems {
    type Value = Vec<BatchItem>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an array of items")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Self::Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = sequence.next_element()? {
            if items.len() == BATCH_ITEMS_MAX {
                return Err(de::Error::custom(format!("a batch has at most {BATCH_ITEMS_MAX} items")));
            }
            items.push(item);
        }
        Ok(items)
    }
}
