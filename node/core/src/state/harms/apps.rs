//! What a new spec drops of an app's restrictions and data, and whose app it replaces.

use std::collections::BTreeSet;

use crate::accounts::{Action, Pattern};
use crate::consequences::{Consequence, Harm};
use crate::functions::{Function, Publish, Spec};
use crate::ids::{AccountName, FunctionName, VolumeName};
use crate::state::{Actor, ClusterState};

impl ClusterState {
    pub(super) fn harms_of_put(
        &self,
        name: &FunctionName,
        if_version: Option<u64>,
        after: &ClusterState,
        actor: &Actor,
    ) -> Vec<Harm> {
        let mut harms = self.harms_of_spec(name, after);
        // A request that names the version which it replaces has not met the function by accident.
        if let Some((function, _)) = self.with_new_spec(name, after)
            && if_version.is_none()
            && !self.works_on(&actor.account, name, function)
        {
            let owner = &function.owner;
            let remedy = if self.teams.get(owner, &actor.account).is_some() {
                format!("to deploy it as your team, add `--as {owner}`")
            } else {
                format!("choose another name, or accept that owner with `--owner {owner}`")
            };
            harms.push(Consequence::Replace.because(format!(
                "function `{name}` belongs to the account `{owner}`, which could read your code and environment: {remedy}"
            )));
        }
        harms
    }

    pub(super) fn harms_of_spec(&self, name: &FunctionName, after: &ClusterState) -> Vec<Harm> {
        // The same spec may get another image.
        let losses = [self.files_dropped(name, after), self.units_given_away(name, after)].concat();
        let Some((function, new)) = self.with_new_spec(name, after) else { return losses };
        let mut effects: BTreeSet<_> =
            function.admitting_specs().flat_map(|old| guards_dropped(old, new)).collect();
        if function.confining_spec().hosting.egress.is_some() && new.hosting.egress.is_none() {
            effects.insert("`egress`, so its instances could reach every destination");
        }
        if function.tenancy().is_some() && new.app.tenants.is_none() {
            effects.insert("`[tenants]`, so all callers would share its instances and files");
        }
        let opened =
            effects.iter().map(|effect| Consequence::Open.because(format!("`{name}` would lose {effect}")));
        let published = newly_published(name, &function.current().spec, new);
        opened.chain(published).chain(self.volumes_left(name, Some(new))).chain(losses).collect()
    }

    /// A request to go back to an earlier spec does not itself say `durability = "snapshot"`.
    pub(super) fn harms_of_way_back(&self, name: &FunctionName, after: &ClusterState) -> Vec<Harm> {
        let mut harms = self.harms_of_spec(name, after);
        let Some((function, new)) = self.with_new_spec(name, after) else { return harms };
        let Some(serving) = function.in_service() else { return harms };
        let (replicated, plain) =
            (self.volumes_that(name, &serving.spec, true), self.volumes_that(name, new, false));
        harms.extend(replicated.intersection(&plain).map(|(app, volume)| {
            Consequence::Erase.because(format!(
                "`{app}` would stop replicating its volume `{volume}`, so a lost host would take writes that clients have seen"
            ))
        }));
        harms
    }

    /// Those of an app and of its accessories.
    fn volumes_that(
        &self,
        name: &FunctionName,
        spec: &Spec,
        survive_host: bool,
    ) -> BTreeSet<(FunctionName, VolumeName)> {
        let accessories = spec.accessories(name).unwrap_or_default();
        let mut found = BTreeSet::new();
        for (app, spec) in accessories.iter().map(|(name, spec)| (name, spec)).chain([(name, spec)]) {
            let volumes = spec.hosting.volumes.iter();
            let such = volumes.filter(|it| self.durability_of(spec, it).survives_host() == survive_host);
            found.extend(such.map(|it| (app.clone(), it.name.clone())));
        }
        found
    }

