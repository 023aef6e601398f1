//! Applies a [`Transfer`]. It is made on a copy of the state, which replaces the state only if nothing stood in the way.

use std::collections::{BTreeMap, BTreeSet};

use super::{ClusterState, CommandResult, Reply};
use crate::accounts::check_limit;
use crate::functions::{ENVIRONMENTS_SINCE, Function, Transfer};
use crate::ids::{AccountName, FunctionName, PackageDigest};
use crate::instances::{DrainReason, Instance};
use crate::rejection::{Rejection, ResourceKind};
use crate::secrets::SecretName;
use crate::version::SAFE_DEFAULTS_SINCE;

/// Without repetitions: an app and its workers need the same things.
#[derive(Default)]
struct Obstacles(BTreeMap<String, Rejection>);

impl Obstacles {
    fn note(&mut self, result: Result<(), Rejection>) {
        self.0.extend(result.err().map(|obstacle| (obstacle.to_string(), obstacle)));
    }

    fn add(&mut self, text: String) {
        self.note(Err(Rejection::Conflict(text)));
    }

    fn verdict(mut self, Transfer { name, owner, .. }: &Transfer) -> Result<(), Rejection> {
        if self.0.len() <= 1 {
            return self.0.pop_first().map_or(Ok(()), |(_, only)| Err(only));
        }
        let list: String = self.0.keys().map(|text| format!("\n  - {text}")).collect();
        Err(Rejection::Conflict(format!("`{name}` cannot move to `{owner}` yet:{list}")))
    }
}

impl ClusterState {
    pub(super) fn transfer(&mut self, transfer: &Transfer) -> CommandResult {
        let Transfer { name, owner, .. } = transfer;
        self.accounts.get(owner.as_str()).ok_or_else(|| Rejection::missing(ResourceKind::Account, owner))?;
        self.functions.get(name.as_str()).ok_or_else(|| Rejection::missing(ResourceKind::Function, name))?;
        let has_other_owner =
            |part: &FunctionName| self.owner_of(part).is_some_and(|it| it.account != *owner);
        if let Some(app) = self.functions.app_of(name).filter(has_other_owner) {
            self.check_not_accessory(name, None)?;
            return Err(Rejection::Conflict(format!(
                "`{name}` is a worker of `{app}`, and moves with that app"
            )));
        }
        let transferred = self.with_environments(name);
        let mut parts = Vec::new();
        for function in &transferred {
            parts.extend(self.functions.parts_of(function));
            parts.push(function.clone());
        }
        let mut moved = self.clone();
        let mut obstacles = Obstacles::default();
        for part in parts.iter().filter(|part| has_other_owner(part)) {
            moved.move_part(self, part, (transfer, &parts), &mut obstacles)?;
        }
        moved.check_room_after(self, owner, &mut obstacles);
        obstacles.verdict(transfer)?;
        for function in &transferred {
            moved.settle_workers(function);
            moved.remove_unused_accessories(function);
        }
        *self = moved;
        // The former owner may have no other permission for it.
        Ok(Reply::Revoked)
    }

    /// An app, and the environments and previews that a transfer moves with it.
    pub fn with_environments(&self, app: &FunctionName) -> Vec<FunctionName> {
        let mut all = vec![app.clone()];
        if self.version >= ENVIRONMENTS_SINCE {
            all.extend(self.functions.environments_of(app));
        }
        all
    }

    /// After a function got another owner, and has lost versions. `packages`: those that it needed before.
    pub(super) fn follow_owner(
        &mut self,
        name: &FunctionName,
        former: &AccountName,
        owner: &AccountName,
        packages: &[PackageDigest],
    ) {
        if self.version >= SAFE_DEFAULTS_SINCE {
            // Their present prices name the former owner.
            self.settle_running(|instances, id| instances.get(id).is_some_and(|it| it.function == *name));
            self.plans.follow_owner(name, &self.as_owner(former), &self.as_owner(owner), self.clock);
        }
        self.give_instances(name, owner);
        self.after_new_version(name, packages);
        self.packages.give(&self.packages_of(name), owner);
        self.charge_packages();
    }

