//! The host names of deleted apps. Browsers keep sending cookies and passwords to them, so no other owner's app gets one by its name.

use serde::{Deserialize, Serialize};

use crate::ClusterState;
use crate::ids::FunctionName;
use crate::references::Owner;
use crate::remembered::Remembered;

/// The names are those of functions, which stand for their hosts below `http.apps_domain`, and the hosts of routes. Only the latter
/// contain dots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FormerHosts(Remembered<()>);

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
            self.former_hosts.0.insert(name.as_str(), &owner, (), self.clock);
        }
        for route in spec.routes.iter().filter(|route| route.prefix.is_empty()) {
            self.former_hosts.0.insert(&route.host, &owner, (), self.clock);
        }
    }
}
