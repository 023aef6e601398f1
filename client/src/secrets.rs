//! Secrets of the caller's account.

use http::Method;
use http::StatusCode;
use http::header::HeaderMap;
use muster_api::Secret;

use crate::client::route;
use crate::transport::{Call, RetryRule};
use crate::{Body, Client, Error};

impl Client {
    /// The secrets of the account, without their values.
    pub async fn secrets(&self) -> Result<Vec<Secret>, Error> {
        self.get(&["v1", "secrets"], &[]).await
    }

    /// Creates or replaces a secret. Returns whether it is new.
    pub async fn set_secret(&self, name: &str, value: impl Into<Body>) -> Result<(bool, Secret), Error> {
        let options = &self.transport.options;
        let call = Call {
            method: Method::PUT,
            path: route(&["v1", "secrets", name], &[])?,
            headers: HeaderMap::new(),
            body: value.into(),
            repeat: RetryRule::Harmless,
            limit: Some(options.attempt_timeout),
            deadline: options.deadline,
            wait_and_retry: options.wait_and_retry,
            head_limit: None,
            streams: false,
            invocation: false,
        };
        let answer = self.transport.send(&call).await?;
        Ok((answer.status == StatusCode::CREATED, answer.json()?))
    }

    /// Deletes a secret. Without `force`, the cluster refuses that while functions use it.
    pub async fn delete_secret(&self, name: &str, force: bool) -> Result<(), Error> {
        let query: &[(&str, &str)] = if force { &[("force", "true")] } else { &[] };
        self.delete(&["v1", "secrets", name], query).await
    }
}
