//! Lists of the grants of several accounts.

use muster_api::AccountGrant;

use crate::{Client, Error};

impl Client {
    /// The caller's grants, and those that cover a function that it owns. All grants, if it may read all accounts.
    pub async fn grants(&self) -> Result<Vec<AccountGrant>, Error> {
        self.get(&["v1", "grants"], &[]).await
    }

    /// The grants that cover a function, by name or by pattern. For its owner, and those who may read all accounts.
    pub async fn function_grants(&self, function: &str) -> Result<Vec<AccountGrant>, Error> {
        self.get(&["v1", "functions", function, "grants"], &[]).await
    }
}
