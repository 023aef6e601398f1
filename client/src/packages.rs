//! Packages: image archives and folders of programs, uploaded to the cluster.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use http::Method;
use http::header::{CONTENT_LENGTH, HeaderMap, HeaderValue};
use muster_api::Package;

use crate::client::{admin, route};
use crate::transport::{Call, RetryRule};
use crate::{Body, Client, Error, ResponseBody};

/// Time for a node to store a package: it may have gigabytes, which are copied to a second node and synced.
const STORE_LIMIT: Duration = Duration::from_secs(3600);

impl Client {
    /// The packages that the cluster stores.
    pub async fn packages(&self) -> Result<Vec<Package>, Error> {
        self.get(&["v1", "packages"], &[]).await
    }

    /// A package that the account has uploaded. `None` if the account has not, or if no node has the file any more.
    pub async fn package(&self, digest: &str) -> Result<Option<Package>, Error> {
        match self.get(&["v1", "packages", digest], &[]).await {
            Err(error) if error.status() == Some(404) => Ok(None),
            found => found.map(Some),
        }
    }

    /// The file of a package, as it was uploaded. Read a large one with [`ResponseBody::chunk`]. Each node is tried at most
    /// once, and only until one starts to respond.
    ///
    /// # Errors
    /// With status 404, unless the account is an admin, has uploaded the package, or manages a function that needs it.
    pub async fn package_content(&self, digest: &str) -> Result<ResponseBody, Error> {
        let path = route(&["v1", "packages", digest, "content"], &[])?;
        let call = Call {
            limit: None,
            // The node may first have to copy the file from another one.
            head_limit: Some(STORE_LIMIT),
            deadline: STORE_LIMIT,
            wait_and_retry: false,
            streams: true,
            ..admin(&self.transport, Method::GET, path, Body::empty(), RetryRule::Harmless)
        };
        Ok(self.transport.send(&call).await?.body)
    }

    /// Uploads a package of `bytes` bytes. Fails over to another node only until the first byte of `content` was
    /// read.
    pub async fn put_package(
        &self,
        digest: &str,
        bytes: u64,
        content: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
    ) -> Result<Package, Error> {
        self.upload(digest, bytes, Body::stream(content)).await
    }

    /// Like [`put_package`](Self::put_package), but starts again on the next node if one fails or its disk is full. `open`
    /// returns the content from its beginning. Each node is tried at most once.
    pub async fn put_package_with<S>(
        &self,
        digest: &str,
        bytes: u64,
        open: impl Fn() -> S + Send + Sync + 'static,
    ) -> Result<Package, Error>
    where
        S: Stream<Item = io::Result<Bytes>> + Send + 'static,
    {
        self.upload(digest, bytes, Body::reopened(open)).await
    }

    async fn upload(&self, digest: &str, bytes: u64, body: Body) -> Result<Package, Error> {
        // Otherwise gigabytes could be sent over and over for an hour.
        let wait_and_retry = !body.is_repeatable();
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_LENGTH, HeaderValue::from(bytes));
        let call = Call {
            method: Method::PUT,
            path: route(&["v1", "packages", digest], &[])?,
            headers,
            body,
            repeat: RetryRule::Harmless,
            limit: Some(STORE_LIMIT),
            deadline: STORE_LIMIT,
            wait_and_retry,
            head_limit: None,
            streams: false,
            invocation: false,
        };
        Arc::clone(&self.transport).send(&call).await?.json()
    }
}
