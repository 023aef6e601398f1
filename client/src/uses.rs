//! What depends on a function or an account, and the move of routes to a successor.

use muster_api::{Route, Uses};
use serde_json::json;

use crate::{Client, Error};

impl Client {
    pub async fn function_uses(&self, name: &str) -> Result<Uses, Error> {
        self.get(&["v1", "functions", name, "uses"], &[]).await
    }

    pub async fn account_uses(&self, name: &str) -> Result<Uses, Error> {
        self.get(&["v1", "accounts", name, "uses"], &[]).await
    }

    /// Replaces a function's routes without a new version, and takes them from the functions that have them.
    pub async fn take_routes(&self, name: &str, routes: &[Route]) -> Result<(), Error> {
        self.put_response(&["v1", "functions", name, "routes"], &[], &json!({ "routes": routes }))
            .await
            .map(drop)
    }
}
