//! The tenants in a spec.

use serde::{Deserialize, Serialize};

use crate::spec::printed::{Printed, printed};

/// Gives each tenant an instance and volumes of its own. The first request for a tenant creates it. Not with `scaling.min`,
/// `workers`, `schedules`, `events`, `webhook`, `affinity`, `serve_without_quorum`, `shared` volumes, or the protocols `tcp` and
/// `none`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Tenants {
    /// What names the tenant of a request. It cannot change while tenants exist.
    pub from: TenantSource,
    /// How many tenants may exist: 1 to 100,000. If absent, 1,000. `scaling.max` limits how many have an instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max: Option<u32>,
    /// How long a tenant may be unused before it is deleted with its files, in milliseconds: from 1,000 to ten years. If
    /// absent, it is kept. After a change, idle time counts from then on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delete_after_ms: Option<u64>,
}

impl Tenants {
    pub fn new(from: TenantSource) -> Self {
        Tenants { from, max: None, delete_after_ms: None }
    }
}

printed!(Tenants; shown: from, max, delete_after_ms);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum TenantSource {
    /// The header `Muster-Tenant`. Any account that may invoke the function can name any tenant.
    Header,
    /// The caller's account. Only accounts that manage the function can name another tenant.
    Account,
}

impl Printed for TenantSource {}
