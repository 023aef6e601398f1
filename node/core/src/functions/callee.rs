//! What a request calls: a function, one version of it, or one of its tenants.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{
    Function, Functions, KEEP_ALIVE_UNKNOWN, KeepAlive, LaunchHealth, Protocol, ScalingPolicy, Version,
};
use crate::ids::{FunctionName, TenantId};
use crate::layout::Since;
use crate::sleep::SLEEP_AFTER_UNKNOWN;
use crate::tenants;
use crate::units::Millis;

const HEALTHY: &LaunchHealth = &LaunchHealth::HEALTHY;

/// A function, or one of its versions or tenants. Each callee has its own instances and its own queue, and is scaled by its own
/// demand. Permissions, limits, metrics and usage belong to the function.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Callee {
    pub function: FunctionName,
    /// `None`: the current version. Until a new version is ready, instances of the previous one serve its requests.
    pub version: Option<u64>,
    /// Never together with `version`. It is not displayed, because other tenants may read the text.
    #[serde(default, with = "Since::<19>")]
    pub tenant: Option<TenantId>,
}

impl Callee {
    pub fn of_tenant(function: FunctionName, tenant: TenantId) -> Callee {
        Callee { function, version: None, tenant: Some(tenant) }
    }
}

impl From<FunctionName> for Callee {
    fn from(function: FunctionName) -> Self {
        Callee { function, version: None, tenant: None }
    }
}

impl fmt::Display for Callee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.version {
            None => write!(f, "{}", self.function),
            Some(version) => write!(f, "{}:{version}", self.function),
        }
    }
}

/// What the state knows about a callee.
#[derive(Clone, Copy, Debug)]
pub struct ResolvedCallee<'a> {
    pub function: &'a Function,
    /// The version that new instances run.
    pub version: &'a Version,
    pub health: &'a LaunchHealth,
    /// Whether the request names the version.
    pub by_version: bool,
    pub is_tenant: bool,
}

impl ResolvedCallee<'_> {
    /// The policy of the version. If it is called by its number or an alias, there are two differences: it keeps its
    /// minimum of instances only while an alias gives it calls, because otherwise each old version would; and its
    /// times are not adaptive, because idle times are recorded only for whole functions. Provisioned requests raise its minimum.
    pub fn scaling(&self) -> ScalingPolicy {
        let mut policy = self.version.spec.scaling.clone();
        if self.by_version {
            if !self.function.has_share(self.version.number) {
                policy.min = 0;
            }
            policy.min = policy.min.max(self.function.provisioned_instances(self.version));
        }
        if self.by_version || self.is_tenant {
            policy.max = self.instances_max();
            if policy.keep_alive == KeepAlive::Adaptive {
                policy.keep_alive = KeepAlive::Fixed(KEEP_ALIVE_UNKNOWN);
            }
            if policy.sleep_after == Some(KeepAlive::Adaptive) {
                policy.sleep_after = Some(KeepAlive::Fixed(SLEEP_AFTER_UNKNOWN));
            }
        }
        if !self.is_tenant && self.function.tenancy().is_some() && self.version.spec.app.tenants.is_some() {
            // Its own instance gets no requests.
            let keep_alive = KeepAlive::Fixed(Millis::ZERO);
            policy = ScalingPolicy { min: 0, max: 1, keep_alive, sleep_after: None, ..policy };
        }
        if self.version.spec.protocol == Protocol::None {
            // A worker has no requests to scale by, and an alias must not run a second set of them.
            policy.min = if self.by_version { 0 } else { policy.min.max(1) };
            policy.max = policy.min.max(1);
            policy.keep_alive = KeepAlive::Fixed(KEEP_ALIVE_UNKNOWN);
            policy.sleep_after = None;
        }
        policy
    }

    /// A published version never gets a new spec, so it may scale as far as the current one.
    pub fn instances_max(&self) -> u32 {
        let function = self.function;
        let own = self.version.spec.scaling.max;
        if self.version.spec.app.tenants.is_some() {
            return tenants::instances_max();
        }
        if !self.by_version {
            return own;
        }
        let is_published = function.is_published(self.version.number);
        let current = if is_published { function.current().spec.scaling.max } else { 0 };
        own.max(current).max(function.provisioned_instances(self.version))
    }
}

impl Functions {
    /// `None` if the function does not exist or has no such version or no `[tenants]` any more. The launch health of a tenant is only in
    /// [`ClusterState::called`](crate::ClusterState::called).
    pub fn called(&self, callee: &Callee) -> Option<ResolvedCallee<'_>> {
        let function = self.get(callee.function.as_str())?;
        if callee.tenant.is_none() {
            return function.called(callee.version);
        }
        let version = function.of_tenants();
        let called =
            ResolvedCallee { function, version, health: HEALTHY, by_version: false, is_tenant: true };
        (version.spec.app.tenants.is_some() && callee.version.is_none()).then_some(called)
    }
}

impl Function {
    /// `version`: `None` for the current one, as in [`Callee::version`].
    pub fn called(&self, version: Option<u64>) -> Option<ResolvedCallee<'_>> {
        Some(match version {
            None => ResolvedCallee {
                function: self,
                version: self.current(),
                health: &self.health,
                by_version: false,
                is_tenant: false,
            },
            Some(number) => ResolvedCallee {
                function: self,
                version: self.version(number)?,
                health: self.health_by_version.get(&number).unwrap_or(HEALTHY),
                by_version: true,
                is_tenant: false,
            },
        })
    }
}
