//! The messages of the protocol `lines`. Each is a JSON object on one line.

use std::borrow::Cow;
use std::collections::BTreeMap;

use data_encoding::BASE64;
use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// Says that a response's text had no content type, so a client may take it for JSON.
pub const UNTYPED_TEXT: HeaderName = HeaderName::from_static("x-untyped-text");

const USUAL_HEAD_BYTES: usize = 768;
/// With those that nodes add.
const USUAL_HEADERS: usize = 12;

/// A request, for the program.
#[derive(Debug, Serialize)]
pub struct Call<'a> {
    id: u64,
    method: &'a str,
    path: &'a str,
    query: &'a str,
    headers: BTreeMap<&'a str, Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<&'a str>,
    /// A body that is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    body_base64: Option<String>,
}

/// What the program writes: an answer, or that it has loaded.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProgramMessage {
    pub id: Option<u64>,
    #[serde(default)]
    pub ready: bool,
    /// With `ready`: it takes [tickets](crate::direct).
    #[serde(default)]
    pub tickets: bool,
    /// A built-in handler wants to be replaced. It exits once the adapter has written `{"retired":true}` and its requests are done.
    #[serde(default)]
    pub retiring: bool,
    /// How long a built-in handler has worked on the request. Unlike the adapter's own measure, it has no waits for a CPU before
    /// and after.
    pub ran_us: Option<u64>,
    status: Option<u16>,
    #[serde(default)]
    headers: BTreeMap<String, OneOrMore>,
    /// Text, or another value that is sent as JSON.
    body: Option<Box<RawValue>>,
    body_base64: Option<String>,
    /// The function has failed. The text is for the log.
    error: Option<String>,
    /// With `error`, which is then its traceback.
    pub exception: Option<Exception>,
    /// The body goes on in a further line, which the program writes when it is asked to.
    #[serde(default)]
    pub more: bool,
}

/// What a handler has raised.
#[derive(Debug, Deserialize)]
pub struct Exception {
    #[serde(rename = "type")]
    pub kind: String,
    pub message: String,
}

/// What is needed of a message whose other fields may be invalid.
#[derive(Debug, Deserialize)]
pub struct MessageId {
    pub id: u64,
    #[serde(default)]
    pub more: bool,
}

/// What a body is, which decides its default `Content-Type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Empty,
    Text,
    Json,
    Bytes,
}

/// Why an answer is no response. The text is for the log alone.
#[derive(Debug, PartialEq, Eq)]
pub enum NoResponse {
    Failed(String),
    Invalid(String),
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum OneOrMore {
    One(String),
    More(Vec<String>),
}

impl<'a> Call<'a> {
    /// `target` is the path with its query. The names of `headers` are in lower case.
    pub fn new(
        method: &'a str,
        target: &'a str,
        headers: impl Iterator<Item = (&'a str, &'a [u8])>,
        body: &'a [u8],
    ) -> Self {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut joined = BTreeMap::<_, Cow<'_, str>>::new();
        for (name, value) in headers {
            let value = String::from_utf8_lossy(value);
            let separator = if name == header::COOKIE { "; " } else { ", " };
            joined.entry(name).and_modify(|all| all.to_mut().extend([separator, &value])).or_insert(value);
        }
        let text = str::from_utf8(body).ok();
        let body_base64 = text.is_none().then(|| BASE64.encode(body));
        Call { id: 0, method, path, query, headers: joined, body: text, body_base64 }
    }

    /// Appends its line, with the line break.
    pub fn write(self, id: u64, output: &mut Vec<u8>) {
        output.reserve(USUAL_HEAD_BYTES + self.body.or(self.body_base64.as_deref()).map_or(0, str::len));
        serde_json::to_writer(&mut *output, &Call { id, ..self })
            .expect("texts and numbers always serialize");
        output.push(b'\n');
    }
}

impl ProgramMessage {
    /// The response has no `Content-Length`.
    pub fn into_response(self) -> Result<Response<Vec<u8>>, NoResponse> {
        if let Some(error) = self.error {
            return Err(NoResponse::Failed(error));
        }
        let (body, kind) = self.content().map_err(NoResponse::Invalid)?;
        Ok(self.into_head(kind).map_err(NoResponse::Invalid)?.map(|()| body))
    }

    fn content(&self) -> Result<(Vec<u8>, Kind), String> {
        Ok(match (self.body.as_deref().map(RawValue::get), &self.body_base64) {
            (Some(_), Some(_)) => return Err("it has both `body` and `body_base64`".to_owned()),
            (_, Some(text)) => {
                let bytes = BASE64.decode(text.as_bytes());
                (bytes.map_err(|error| format!("`body_base64`: {error}"))?, Kind::Bytes)
            }
            (None | Some("null"), None) => (Vec::new(), Kind::Empty),
            (Some(text), None) if text.starts_with('"') => {
                let text: String = serde_json::from_str(text).map_err(|error| format!("`body`: {error}"))?;
                (text.into_bytes(), Kind::Text)
            }
            (Some(value), None) => (value.as_bytes().to_vec(), Kind::Json),
        })
    }

