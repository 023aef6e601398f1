//! The `[tenants]` table of a function.

use serde::{Deserialize, Serialize};

use crate::functions::{Function, InvalidSpec, Protocol, Spec, Version, check, within};
use crate::units::Millis;

pub const TENANTS_DEFAULT: u32 = 1_000;
/// Tenants of one function.
pub const TENANTS_MAX: u32 = 100_000;
const DELETE_AFTER_MAX: Millis = Millis::from_secs(3_650 * 24 * 3_600);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenancy {
    pub from: TenantSource,
    pub max: Option<u32>,
    /// A tenant that was not used for this long is deleted.
    pub delete_after: Option<Millis>,
}

/// What decides the tenant of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TenantSource {
    Header,
    Account,
}

impl Tenancy {
    pub fn max_in_effect(&self) -> u32 {
        self.max.unwrap_or(TENANTS_DEFAULT)
    }
}

impl Function {
    /// The version that tenants run. A version that fails to start never becomes this one.
    pub fn of_tenants(&self) -> &Version {
        self.in_service().unwrap_or(self.current())
    }

    /// The table that is in effect.
    pub fn tenancy(&self) -> Option<&Tenancy> {
        self.of_tenants().spec.app.tenants.as_ref()
    }
}

impl Spec {
    pub(crate) fn validate_tenants(&self) -> Result<(), InvalidSpec> {
        let Some(tenancy) = &self.app.tenants else { return Ok(()) };
        within("tenants.max", tenancy.max_in_effect().into(), 1, TENANTS_MAX.into())?;
        if let Some(span) = tenancy.delete_after {
            within("tenants.delete_after_ms", span.0, 1_000, DELETE_AFTER_MAX.0)?;
        }
        let has_requests = !matches!(self.protocol, Protocol::None | Protocol::Tcp);
        check(has_requests, "tenants", "needs a `protocol` with requests, which name their tenant")?;
        let unnamed = "would run without a tenant: leave this out, or remove `[tenants]`";
        check(self.scaling.min == 0, "scaling.min", unnamed)?;
        check(self.app.workers.is_empty(), "workers", unnamed)?;
        check(self.background.schedules.is_empty(), "schedules", unnamed)?;
        check(self.background.events.is_empty(), "events", unnamed)?;
        check(self.webhook.is_none(), "webhook", unnamed)?;
        check(!self.is_generated(), "tenants", "are not for a connector")?;
        check(self.traffic.affinity.is_none(), "affinity", "a tenant has one instance: leave this out")?;
        let problem = "a host without a quorum cannot know that a tenant has no other instance";
        check(!self.serve_without_quorum, "serve_without_quorum", problem)?;
        let problem = "a shared volume would show each tenant the files of the others";
        check(self.hosting.volumes.iter().all(|volume| !volume.shared), "volumes", problem)
    }
}
