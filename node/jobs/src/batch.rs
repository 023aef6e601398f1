//! Turns each item of a batch into a request to `/async-function/…`, so that batches have no rules of admission of their own.
//! The items are proposed at the same time, and so share log entries.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Json;
use axum::body::{Body, to_bytes};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use data_encoding::BASE64;
use futures_util::{StreamExt, stream};
use http::header::{ACCEPT_ENCODING, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri};
use hyper::body::Body as _;
use muster_api::{Batch, BatchItem, BatchOutcome, ErrorCode, ItemOutcome, Problem, headers};
use muster_core::ids::AccountName;
use muster_net::ClientConnection;
use muster_problem::ApiError;

use crate::entry::{IDEMPOTENCY_KEY, ORDERING_KEY, PREFIX, single_key};
use crate::{BODY_MAX, Calls, answer_call};

/// Items that are on their way into the log. They fill several entries, and leave the node's queue of commands to others.
const TOGETHER_MAX: usize = 256;
/// The path and the headers of a batch. They are sent once, but stored with each item.
const SHARED_MAX_BYTES: usize = 16 << 10;

/// What the requests of a batch have in common.
struct SharedHead {
    uri: Uri,
    headers: HeaderMap,
    /// The `Idempotency-Key` of the batch.
    key: Option<Bytes>,
    connection: Option<Arc<ClientConnection>>,
    remote: SocketAddr,
}

impl Calls {
    /// Reads the body of a batch. It counts towards the sender's memory until it is dropped.
    pub async fn receive_batch(&self, sender: &AccountName, body: Body) -> Result<Bytes, ApiError> {
        if body.size_hint().lower() > BODY_MAX as u64 {
            return Err(ApiError::TooLarge { max_bytes: BODY_MAX });
        }
        self.receive_into(&self.batches, Some(sender), body, BODY_MAX).await
    }

    /// Responds with the outcome of each item, or with the refusal that all of them share. `head`: that of the batch's request.
    pub async fn submit_batch(
        &self,
        batch: Batch,
        head: &Parts,
        remote: SocketAddr,
    ) -> Result<Response, ApiError> {
        if batch.items.is_empty() {
            return Err(invalid("items", "a batch needs at least one item"));
        }
        let shared = SharedHead::new(&batch, head, remote)?;
        let items = stream::iter(batch.items.into_iter().enumerate());
        let submitted = items.map(|(index, item)| self.submit_item(&shared, index, item));
        let mut responses: Vec<Response> = submitted.buffered(TOGETHER_MAX).collect().await;
        if are_refused_alike(&responses) {
            return Ok(responses.swap_remove(0));
        }
        let mut outcome = BatchOutcome::default();
        for response in responses {
            outcome.items.push(outcome_of(response).await);
        }
        Ok(Json(outcome).into_response())
    }

    async fn submit_item(&self, shared: &SharedHead, index: usize, item: BatchItem) -> Response {
        let request = match shared.request(index, item) {
            Ok(request) => request,
            Err(error) => return error.into_response(),
        };
        answer_call(self, request, shared.remote).await.map(Body::new)
    }
}

impl SharedHead {
    fn new(batch: &Batch, head: &Parts, remote: SocketAddr) -> Result<Self, ApiError> {
        // An item that is refused and sent again would run after those behind it.
        if head.headers.contains_key(ORDERING_KEY) {
            let problem = "`Ordering-Key`: a batch has no order: send each request to `/async-function/`";
            return Err(ApiError::BadRequest(problem.to_owned()));
        }
        let uri = uri_of(batch)?;
        let mut headers = HeaderMap::new();
        let mut bytes = batch.function.len() + batch.path.as_ref().map_or(0, String::len);
        for (name, value) in &head.headers {
            let is_about_batch = name.as_str().starts_with("content-") || *name == ACCEPT_ENCODING;
            if !is_about_batch {
                bytes += name.as_str().len() + value.len();
                headers.append(name, value.clone());
            }
        }
        if bytes > SHARED_MAX_BYTES {
            let problem = format!("the path and the headers of a batch exceed {SHARED_MAX_BYTES} bytes");
            return Err(ApiError::BadRequest(problem));
        }
        let key = single_key(&headers, &IDEMPOTENCY_KEY, "Idempotency-Key")?;
        Ok(SharedHead { uri, headers, key, connection: head.extensions.get().cloned(), remote })
    }

    fn request(&self, index: usize, item: BatchItem) -> Result<Request<Body>, ApiError> {
        let invalid = |field: &str, problem: &str| invalid(&format!("items[{index}].{field}"), problem);
        let header = |field: &str, value: Vec<u8>| {
            HeaderValue::try_from(value).map_err(|_| invalid(field, "must not contain control characters"))
        };
        let body = match (item.body, item.body_base64) {
            (text, None) => text.unwrap_or_default().into_bytes(),
            (None, Some(encoded)) => {
                BASE64.decode(encoded.as_bytes()).map_err(|why| invalid("body_base64", &why.to_string()))?
            }
            (Some(_), Some(_)) => return Err(invalid("body", "send either this or `body_base64`")),
        };
        let mut request = Request::new(Body::from(body));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.uri.clone();
        *request.headers_mut() = self.headers.clone();
        if let Some(kind) = item.content_type {
            request.headers_mut().insert(CONTENT_TYPE, header("content_type", kind.into_bytes())?);
        }
        let numbered = || Some([self.key.as_deref()?, format!("/{index}").as_bytes()].concat());
        if let Some(key) = item.idempotency_key.map(String::into_bytes).or_else(numbered) {
            request.headers_mut().insert(IDEMPOTENCY_KEY, header("idempotency_key", key)?);
        }
        if let Some(connection) = &self.connection {
            request.extensions_mut().insert(Arc::clone(connection));
        }
        Ok(request)
    }
}

fn uri_of(batch: &Batch) -> Result<Uri, ApiError> {
    let function = &batch.function;
    let is_of_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte);
    if function.is_empty() || !function.bytes().all(is_of_name) {
        return Err(invalid("function", "expected a name, optionally with a version or an alias"));
    }
    let path = batch.path.as_deref().unwrap_or_default();
    if !(path.is_empty() || path.starts_with(['/', '?'])) {
        return Err(invalid("path", "must begin with `/` or `?`"));
    }
    match format!("{PREFIX}{function}{path}").parse::<Uri>() {
        // The parser drops a fragment.
        Ok(uri) if !path.contains('#') => Ok(uri),
        _ => Err(invalid("path", "expected a path and a query, percent-encoded as in a URL")),
    }
}

fn invalid(field: &str, problem: &str) -> ApiError {
    ApiError::new(ErrorCode::InvalidBody, format!("the body is invalid: `{field}`: {problem}"))
}

fn are_refused_alike(responses: &[Response]) -> bool {
    let mut codes = responses.iter().map(|response| ErrorCode::from_headers(response.headers()));
    let first = codes.next().flatten();
    first.is_some() && codes.all(|code| code == first)
}

async fn outcome_of(response: Response) -> ItemOutcome {
    let (head, body) = response.into_parts();
    let mut outcome = ItemOutcome::default();
    if head.status == StatusCode::ACCEPTED {
        let id = head.headers.get(headers::INVOCATION_ID).and_then(|id| id.to_str().ok());
        outcome.id = id.map(str::to_owned);
    } else {
        let document = to_bytes(body, BODY_MAX).await.unwrap_or_default();
        let problem = serde_json::from_slice::<Problem>(&document);
        outcome.error = Some(problem.unwrap_or_else(|error| ApiError::unavailable(error).into()));
    }
    outcome
}
