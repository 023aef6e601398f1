//! The audit log.

use muster_api::AuditRecord;

use crate::{Client, Error, List};

impl Client {
    /// Changes to functions, permissions, billing and members, by time. `from` (inclusive) and `to` (exclusive) are
    /// RFC 3339.
    pub async fn audit(&self, from: Option<&str>, to: Option<&str>) -> Result<Vec<AuditRecord>, Error> {
        self.whole(List::audit(None, from, to)).await
    }
}