    /// The function with its spec in `after`, if that is another one.
    fn with_new_spec<'s>(
        &'s self,
        name: &FunctionName,
        after: &'s ClusterState,
    ) -> Option<(&'s Function, &'s Spec)> {
        let function = self.functions.get(name.as_str())?;
        let new = &after.functions.get(name.as_str())?.current().spec;
        (!function.current().spec.is_same(new)).then_some((function, new))
    }

    /// Admins share their functions. Others share one whose exact name they are granted, or that they have deployed for its owner before.
    fn works_on(&self, caller: &AccountName, name: &FunctionName, function: &Function) -> bool {
        if function.owner == *caller {
            return true;
        }
        if self.accounts.is_admin(caller) {
            return self.accounts.is_admin(&function.owner);
        }
        let Some(account) = self.accounts.get(caller.as_str()) else { return false };
        if account.grants.get(&Pattern::exact(name)).is_some_and(|actions| actions.contains(Action::Manage)) {
            return self.is_managed_by_name(caller, name);
        }
        // The oldest version may be from before a transfer, and a deleted account may have had the caller's name.
        let mut later = function.versions().iter().skip(1);
        later.any(|version| version.by == *caller && version.created_at >= account.created_at)
    }

    /// Whether an admin has granted the account to manage exactly this function.
    pub fn is_managed_by_name(&self, account: &AccountName, name: &FunctionName) -> bool {
        let pattern = Pattern::exact(name);
        let granted = self.accounts.get(account.as_str()).and_then(|account| account.grants.get(&pattern));
        granted.is_some_and(|actions| actions.contains(Action::Manage))
            && !self.is_grant_shared(account, name)
            && self.grant_covers(account, &pattern, name)
    }

    /// The volumes with files that the app or an accessory would stop using. `new`: `None` if the app is deleted.
    ///
    /// Only a version that has served counts, so that the volumes of a failed deployment do not hinder its rollback.
    pub(super) fn volumes_left(&self, name: &FunctionName, new: Option<&Spec>) -> Vec<Harm> {
        let serving = self.functions.get(name.as_str()).and_then(|function| function.in_service());
        let Some(old) = serving.map(|version| &*version.spec) else { return Vec::new() };
        let has_same_users = new.is_some_and(|new| new.app.tenants.is_some() == old.app.tenants.is_some());
        let kept = new.map(|new| volumes_in(name, new)).unwrap_or_default();
        let mut harms = Vec::new();
        for (owner, volume, shared) in volumes_in(name, old) {
            // Each tenant has its own copy of a volume, unless that is shared.
            let is_of_users = owner == *name && !shared;
            if kept.contains(&(owner.clone(), volume.clone(), shared)) && (has_same_users || !is_of_users) {
                continue;
            }
            let Some((_, own)) = self.volumes.find(&owner, &volume) else { continue };
            let (has_files, whose) = if old.app.tenants.is_some() && is_of_users {
                (self.tenants.count(name) > 0, "its tenants' files")
            } else {
                let is_filled = own.history.latest().is_some_and(|latest| latest.content.files > 0);
                (is_filled || own.is_open || own.is_shared, "the files")
            };
            harms.extend(has_files.then(|| {
                Consequence::Erase
                    .because(format!("`{owner}` would leave {whose} in its volume `{volume}` behind"))
            }));
        }
        harms
    }
}

/// The owner and the name of each volume of an app and its accessories, and whether it is `shared`.
fn volumes_in(name: &FunctionName, spec: &Spec) -> BTreeSet<(FunctionName, VolumeName, bool)> {
    let accessories = spec.accessories(name).unwrap_or_default();
    let mut found = BTreeSet::new();
    for (name, spec) in accessories.iter().map(|(name, spec)| (name, spec)).chain([(name, spec)]) {
        let owner = spec.volume_group(name).unwrap_or_else(|| name.clone());
        found.extend(spec.hosting.volumes.iter().map(|it| (owner.clone(), it.name.clone(), it.shared)));
    }
    found
}

/// Release 1.2 has left out the admin tools of a Compose file, and kept its other services private.
fn newly_published(name: &FunctionName, old: &Spec, new: &Spec) -> Vec<Harm> {
    let is_converted = old.app.stack.is_none() && new.app.stack.is_some() && new.public;
    let published = new.app.accessories.iter().filter(|(_, it)| is_converted && it.publish == Publish::AsApp);
    let harm = |(key, _)| {
        Consequence::Open.because(format!(
            "`{name}-{key}` would be public like its app, unless function.toml has `accessories.{key}.publish = \"private\"`"
        ))
    };
    published.map(harm).collect()
}

/// Each completes "it would lose …". A setting that is stated, even with a wider value, is no omission.
fn guards_dropped(old: &Spec, new: &Spec) -> impl Iterator<Item = &'static str> + use<> {
    let is_called = !new.is_tcp() && !new.is_worker();
    let guards = [
        (
            old.traffic.allowed_paths.is_some() && new.traffic.allowed_paths.is_none(),
            "`allowed_paths`, so callers could request every path",
        ),
        (
            new.webhook.is_none() && new.admits_unsigned(old),
            "`webhook`, so anyone could call it without a signature",
        ),
        (
            old.rate.in_flight.is_some() && new.rate.in_flight.is_none(),
            "`rate.in_flight`, so it would take any number of requests at once",
        ),
        (
            old.rate.requests_per_second.is_some() && new.rate.requests_per_second.is_none(),
            "`rate.requests_per_second`, so it would take requests at any rate",
        ),
    ];
    guards.into_iter().filter(move |(is_dropped, _)| is_called && *is_dropped).map(|(_, effect)| effect)
}
