//! What all operations share: the authenticated request, the function that it names, and the plain answers.

use axum::Json;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::StatusCode;
use http::request::Parts;
use serde_json::{Value, json};

use crate::client::{Client, Refusal, parameters};

pub(super) const LATEST: &str = "$LATEST";

/// An authenticated request.
pub(super) struct Call {
    pub(super) client: Client,
    pub(super) head: Parts,
    pub(super) body: Bytes,
    /// The region that the client has named. ARNs in answers repeat it.
    pub(super) region: String,
}

/// A function, or one of its versions or aliases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) name: String,
    /// `None` also for `$LATEST`.
    pub(super) qualifier: Option<String>,
    /// Whether the client has written `$LATEST`.
    pub(super) names_latest: bool,
}

impl Call {
    pub(super) fn parameter(&self, name: &str) -> Option<String> {
        parameters(&self.head.uri, name).next()
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.head.headers.get(name)?.to_str().ok()
    }

    pub(super) fn arn(&self, function: &str) -> String {
        format!("arn:aws:lambda:{}:000000000000:function:{function}", self.region)
    }

    /// Uses AWS's wording for a 404, because some tools match on it.
    pub(super) fn not_found(&self, target: &Target, refusal: Refusal) -> Refusal {
        match refusal.status {
            StatusCode::NOT_FOUND => Refusal::new(
                refusal.code,
                format!("Function not found: {} ({})", self.arn(&target.called()), refusal.detail),
            ),
            _ => refusal,
        }
    }

    /// The part of a list that `Marker` and `MaxItems` select.
    pub(super) fn page(&self, field: &str, items: Vec<Value>) -> Result<Value, Refusal> {
        let number = |name, default: usize| {
            let given = self.parameter(name).map_or(Ok(default), |text| text.parse());
            given.map_err(|_| Refusal::invalid(format!("`{name}` is invalid")))
        };
        let first = number("Marker", 0)?.min(items.len());
        let end = first.saturating_add(number("MaxItems", 50)?.max(1)).min(items.len());
        Ok(json!({ field: items[first..end], "NextMarker": (end < items.len()).then(|| end.to_string()) }))
    }
}

impl Target {
    /// Parses a name, a partial ARN or an ARN, each with or without a qualifier. `given` is the parameter `Qualifier`.
    pub(super) fn parse(text: &str, given: Option<String>) -> Result<Target, Refusal> {
        let invalid = || {
            Refusal::invalid(format!(
                "`{text:.200}` is not the name or ARN of a function, or its qualifier is invalid"
            ))
        };
        let parts: Vec<&str> = text.split(':').collect();
        let (name, own) = match parts[..] {
            ["arn", _, "lambda", _, _, "function", name] | [_, "function", name] | [name] => (name, None),
            ["arn", _, "lambda", _, _, "function", name, own] | [_, "function", name, own] | [name, own] => {
                (name, Some(own))
            }
            _ => return Err(invalid()),
        };
        if own.zip(given.as_deref()).is_some_and(|(own, given)| own != given) {
            return Err(Refusal::invalid(
                "the function's name has another qualifier than the parameter `Qualifier`",
            ));
        }
        let written = own.map(str::to_owned).or(given);
        let names_latest = written.as_deref() == Some(LATEST);
        let qualifier = if names_latest { None } else { written };
        let is_name = |text: &str| {
            !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
        };
        if is_name(name) && qualifier.as_deref().is_none_or(is_name) {
            Ok(Target { name: name.to_owned(), qualifier, names_latest })
        } else {
            Err(invalid())
        }
    }

    /// The path segment after `/function/`: the name, with the qualifier if there is one.
    pub(super) fn called(&self) -> String {
        self.qualifier
            .as_ref()
            .map_or_else(|| self.name.clone(), |qualifier| format!("{}:{qualifier}", self.name))
    }

    pub(super) fn unqualified(&self) -> Result<&str, Refusal> {
        match self.qualifier {
            Some(_) => {
                Err(Refusal::invalid("this setting belongs to the whole function: leave out the qualifier"))
            }
            None => Ok(&self.name),
        }
    }
}

/// Refuses a value that is not one of an enumeration.
pub(super) fn one_of<'v>(
    field: &str,
    value: Option<&'v str>,
    allowed: &[&str],
) -> Result<Option<&'v str>, Refusal> {
    if value.is_none_or(|value| allowed.contains(&value)) {
        Ok(value)
    } else {
        Err(Refusal::invalid(format!("`{field}` must be one of {}", allowed.join(", "))))
    }
}

pub(super) fn check_length(field: &str, value: &str, max: usize) -> Result<(), Refusal> {
    if value.chars().count() <= max {
        Ok(())
    } else {
        Err(Refusal::invalid(format!("`{field}` may have at most {max} characters")))
    }
}

pub(super) fn ok(body: Value) -> Response {
    with_status(StatusCode::OK, body)
}

pub(super) fn created(body: Value) -> Response {
    with_status(StatusCode::CREATED, body)
}

pub(super) fn with_status(status: StatusCode, body: Value) -> Response {
    (status, Json(body)).into_response()
}

pub(super) fn no_content<T>(_done: T) -> Response {
    StatusCode::NO_CONTENT.into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forms_of_function_names() {
        for (text, qualifier, called) in [
            ("f", Some("$LATEST"), Some("f")),
            ("f:7", Some("7"), Some("f:7")),
            ("123456789012:function:f", Some("live"), Some("f:live")),
            ("arn:aws-cn:lambda:cn-north-1:1:function:f:live", None, Some("f:live")),
            ("f:7", Some("8"), None),
            ("f/../g", None, None),
            ("f", Some("7/admin"), None),
            ("arn:aws:sqs:us-east-1:1:queue", None, None),
        ] {
            let target = Target::parse(text, qualifier.map(str::to_owned));
            assert_eq!(target.ok().map(|target| target.called()).as_deref(), called, "{text}");
        }
    }
}
