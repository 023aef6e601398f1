//! Prepaid credit.

use http::Method;
use muster_api::{Credit, NewTopUp};

use crate::calls::random_key;
use crate::client::{json, route};
use crate::transport::RetryRule;
use crate::{Client, Error};

impl Client {
    /// An account's balance and its last top-ups.
    pub async fn credit(&self, account: &str) -> Result<Credit, Error> {
        self.get(&["v1", "accounts", account, "credit"], &[]).await
    }

    /// Adds credit and makes the account prepaid, or takes a negative amount back. A `reference`, such as the id of a
    /// payment, counts once. Without one, each call is a new top-up.
    pub async fn add_credit(
        &self,
        account: &str,
        amount: &str,
        reference: Option<&str>,
    ) -> Result<Credit, Error> {
        let mut top_up = NewTopUp::default();
        amount.clone_into(&mut top_up.amount);
        top_up.reference = Some(reference.map_or_else(random_key, str::to_owned));
        let path = route(&["v1", "accounts", account, "credit"], &[])?;
        self.call(Method::POST, path, json(&top_up)?, RetryRule::Harmless).await?.json()
    }

    /// Returns an account to paying by invoice.
    pub async fn end_credit(&self, account: &str) -> Result<(), Error> {
        self.delete(&["v1", "accounts", account, "credit"], &[]).await
    }
}
