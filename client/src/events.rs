//! CloudEvents.

use http::Method;
use http::header::{CONTENT_TYPE, HeaderValue};
use muster_api::Deliveries;

use crate::client::{admin, json, route};
use crate::transport::RetryRule;
use crate::{Client, Error};

const BATCH: HeaderValue = HeaderValue::from_static("application/cloudevents-batch+json");

impl Client {
    /// Sends CloudEvents, each in the JSON event format with at least `specversion`, `id`, `source` and `type`. An event
    /// becomes an async invocation of every function that the caller may invoke and whose `events` select it.
    ///
    /// The request is retried even if it may have arrived, because the cluster deduplicates events by `source` and `id`.
    pub async fn send_events(&self, events: &[serde_json::Value]) -> Result<Deliveries, Error> {
        let path = route(&["events"], &[])?;
        let mut call = admin(&self.transport, Method::POST, path, json(&events)?, RetryRule::Harmless);
        call.headers.insert(CONTENT_TYPE, BATCH);
        self.transport.send(&call).await?.json()
    }
}
