//! Services that functions may reach. For admins.

use muster_api::{Service, SetService};

use crate::{Client, Error, List};

impl Client {
    pub async fn services(&self) -> Result<Vec<Service>, Error> {
        self.whole(List::services()).await
    }

    pub async fn service(&self, name: &str) -> Result<Service, Error> {
        self.get(&["v1", "services", name], &[]).await
    }

    /// Creates or replaces a service.
    pub async fn set_service(&self, name: &str, service: &SetService) -> Result<Service, Error> {
        Ok(self.put(&["v1", "services", name], &[], service).await?.1)
    }

    pub async fn delete_service(&self, name: &str) -> Result<(), Error> {
        self.delete(&["v1", "services", name], &[]).await
    }
}
