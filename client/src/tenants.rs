//! The tenants of a function.

use http::Method;
use muster_api::Tenant;

use crate::client::route;
use crate::transport::RetryRule;
use crate::{Body, Client, Error, List};

impl Client {
    /// All tenants of a function, ordered by id. [`List::tenants`] reads them page by page.
    pub async fn tenants(&self, function: &str) -> Result<Vec<Tenant>, Error> {
        let list = List::tenants(function);
        let mut tenants = Vec::new();
        let mut after = None;
        loop {
            let page = self.page(&list, None, after.as_deref()).await?;
            tenants.extend(page.items);
            after = page.next;
            if after.is_none() {
                return Ok(tenants);
            }
        }
    }

    pub async fn tenant(&self, function: &str, tenant: &str) -> Result<Tenant, Error> {
        self.get(&["v1", "functions", function, "tenant"], &[("tenant", tenant)]).await
    }

    /// Creates a tenant and its volumes, unless it exists. This starts no instance.
    pub async fn create_tenant(&self, function: &str, tenant: &str) -> Result<Tenant, Error> {
        let path = route(&["v1", "functions", function, "tenant"], &[("tenant", tenant)])?;
        self.call(Method::PUT, path, Body::empty(), RetryRule::Harmless).await?.json()
    }

    /// Stops a tenant, and deletes it with its volumes and jobs. If its instance takes more than a few seconds to stop, this
    /// returns while [`Client::tenant`] still shows it as `deleting`.
    pub async fn delete_tenant(&self, function: &str, tenant: &str) -> Result<(), Error> {
        self.delete(&["v1", "functions", function, "tenant"], &[("tenant", tenant)]).await
    }
}
