//! Secrets of the caller's account.

use std::collections::BTreeMap;

use http::Method;
use http::StatusCode;
use http::header::HeaderMap;
use muster_api::{ImportedSecrets, Secret};

use crate::client::{given, json, route};
use crate::transport::{Call, RetryRule};
use crate::{Body, Client, Error};

impl Client {
    /// The secrets of the account, without their values.
    pub async fn secrets(&self) -> Result<Vec<Secret>, Error> {
        self.get(&["v1", "secrets"], &[]).await
    }

    /// Creates or replaces a secret. Returns whether it is new.
    pub async fn set_secret(&self, name: &str, value: impl Into<Body>) -> Result<(bool, Secret), Error> {
        self.put_secret(name, value.into(), &[]).await
    }

    /// Like [`set_secret`](Self::set_secret), even for the generated password of a database. Change that in the database first.
    pub async fn force_secret(&self, name: &str, value: impl Into<Body>) -> Result<(bool, Secret), Error> {
        self.put_secret(name, value.into(), &[("force", "true")]).await
    }

    async fn put_secret(
        &self,
        name: &str,
        body: Body,
        query: &[(&str, &str)],
    ) -> Result<(bool, Secret), Error> {
        let options = &self.transport.options;
        let call = Call {
            method: Method::PUT,
            path: route(&["v1", "secrets", name], query)?,
            headers: HeaderMap::new(),
            body,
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

    /// Sets all of these secrets, or none. A function gets one new version, and none if its secrets have these values already.
    /// Replacing a secret that is in use must be [allowed](Self::allowing), unless it is that of `function`.
    pub async fn import_secrets(
        &self,
        values: &BTreeMap<String, String>,
        function: Option<&str>,
    ) -> Result<ImportedSecrets, Error> {
        let path = route(&["v1", "secrets"], &given([("function", function)]))?;
        self.call(Method::PATCH, path, json(values)?, RetryRule::Harmless).await?.json()
    }

    /// Deletes a secret. Without `force`, the cluster refuses that while functions use it.
    pub async fn delete_secret(&self, name: &str, force: bool) -> Result<(), Error> {
        let query: &[(&str, &str)] = if force { &[("force", "true")] } else { &[] };
        self.delete(&["v1", "secrets", name], query).await
    }
}
