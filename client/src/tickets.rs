//! Tickets, with which a deployment that was overtaken is refused.

use http::{HeaderValue, Method};
use muster_api::{Ticket, TicketClaim};

use crate::client::{json, route};
use crate::transport::RetryRule;
use crate::{Body, Client, Error};

impl Client {
    /// Take it before the build.
    pub async fn take_ticket(&self) -> Result<Ticket, Error> {
        self.call(Method::POST, route(&["v1", "tickets"], &[])?, Body::empty(), RetryRule::Harmless)
            .await?
            .json()
    }

    /// The same client, whose changes fail with 409 if their function, plan or account has since been changed with a later ticket,
    /// or without one. Without `force`, so does the deletion of what has unfinished invocations.
    #[must_use]
    pub fn with_ticket(mut self, id: u64, force: bool) -> Self {
        let value = format!("{id}{}", if force { ";force" } else { "" });
        self.ticket = Some(HeaderValue::try_from(value).expect("it is printable ASCII"));
        self
    }

    /// Counts as a change with the client's [ticket](Self::with_ticket), but leaves the resources as they are.
    pub async fn claim(&self, names: &TicketClaim) -> Result<(), Error> {
        let path = route(&["v1", "tickets", "claim"], &[])?;
        self.call(Method::POST, path, json(names)?, RetryRule::Harmless).await.map(drop)
    }
}
