//! The recent requests of a function.

use muster_api::RecentRequests;

use crate::{Client, Error};

/// Selects recent requests. The default selects all kinds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RequestFilter {
    /// Only requests that returned 429 or 5xx, or whose response was cut off.
    pub failed: bool,
    /// Only requests that took at least a second. With `failed`, either is enough.
    pub slow: bool,
    /// The most requests to return, from 1 to 1,000. The default is 100.
    pub limit: Option<u32>,
}

impl Client {
    /// The recent failed and slow requests of a function, and a sample of the others. The newest comes first.
    pub async fn recent_requests(
        &self,
        function: &str,
        filter: &RequestFilter,
    ) -> Result<RecentRequests, Error> {
        let limit = filter.limit.map(|limit| limit.to_string());
        let mut query: Vec<(&str, &str)> = Vec::new();
        query.extend(filter.failed.then_some(("failed", "true")));
        query.extend(filter.slow.then_some(("slow", "true")));
        query.extend(limit.as_deref().map(|limit| ("limit", limit)));
        self.get(&["v1", "functions", function, "requests"], &query).await
    }
}
