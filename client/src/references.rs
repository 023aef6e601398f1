//! Choosing the new owner of a function. Each method returns 409 unless `owner` has that function now.

use serde_json::json;

use crate::{Client, Error};

impl Client {
    /// Lets `function` send to `target`, which it names in `calls`, `sends_events_to`, `on_success` or `on_failure`.
    pub async fn retarget(&self, function: &str, target: &str, owner: &str) -> Result<(), Error> {
        let body = json!({ "account": owner });
        self.put_response(&["v1", "functions", function, "targets", target], &[], &body).await.map(drop)
    }

    /// Lets an async invocation go to `owner`. A dead letter also needs [`redrive`](Self::redrive).
    pub async fn readdress(&self, id: &str, owner: &str) -> Result<(), Error> {
        let body = json!({ "account": owner });
        self.put_response(&["v1", "invocations", id, "recipient"], &[], &body).await.map(drop)
    }
}
