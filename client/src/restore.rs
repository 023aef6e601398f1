//! The restore of one app from a backup.

use std::io;

use bytes::Bytes;
use futures_util::Stream;
use http::Method;
use http::header::{CONTENT_TYPE, HeaderValue};
use muster_api::RestoredApp;

use crate::client::{admin, route};
use crate::transport::RetryRule;
use crate::{Body, Client, Error};

/// For [`Client::restore_app`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// Another name for the app, which makes it a copy.
    pub name: Option<String>,
    /// The account that gets the app and its secrets. `None`: its owner in the backup.
    pub owner: Option<String>,
    /// Whether the workers of a copy run even if they may reach the data of the original.
    pub with_workers: bool,
    /// Restores only the files of this tenant, and leaves the app as it is. Not with `name`.
    pub tenant: Option<String>,
}

impl Client {
    /// Uploads a backup, and brings back one app with its secrets, volumes and tenants. For admins. Fails over to another node
    /// only until the first byte of `backup` was read.
    pub async fn restore_app(
        &self,
        app: &str,
        options: &RestoreOptions,
        backup: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
    ) -> Result<RestoredApp, Error> {
        let mut query = vec![("app", app)];
        query.extend(options.owner.as_deref().map(|owner| ("owner", owner)));
        query.extend(options.tenant.as_deref().map(|tenant| ("tenant", tenant)));
        query.extend(options.with_workers.then_some(("with_workers", "true")));
        let path = route(&["v1", "functions", options.name.as_deref().unwrap_or(app), "restore"], &query)?;
        let mut call =
            admin(&self.transport, Method::POST, path, Body::stream(backup), RetryRule::IfNotStarted);
        call.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        // The time grows with the size of the backup.
        call.limit = None;
        self.transport.send(&self.with_conditions(call)).await?.json()
    }
}