    /// Moves the app, an environment, or a part of either.
    fn move_part(
        &mut self,
        before: &ClusterState,
        name: &FunctionName,
        (transfer, parts): (&Transfer, &[FunctionName]),
        obstacles: &mut Obstacles,
    ) -> Result<(), Rejection> {
        let owner = &transfer.owner;
        let former = before.functions.get(name.as_str()).expect("a part exists");
        if former.fallback().is_some()
            && (former.health.consecutive_failures > 0 || !former.current().release.has_passed())
        {
            obstacles.add(format!(
                "the current version of `{name}` has not started, and the earlier one that serves would not move: deploy one that \
                 starts, or run `muster rollback {name}`"
            ));
        }
        self.functions.transfer(name, owner)?;
        let function = self.functions.get(name.as_str()).cloned().expect("it was just transferred");
        self.drain_left_behind(name, former, &function);
        // A removed accessory may return, and must find its data.
        for (id, _) in before.accessory_volumes(name, former).filter(|(_, volume)| volume.is_detached) {
            self.volumes.update(id, |volume| volume.owner = owner.clone());
        }
        self.give_trash(name, former, owner);
        self.follow_owner(name, &former.owner, owner, &before.packages_of(name));
        self.end_ownership(name, &former.owner);
        self.calls.give_jobs(name, &before.as_owner(&former.owner), &before.as_owner(owner));

        for service in function.versions().iter().flat_map(|version| &version.spec.hosting.services) {
            if before.services_of(&former.owner).any(|(usable, _)| usable == service)
                && !self.accounts.is_admin(owner)
            {
                obstacles.note(self.services.allow(service, owner));
            }
        }
        let services = before.listed_functions(name, function.versions());
        let targets = function.targets_in(function.versions()).into_iter().chain(&services);
        for target in targets.filter(|target| !parts.contains(target)) {
            if before.may_invoke(&former.owner, target) && !before.may_invoke(owner, target) {
                obstacles.add(format!(
                    "the app sends to `{target}`, which `{owner}` may not invoke: run `muster grant {owner} {target}`"
                ));
            }
            let chosen =
                if before.owner_of(target).is_some() { before.chosen_owner(name, target) } else { None };
            if let Some(chosen) = chosen.filter(|chosen| chosen.account != *owner) {
                self.references.targets.entry(name.clone()).or_default().insert(target.clone(), chosen);
            }
        }
        let replaced = self.copy_secrets(before, &function, &former.owner, transfer);
        if !transfer.uses_existing {
            for secret in replaced.iter() {
                obstacles.add(format!(
                "`{owner}` has another value for the secret `{secret}`: give the app's secret another name first, or add \
                 `--use-existing-secrets` to let the app use that value"
            ));
            }
        }
        self.replace_instances(name, transfer.change, |version| {
            replaced.iter().any(|secret| version.spec.reveals(secret))
        });
        Ok(())
    }

    /// The former owner keeps its own, which its other functions may use. Returns the secrets that get another value.
    fn copy_secrets(
        &mut self,
        before: &ClusterState,
        function: &Function,
        from: &AccountName,
        transfer: &Transfer,
    ) -> BTreeSet<SecretName> {
        let needed = function.versions().iter().flat_map(|version| version.spec.needed_secrets());
        let (existing, new): (BTreeSet<_>, _) =
            needed.cloned().partition(|name| before.secrets.get(&transfer.owner, name).is_some());
        for name in &new {
            self.secrets.copy(name, from, &transfer.owner);
        }
        &existing - &transfer.equal
    }

    /// An instance of a dropped version may have secrets that do not move.
    fn drain_left_behind(&mut self, name: &FunctionName, former: &Function, function: &Function) {
        let is_left = |instance: &Instance| {
            function.version(instance.version).is_none()
                && former
                    .version(instance.version)
                    .is_none_or(|version| version.spec.needed_secrets().next().is_some())
        };
        let live = self.instances.of_function(name.as_str());
        let left: Vec<_> = live.filter(|(_, instance)| is_left(instance)).map(|(id, _)| id).collect();
        self.instances.drain_lost(name, is_left);
        for id in left {
            self.drain_and_record(id, DrainReason::OldVersion, "its version has secrets of the former owner")
                .expect("a listed instance is live");
        }
    }

    fn check_room_after(&self, before: &ClusterState, owner: &AccountName, obstacles: &mut Obstacles) {
        let limits = self.limits_of(owner);
        let had = before.functions.owned(owner);
        let has = self.functions.owned(owner);
        if has != had {
            obstacles.note(check_limit("functions", has.functions, limits.functions));
            obstacles.note(check_limit("bytes of function specs", has.spec_bytes, limits.spec_bytes));
        }
        obstacles.note(self.secrets.check_room(&before.secrets, owner, limits.secrets, self.version));
        let stored =
            |state: &ClusterState| state.volumes.owned_bytes(owner) + state.packages.used_bytes(owner);
        obstacles.note(before.check_volume_room(owner, stored(self).saturating_sub(stored(before))));
    }
}
