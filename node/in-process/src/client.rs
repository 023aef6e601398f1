//! Sends requests with the credentials of a caller.

use std::fmt;
use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use http::{Extensions, HeaderMap, Method};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Refusal;

/// All characters that are not unreserved (RFC 3986, section 2.3).
pub const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// The API of the node in which the client runs.
#[async_trait::async_trait]
pub trait Api: Send + Sync {
    /// Answers a request to Muster's API, or an invocation whose body is in memory.
    async fn answer(&self, request: Request) -> Response;
}

/// The API, as one caller may use it.
pub struct Client<A: ?Sized = dyn Api> {
    pub backend: Arc<A>,
    /// The headers with the caller's key.
    pub credentials: HeaderMap,
    /// What the node knows about the caller's connection, such as the address for the audit log.
    pub extensions: Extensions,
}

impl<A: Api + ?Sized> Client<A> {
    /// The answer to a request, whatever its status.
    pub async fn forward(&self, mut request: Request) -> Response {
        request.headers_mut().extend(self.credentials.clone());
        *request.extensions_mut() = self.extensions.clone();
        self.backend.answer(request).await
    }

    pub async fn send(&self, method: Method, path: &str, body: impl Into<Body>) -> Result<Response, Refusal> {
        let request =
            Request::builder().method(method).uri(path).body(body.into()).map_err(Refusal::invalid)?;
        self.ask(request).await
    }

    /// The response to a request, if it is a success.
    pub async fn ask(&self, request: Request) -> Result<Response, Refusal> {
        let response = self.forward(request).await;
        if response.status().is_success() { Ok(response) } else { Err(Refusal::of(response).await) }
    }

    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Refusal> {
        read(self.send(Method::GET, path, ()).await?).await
    }

    pub async fn put<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, Refusal> {
        read(self.send(Method::PUT, path, serde_json::to_vec(body).map_err(Refusal::internal)?).await?).await
    }

    pub async fn delete(&self, path: &str) -> Result<(), Refusal> {
        self.send(Method::DELETE, path, ()).await.map(drop)
    }
}

impl<A: ?Sized> Clone for Client<A> {
    fn clone(&self) -> Self {
        Client {
            backend: Arc::clone(&self.backend),
            credentials: self.credentials.clone(),
            extensions: self.extensions.clone(),
        }
    }
}

/// Leaves the key out.
impl<A: ?Sized> fmt::Debug for Client<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}

/// Makes a caller's text safe for a path or a query.
pub fn encode(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

/// The JSON of a response.
pub async fn read<T: DeserializeOwned>(response: Response) -> Result<T, Refusal> {
    serde_json::from_slice(&read_bytes(response, usize::MAX).await?).map_err(Refusal::internal)
}

pub async fn read_bytes(response: Response, max_bytes: usize) -> Result<Bytes, Refusal> {
    to_bytes(response.into_body(), max_bytes).await.map_err(Refusal::internal)
}
