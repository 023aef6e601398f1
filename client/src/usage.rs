//! Metered usage by account and function.

use muster_api::{Grain, SetUsageWebhook, Usage, UsageWebhook};

use crate::{Client, Error, List};

/// Filters and grouping. Every field is optional.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UsageQuery {
    pub account: Option<String>,
    pub function: Option<String>,
    /// RFC 3339, inclusive.
    pub from: Option<String>,
    /// RFC 3339, exclusive.
    pub to: Option<String>,
    pub by: Option<Grain>,
}

impl Client {
    pub async fn usage(&self, query: &UsageQuery) -> Result<Vec<Usage>, Error> {
        self.whole(List::usage(query)).await
    }

    /// Where usage is sent.
    pub async fn usage_webhook(&self) -> Result<UsageWebhook, Error> {
        self.get(&["v1", "usage", "webhook"], &[]).await
    }

    /// Sends usage to a URL from now on.
    pub async fn set_usage_webhook(&self, to: &SetUsageWebhook) -> Result<UsageWebhook, Error> {
        let (_, set) = self.put(&["v1", "usage", "webhook"], &[], to).await?;
        Ok(set)
    }

    /// Stops sending usage.
    pub async fn delete_usage_webhook(&self) -> Result<(), Error> {
        self.delete(&["v1", "usage", "webhook"], &[]).await
    }
}
