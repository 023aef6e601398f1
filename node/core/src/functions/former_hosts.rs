//! The host names of deleted apps. Browsers keep sending cookies and passwords to them, so no other owner's app gets one by its name.

use serde::{Deserialize, Serialize};

use crate::ClusterState;
use crate::ids::FunctionName;
use crate::maps::Map;
use crate::references::Owner;
use crate::units::Timestamp;

/// Beyond this, an account's oldest names are forgotten, which are mostly those of previews. No account can displace another's.
const PER_ACCOUNT_MAX: usize = 1_000;

/// The names are those of functions, which stand for their hosts below `http.apps_domain`, and the hosts of routes. Only the latter
/// contain dots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FormerHosts(Map<String, (Owner, Timestamp)>);

impl FormerHosts {
    /// Whether a name is kept for another account than `owner`.
    pub(super) fn keeps_from(&self, name: &str, owner: impl FnOnce() -> Option<Owner>) -> bool {
        self.0.get(name).is_some_and(|(former, _)| owner().as_ref() != Some(former))
    }

    /// An admin's transfer moves an app with its host name.
    pub(crate) fn release(&mut self, name: &FunctionName, former: &Owner) {
        if !self.keeps_from(name.as_str(), || Some(former.clone())) {
            self.0.remove(name.as_str());
        }
    }

    fn keep(&mut self, name: &str, owner: &Owner, now: Timestamp) {
        self.0.insert(name.to_owned(), (owner.clone(), now));
        let own = || self.0.iter().filter(|(_, (former, _))| former == owner);
        if own().count() > PER_ACCOUNT_MAX
            && let Some(oldest) = own().min_by_key(|(_, (_, at))| *at).map(|(name, _)| name.clone())
        {
            self.0.remove(&oldest);
        }
    }
}

impl ClusterState {
    /// Before a function is deleted.
    pub(crate) fn keep_hosts(&mut self, name: &FunctionName) {
        let Some(function) = self.functions.get(name.as_str()).cloned() else { return };
        let owner = self.as_owner(&function.owner);
        let spec = &function.current().spec;
        let had_own_host = !spec.is_worker()
            && !spec.is_tcp()
            && !self.former_hosts.keeps_from(name.as_str(), || Some(owner.clone()));
        if had_own_host {
            self.former_hosts.keep(name.as_str(), &owner, self.clock);
        }
        for route in spec.routes.iter().filter(|route| route.prefix.is_empty()) {
            self.former_hosts.keep(&route.host, &owner, self.clock);
        }
    }
}