    pub(crate) fn into_head(self, kind: Kind) -> Result<Response<()>, String> {
        let mut response = Response::new(());
        response.headers_mut().reserve(USUAL_HEADERS);
        if let Some(status) = self.status {
            let status = StatusCode::from_u16(status).ok().filter(|status| !status.is_informational());
            *response.status_mut() = status.ok_or("`status` must be between 200 and 999")?;
        }
        for (name, values) in self.headers {
            let invalid = |_| format!("`headers` has an invalid entry `{}`", name.escape_debug());
            let parsed: HeaderName = name.parse().map_err(|_| invalid(()))?;
            if matches!(parsed, header::CONTENT_LENGTH | header::TRANSFER_ENCODING) {
                continue;
            }
            let values = match values {
                OneOrMore::One(value) => vec![value],
                OneOrMore::More(values) => values,
            };
            for value in values {
                let value = HeaderValue::from_str(&value).map_err(|_| invalid(()))?;
                response
                    .headers_mut()
                    .try_append(parsed.clone(), value)
                    .map_err(|_| "it has too many `headers`")?;
            }
        }
        let media_type = match kind {
            Kind::Empty => return Ok(response),
            Kind::Text => HeaderValue::from_static("text/plain; charset=utf-8"),
            Kind::Json => HeaderValue::from_static("application/json"),
            Kind::Bytes => HeaderValue::from_static("application/octet-stream"),
        };
        if !response.headers().contains_key(header::CONTENT_TYPE) {
            let inserted = response.headers_mut().try_insert(header::CONTENT_TYPE, media_type);
            inserted.map_err(|_| "it has too many `headers`")?;
            // A string by itself is text. Beside a status, it is often serialized JSON.
            if matches!(kind, Kind::Text) && self.status.is_some() {
                let _too_many =
                    response.headers_mut().try_insert(UNTYPED_TEXT, HeaderValue::from_static("true"));
            }
        }
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(line: &str) -> Result<Response<Vec<u8>>, NoResponse> {
        serde_json::from_str::<ProgramMessage>(line).unwrap().into_response()
    }

    #[test]
    fn a_request_is_one_line() {
        let headers = [("x-a", &b"1"[..]), ("cookie", b"a=b"), ("x-a", b"2"), ("cookie", b"c=d")];
        for (body, field) in
            [(&b"two\nlines"[..], r#""body":"two\nlines""#), (b"\xff\n", r#""body_base64":"/wo=""#)]
        {
            let mut line = Vec::new();
            Call::new("POST", "/a/b?c=%0A", headers.into_iter(), body).write(7, &mut line);
            let want = format!(
                r#"{{"id":7,"method":"POST","path":"/a/b","query":"c=%0A","headers":{{"cookie":"a=b; c=d","x-a":"1, 2"}},{field}}}"#
            );
            assert_eq!(String::from_utf8(line).unwrap(), want + "\n");
        }
    }

    #[test]
    fn answers_become_responses() {
        for (line, status, kind, body) in [
            (r#"{"id":1}"#, 200, "", ""),
            (r#"{"id":1,"body":"hi"}"#, 200, "text/plain; charset=utf-8", "hi"),
            (r#"{"id":1,"body":{"b":1.0, "a":1}}"#, 200, "application/json", r#"{"b":1.0, "a":1}"#),
            (
                r#"{"id":1,"status":404,"body":"<p>","headers":{"Content-Type":"text/html"}}"#,
                404,
                "text/html",
                "<p>",
            ),
            (r#"{"id":1,"body_base64":"aGk="}"#, 200, "application/octet-stream", "hi"),
            (
                r#"{"id":1,"headers":{"content-length":"9"},"body":"a"}"#,
                200,
                "text/plain; charset=utf-8",
                "a",
            ),
        ] {
            let (head, content) = response(line).unwrap().into_parts();
            let found = head.headers.get("content-type").map_or("", |kind| kind.to_str().unwrap());
            assert_eq!((head.status.as_u16(), found), (status, kind), "{line}");
            assert!(!head.headers.contains_key("content-length"), "{line}");
            assert_eq!(content, body.as_bytes(), "{line}");
        }
    }

    #[test]
    fn errors_and_invalid_answers_are_no_responses() {
        assert_eq!(response(r#"{"id":1,"error":"why"}"#).unwrap_err(), NoResponse::Failed("why".into()));
        let many: BTreeMap<_, _> = (0..40_000).map(|number| (format!("a{number}"), "")).collect();
        for line in [
            &*serde_json::json!({"id": 1, "headers": many}).to_string(),
            r#"{"id":1,"status":99}"#,
            r#"{"id":1,"status":100}"#,
            r#"{"id":1,"body":"a","body_base64":"aGk="}"#,
            r#"{"id":1,"body_base64":"?"}"#,
            r#"{"id":1,"headers":{"a b":"c"}}"#,
            r#"{"id":1,"headers":{"a":"b\nc: d"}}"#,
        ] {
            assert!(matches!(response(line), Err(NoResponse::Invalid(_))), "{line}");
        }
    }
}
