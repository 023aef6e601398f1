//! Applies the commands of [`services`](crate::services), and decides where the names in a spec's `services` lead.

use std::collections::{BTreeMap, BTreeSet};

use super::{ClusterState, CommandResult, Reply};
use crate::accounts::Action;
use crate::functions::{Spec, Version};
use crate::ids::{AccountName, FunctionName};
use crate::instances::Instance;
use crate::rejection::{Rejection, ResourceKind};
use crate::services::{Command, Service, TCP_SINCE, Target};

impl ClusterState {
    pub(super) fn services_command(&mut self, command: &Command) -> CommandResult {
        match command {
            Command::Put { name, service } => {
                if let Some(unknown) =
                    service.accounts.iter().find(|name| self.accounts.get(name.as_str()).is_none())
                {
                    return Err(Rejection::missing(ResourceKind::Account, unknown));
                }
                self.services.put(name, service)?;
            }
            Command::Delete { name } => self.services.delete(name)?,
        }
        Ok(Reply::Done)
    }

    /// The services that the functions of an account may use.
    pub fn services_of(&self, owner: &AccountName) -> impl Iterator<Item = (&String, &Service)> {
        let is_admin = self.accounts.is_admin(owner);
        self.services.iter().filter(move |(_, service)| is_admin || service.accounts.contains(owner))
    }

    /// The names that an instance of `caller` has for services, and where they lead. `None`: nowhere at present.
    pub fn service_names(
        &self,
        caller: &FunctionName,
        owner: &AccountName,
        spec: &Spec,
    ) -> BTreeMap<String, Option<Target>> {
        // An instance may outlive its function, whose name another account can take.
        let is_owner = self.functions.get(caller.as_str()).is_some_and(|it| it.owner == *owner);
        let is_allowed = |target: &Target| match target {
            Target::Address(_) => true,
            Target::Function { name, .. } => {
                is_owner
                    && self.allows(owner, Action::Invoke, name)
                    && self.target_problem(caller, name).is_none()
            }
        };
        let mut names = BTreeMap::new();
        for name in &spec.hosting.services {
            names.insert(name.clone(), self.listed_target(name, owner).filter(is_allowed));
        }
        for (key, name, port) in self.accessories_reached_by(caller, spec) {
            names.insert(key, is_owner.then_some(Target::Function { name, port }));
        }
        names
    }

    /// Whether one of the names of an instance leads to a function.
    pub fn may_connect(&self, instance: &Instance, to: &FunctionName) -> bool {
        let Some(function) = self.functions.get(instance.function.as_str()) else { return false };
        // A draining instance may outlive its version.
        let version = function.version(instance.version).unwrap_or(function.current());
        let names = self.service_names(&instance.function, &instance.owner, &version.spec);
        names.values().any(|target| matches!(target, Some(Target::Function { name, .. }) if name == to))
    }

    /// What a name in `services` means if it is no accessory's. The owner may lack the right to invoke a function.
    fn listed_target(&self, name: &str, owner: &AccountName) -> Option<Target> {
        let is_usable =
            |service: &&Service| service.accounts.contains(owner) || self.accounts.is_admin(owner);
        if let Some(service) = self.services.get(name).filter(is_usable) {
            return Some(Target::Address(service.address.clone()));
        }
        let spec = &self.functions.get(name)?.current().spec;
        spec.is_tcp().then_some(Target::Function { name: name.parse().ok()?, port: spec.port })
    }

    /// The names in `services` that are no accessory's.
    fn listed_names<'a>(&self, caller: &FunctionName, spec: &'a Spec) -> Vec<&'a String> {
        let is_accessory =
            |name: &String| self.accessories_reached_by(caller, spec).iter().any(|(key, ..)| key == name);
        spec.hosting.services.iter().filter(|name| !is_accessory(name)).collect()
    }

    /// The functions that these versions of `caller` mean by the names in `services`.
    pub(super) fn listed_functions<'a>(
        &self,
        caller: &FunctionName,
        versions: impl IntoIterator<Item = &'a Version>,
    ) -> BTreeSet<FunctionName> {
        let Some(function) = self.functions.get(caller.as_str()) else { return BTreeSet::new() };
        let names = versions.into_iter().flat_map(|version| self.listed_names(caller, &version.spec));
        let functions = names.filter_map(|name| match self.listed_target(name, &function.owner)? {
            Target::Function { name, .. } => Some(name),
            Target::Address(_) => None,
        });
        functions.collect()
    }

    pub(super) fn check_services(
        &self,
        caller: &FunctionName,
        spec: &Spec,
        owner: &AccountName,
    ) -> Result<(), Rejection> {
        let is_usable = |name: &String| match self.listed_target(name, owner) {
            Some(Target::Address(_)) => true,
            Some(Target::Function { name, .. }) => self.allows(owner, Action::Invoke, &name),
            None => spec.is_tcp() && name == caller.as_str(),
        };
        let listed = self.listed_names(caller, spec);
        let Some(name) = listed.into_iter().find(|name| !is_usable(name)) else { return Ok(()) };
        let set = format!("muster service set {name} HOST:PORT");
        // Replicas compare their replies, so the text changes only with the cluster version.
        let allow = if self.version >= crate::teams::TEAMS_SINCE {
            format!("muster service allow {name} {owner}")
        } else {
            format!("{set} --account {owner}")
        };
        let of_function = if self.version >= TCP_SINCE {
            ". A function is a service if it has `protocol = \"tcp\"` and the owner may invoke it, as after `muster grant`"
        } else {
            ""
        };
        Err(if self.accounts.is_admin(owner) {
            Rejection::Conflict(format!(
                "`services`: there is no service `{name}`: create it with `{set}`{of_function}"
            ))
        } else {
            Rejection::Forbidden(format!(
                "`services`: the account `{owner}` may not use the service `{name}`, or there is none: an admin can \
                 allow it with `{allow}`{of_function}"
            ))
        })
    }
}
