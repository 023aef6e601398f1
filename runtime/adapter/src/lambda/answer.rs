//! Turns the result of a Lambda function into a response.

use bytes::{Bytes, BytesMut};
use data_encoding::BASE64;
use http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, SET_COOKIE, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use http_body_util::BodyExt;
use muster_runtime::{Body, Request, Response, Sender};
use serde_json::Value;
use tokio::sync::oneshot;

use super::event::Event;
use super::runtime::{ResultUpload, json};
use super::{FunctionError, PAYLOAD_MAX_BYTES};

/// A stream of this type begins with a status and headers in JSON, followed by [`PRELUDE_END`].
const WITH_PRELUDE: &str = "application/vnd.awslambda.http-integration-response";
const PRELUDE_END: [u8; 8] = [0; 8];
const PRELUDE_MAX_BYTES: usize = 64 << 10;
/// The trailer of a stream that has failed. The runtime for Rust writes it into the data instead.
const ERROR_TRAILER: &str = "Lambda-Runtime-Function-Error-Type";
const REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");

/// Sends one response.
pub(super) struct Responder {
    is_http: bool,
    request_id: Option<HeaderValue>,
    /// `None` once the response has begun.
    head: Option<oneshot::Sender<Response>>,
    stream: Option<Sender>,
}

impl Responder {
    pub(super) fn new(event: &Event, head: oneshot::Sender<Response>) -> Self {
        Responder {
            is_http: event.is_http,
            request_id: event.id.parse().ok(),
            head: Some(head),
            stream: None,
        }
    }

    pub(super) async fn respond(&mut self, posted: ResultUpload) -> Result<(), FunctionError> {
        let ResultUpload { mut request, reading: _until_the_end } = posted;
        if request
            .headers()
            .get("lambda-runtime-function-response-mode")
            .is_some_and(|mode| mode == "streaming")
        {
            return self.stream(request).await;
        }
        let mut result = BytesMut::new();
        // Reads a result that is too long to its end, because most runtimes exit if they cannot send it.
        while let Some(data) = next_data(&mut request).await? {
            if result.len() <= PAYLOAD_MAX_BYTES {
                result.extend_from_slice(&data);
            }
        }
        if result.len() > PAYLOAD_MAX_BYTES {
            let message = format!("the result has more than {PAYLOAD_MAX_BYTES} bytes");
            return Err(FunctionError::new("Function.ResponseSizeTooLarge", message));
        }
        self.begin(if self.is_http {
            http_response(result.freeze()).ok_or_else(malformed)?
        } else {
            json(StatusCode::OK, result)
        });
        Ok(())
    }

    async fn stream(&mut self, mut request: Request) -> Result<(), FunctionError> {
        let (sender, body) = Body::channel();
        let mut response = Response::new(body);
        let mut data = None;
        match request.headers().get(CONTENT_TYPE).cloned() {
            Some(kind) if self.is_http && kind == WITH_PRELUDE => {
                let (prelude, rest) = read_prelude(&mut request).await?;
                set_head(&mut response, &prelude).ok_or_else(malformed)?;
                data = Some(rest).filter(|rest| !rest.is_empty());
            }
            kind => response.headers_mut().extend(kind.map(|kind| (CONTENT_TYPE, kind))),
        }
        self.begin(response);
        let sender = self.stream.insert(sender);
        loop {
            if let Some(data) = data {
                if data.starts_with(ERROR_TRAILER.as_bytes()) {
                    return Err(broken_stream(String::from_utf8_lossy(&data)));
                }
                // The function runs to its end also if the caller has left.
                let _is_read = sender.send(data).await;
            }
            data = next_data(&mut request).await?;
            if data.is_none() {
                return Ok(());
            }
        }
    }

