//! Recent traffic and resource use.

use std::time::Duration;

use muster_api::{RecentTotals, Series};

use crate::{Client, Error};

impl Client {
    /// The series of one function, or the sum of all that the account may manage. `range` is from 10 s to 24 hours.
    pub async fn series(&self, function: Option<&str>, range: Duration) -> Result<Series, Error> {
        let range = format!("{}s", range.as_secs());
        let mut query = vec![("range", range.as_str())];
        query.extend(function.map(|name| ("function", name)));
        self.get(&["v1", "series"], &query).await
    }

    /// The requests of each function that the account may manage. `range` is from 10 s to 24 hours.
    pub async fn recent_totals(&self, range: Duration) -> Result<RecentTotals, Error> {
        self.get(&["v1", "series", "totals"], &[("range", &format!("{}s", range.as_secs()))]).await
    }
}
