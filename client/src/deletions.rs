//! Undoes a deletion, or makes it final. [`List::deletions`](crate::List::deletions) lists them.

use muster_api::Deletion;
use serde_json::json;

use crate::client::given;
use crate::{Client, Error};

const PURGE: (&str, &str) = ("purge", "true");

impl Client {
    /// Brings a deleted app, tenant or volume back.
    pub async fn undelete(&self, number: u64) -> Result<Deletion, Error> {
        self.post(&["v1", "deletions", &number.to_string(), "undo"], &json!({})).await
    }

    /// Erases an app with its volumes. If there is none, erases what is left of deleted ones with this name.
    pub async fn purge_function(&self, name: &str, force: bool) -> Result<(), Error> {
        let query = given([("purge", Some("true")), ("force", force.then_some("true"))]);
        self.delete(&["v1", "functions", name], &query).await
    }

    /// Erases a tenant, also if it is deleted already.
    pub async fn purge_tenant(&self, function: &str, tenant: &str) -> Result<(), Error> {
        self.delete(&["v1", "functions", function, "tenant"], &[("tenant", tenant), PURGE]).await
    }

    /// Erases a volume, also if it is deleted already.
    pub async fn purge_volume(&self, id: &str) -> Result<(), Error> {
        self.delete(&["v1", "volumes", id], &[PURGE]).await
    }
}