    fn begin(&mut self, mut response: Response) {
        // As with a function URL. It also tells the Lambda API that the log has records of this invocation.
        response.headers_mut().extend(self.request_id.take().map(|id| (REQUEST_ID, id)));
        if let Some(head) = self.head.take() {
            let _caller_has_left = head.send(response);
        }
    }

    /// Answers with the error, or breaks off a response that has begun.
    pub(super) async fn fail(mut self, error: FunctionError) {
        if let Some(stream) = self.stream.take() {
            stream.fail(error.summary()).await;
        } else if self.is_http {
            self.begin(json(StatusCode::BAD_GATEWAY, r#"{"message":"Internal Server Error"}"#));
        } else {
            let mut response = json(StatusCode::INTERNAL_SERVER_ERROR, error.0);
            response.headers_mut().insert("x-amz-function-error", HeaderValue::from_static("Unhandled"));
            self.begin(response);
        }
    }
}

async fn next_data(request: &mut Request) -> Result<Option<Bytes>, FunctionError> {
    let Some(frame) = request.body_mut().frame().await.transpose().map_err(broken_stream)? else {
        return Ok(None);
    };
    match frame.trailers_ref().and_then(|trailers| trailers.get(ERROR_TRAILER)) {
        Some(kind) => Err(broken_stream(String::from_utf8_lossy(kind.as_bytes()))),
        None => Ok(frame.into_data().ok()),
    }
}

/// Also returns the data that has arrived after the prelude.
async fn read_prelude(request: &mut Request) -> Result<(Value, Bytes), FunctionError> {
    let mut read = BytesMut::new();
    while read.len() <= PRELUDE_MAX_BYTES {
        read.extend_from_slice(&next_data(request).await?.ok_or_else(malformed)?);
        if let Some(end) = read.windows(PRELUDE_END.len()).position(|bytes| bytes == PRELUDE_END) {
            let prelude = serde_json::from_slice(&read[..end]).map_err(|_| malformed())?;
            return Ok((prelude, read.freeze().slice(end + PRELUDE_END.len()..)));
        }
    }
    Err(malformed())
}

fn broken_stream(why: impl ToString) -> FunctionError {
    FunctionError::new("Runtime.StreamError", why)
}

fn malformed() -> FunctionError {
    FunctionError::new(
        "Runtime.MalformedResponse",
        "the result is not JSON, or its status, headers or body are invalid",
    )
}

/// The response that a result in payload format 2.0 describes.
fn http_response(result: Bytes) -> Option<Response> {
    let described = match serde_json::from_slice(&result).ok()? {
        Value::String(text) => return Some(json(StatusCode::OK, text)),
        other if other.get("statusCode").is_none() => return Some(json(StatusCode::OK, result)),
        described => described,
    };
    let body = text(&described["body"]).into_bytes();
    let body = if described["isBase64Encoded"] == true { BASE64.decode(&body).ok()? } else { body };
    let mut response = json(StatusCode::OK, body);
    set_head(&mut response, &described)?;
    Some(response)
}

fn set_head(response: &mut Response, described: &Value) -> Option<()> {
    if let Some(status) = described.get("statusCode") {
        *response.status_mut() =
            text(status).parse().ok().filter(|status: &StatusCode| !status.is_informational())?;
    }
    let fields =
        ["headers", "multiValueHeaders"].into_iter().filter_map(|field| described[field].as_object());
    let mut headers = HeaderMap::new();
    for (name, values) in fields.flatten() {
        let name = HeaderName::try_from(name).ok()?;
        headers.remove(&name);
        for value in values.as_array().map_or(std::slice::from_ref(values), Vec::as_slice) {
            headers.append(&name, text(value).try_into().ok()?);
        }
    }
    for cookie in described["cookies"].as_array().into_iter().flatten() {
        headers.append(SET_COOKIE, text(cookie).try_into().ok()?);
    }
    // The adapter frames the response.
    for name in [CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING] {
        headers.remove(name);
    }
    response.headers_mut().extend(headers);
    Some(())
}

fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}
