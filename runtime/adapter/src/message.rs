//! The messages of the protocol `lines`. Each is a JSON object on one line.

use std::borrow::Cow;
use std::collections::BTreeMap;

use data_encoding::BASE64;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use muster_runtime::{Failure, Response};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

const USUAL_HEAD_BYTES: usize = 768;

/// A request, for the program.
#[derive(Debug, Serialize)]
struct Call<'a> {
    id: u64,
    /// Whether the program must take a [ticket](crate::pending) first.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    ticket: bool,
    method: &'a str,
    path: &'a str,
    query: &'a str,
    headers: BTreeMap<&'a str, Cow<'a, str>>,
    #[serde(flatten)]
    body: CallBody<'a>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "snake_case")]
enum CallBody<'a> {
    Body(&'a str),
    /// A body that is not UTF-8.
    BodyBase64(String),
}

/// What the program writes: an answer, or that it has loaded.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProgramMessage {
    pub(crate) id: Option<u64>,
    #[serde(default)]
    pub(crate) ready: bool,
    /// With `ready`: it takes tickets.
    #[serde(default)]
    pub(crate) tickets: bool,
    status: Option<u16>,
    #[serde(default)]
    headers: BTreeMap<String, OneOrMore>,
    /// Text, or another value that is sent as JSON.
    body: Option<Box<RawValue>>,
    body_base64: Option<String>,
    /// The function has failed. The text is for the log.
    error: Option<String>,
}

/// Only the id of a message, whose other fields may be invalid.
#[derive(Debug, Deserialize)]
pub(crate) struct MessageId {
    pub(crate) id: u64,
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum OneOrMore {
    One(String),
    More(Vec<String>),
}

/// The line for a request, with its line break.
pub(crate) fn line(id: u64, ticket: bool, head: &Parts, body: &[u8]) -> Vec<u8> {
    let call = Call {
        id,
        ticket,
        method: head.method.as_str(),
        path: head.uri.path(),
        query: head.uri.query().unwrap_or_default(),
        headers: head.headers.keys().map(|name| (name.as_str(), joined(&head.headers, name))).collect(),
        body: match std::str::from_utf8(body) {
            Ok(text) => CallBody::Body(text),
            Err(_) => CallBody::BodyBase64(BASE64.encode(body)),
        },
    };
    let mut line = Vec::with_capacity(USUAL_HEAD_BYTES + body.len());
    serde_json::to_writer(&mut line, &call).expect("texts and numbers always serialize");
    line.push(b'\n');
    line
}

fn joined<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Cow<'h, str> {
    let separator = if name == header::COOKIE { "; " } else { ", " };
    let values = headers.get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes()));
    values.reduce(|all, value| all + separator + value).unwrap_or_default()
}

/// The response for an answer. If the answer is invalid or the function has failed, the reason goes to the log alone.
pub(crate) fn response(answer: Result<ProgramMessage, String>) -> Result<Response, Failure> {
    if let Ok(ProgramMessage { error: Some(error), .. }) = &answer {
        eprintln!("{error}");
        return Err(Failure::new(StatusCode::INTERNAL_SERVER_ERROR, "the function failed; its log says why"));
    }
    answer.and_then(ProgramMessage::checked).map_err(|problem| {
        eprintln!("the function's response is invalid: {problem}");
        Failure::new(StatusCode::BAD_GATEWAY, "the function's response is invalid; its log says why")
    })
}

impl ProgramMessage {
    fn checked(self) -> Result<Response, String> {
        let body = self.body.as_deref().map(RawValue::get);
        let (body, kind) = match (body, self.body_base64) {
            (Some(_), Some(_)) => return Err("it has both `body` and `body_base64`".to_owned()),
            (_, Some(text)) => {
                let bytes = BASE64.decode(text.as_bytes());
                (bytes.map_err(|error| format!("`body_base64`: {error}"))?, "application/octet-stream")
            }
            (None | Some("null"), None) => (Vec::new(), ""),
            (Some(text), None) if text.starts_with('"') => {
                let text: String = serde_json::from_str(text).map_err(|error| format!("`body`: {error}"))?;
                (text.into_bytes(), "text/plain; charset=utf-8")
            }
            (Some(value), None) => (value.as_bytes().to_vec(), "application/json"),
        };
        let mut response = Response::new(body.into());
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
                response.headers_mut().append(parsed.clone(), value);
            }
        }
        if !kind.is_empty() && !response.headers().contains_key(header::CONTENT_TYPE) {
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
        }
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use http::Request;
    use http_body_util::BodyExt;

    use super::*;

    #[test]
    fn a_request_is_one_line() {
        let request =
            Request::post("/a/b?c=%0A").header("x-a", "1").header("x-a", "2").header("cookie", "a=b");
        let (head, ()) = request.body(()).unwrap().into_parts();
        for (body, field) in
            [(&b"two\nlines"[..], r#""body":"two\nlines""#), (b"\xff\n", r#""body_base64":"/wo=""#)]
        {
            let line = String::from_utf8(line(7, false, &head, body)).unwrap();
            let want = format!(
                r#"{{"id":7,"method":"POST","path":"/a/b","query":"c=%0A","headers":{{"cookie":"a=b","x-a":"1, 2"}},{field}}}"#
            );
            assert_eq!(line, want + "\n");
        }
    }

    #[tokio::test]
    async fn answers_become_responses() {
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
            let response = response(Ok(serde_json::from_str(line).unwrap())).unwrap();
            let (head, content) = response.into_parts();
            let found = head.headers.get("content-type").map_or("", |kind| kind.to_str().unwrap());
            assert_eq!((head.status.as_u16(), found), (status, kind), "{line}");
            assert!(!head.headers.contains_key("content-length"), "{line}");
            assert_eq!(content.collect().await.unwrap().to_bytes(), body, "{line}");
        }
    }

    #[test]
    fn invalid_answers_are_failures_without_details() {
        for (line, status) in [
            (r#"{"id":1,"error":"secret"}"#, 500),
            (r#"{"id":1,"status":99}"#, 502),
            (r#"{"id":1,"status":100}"#, 502),
            (r#"{"id":1,"body":"a","body_base64":"aGk="}"#, 502),
            (r#"{"id":1,"body_base64":"?"}"#, 502),
            (r#"{"id":1,"headers":{"a b":"c"}}"#, 502),
            (r#"{"id":1,"headers":{"a":"b\nc: d"}}"#, 502),
        ] {
            let failure = response(Ok(serde_json::from_str(line).unwrap())).unwrap_err();
            assert_eq!(failure.status().as_u16(), status, "{line}");
            assert!(!format!("{failure:?}").contains("secret"));
        }
    }
}
