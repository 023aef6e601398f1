//! Where the client's account is told of trouble.

use muster_api::{Notifications, SetNotifications};

use crate::{Client, Error};

const PATH: &[&str] = &["v1", "notifications"];

impl Client {
    /// Returns 404 if the account has no URL.
    pub async fn notifications(&self) -> Result<Notifications, Error> {
        self.get(PATH, &[]).await
    }

    pub async fn set_notifications(&self, url: &str) -> Result<Notifications, Error> {
        let mut body = SetNotifications::default();
        url.clone_into(&mut body.url);
        Ok(self.put(PATH, &[], &body).await?.1)
    }

    pub async fn delete_notifications(&self) -> Result<(), Error> {
        self.delete(PATH, &[]).await
    }

    /// Returns before the message is sent. [`Client::notifications`] shows the outcome.
    pub async fn test_notifications(&self) -> Result<(), Error> {
        self.post_empty(&["v1", "notifications", "test"]).await
    }
}
