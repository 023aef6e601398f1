//! Dry runs of changes.

use http::Method;
use muster_api::{DryRun, DryRunResult};

use crate::client::{json, route};
use crate::transport::RetryRule;
use crate::{Client, Error};

impl Client {
    /// What the changes would do, in their order. Nothing is changed.
    pub async fn dry_run(&self, run: &DryRun) -> Result<DryRunResult, Error> {
        self.call(Method::POST, route(&["v1", "dry-run"], &[])?, json(run)?, RetryRule::Harmless)
            .await?
            .json()
    }
}
