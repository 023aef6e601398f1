//! Protection of apps.

use crate::{Client, Error};

impl Client {
    /// Lets only the owner of an app, the owner's managers and admins change it, run commands in it and read its data.
    pub async fn protect(&self, function: &str) -> Result<(), Error> {
        self.put_empty(&["v1", "functions", function, "protection"]).await
    }

    /// Ends the protection of an app, which may have been deleted.
    pub async fn unprotect(&self, function: &str) -> Result<(), Error> {
        self.delete(&["v1", "functions", function, "protection"], &[]).await
    }
}
