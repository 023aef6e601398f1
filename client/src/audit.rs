//! The audit log.

use muster_api::AuditRecord;

use crate::{Client, Error};

impl Client {
    /// Changes to functions, permissions, billing and members, by time. `from` (inclusive) and `to` (exclusive) are
    /// RFC 3339.
    pub async fn audit(&self, from: Option<&str>, to: Option<&str>) -> Result<Vec<AuditRecord>, Error> {
        let bounds = [("from", from), ("to", to)];
        let given: Vec<(&str, &str)> =
            bounds.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
        self.get(&["v1", "audit"], &given).await
    }
}
