//! Access belongs to an app, not to its versions. So code that comes from elsewhere, in a rollback, a restore or a promotion, admits
//! only the callers that both its own spec and the app admit, and reaches only the destinations that both reach.

use std::sync::Arc;

use super::app::SECRET_ENV_MAX;
use super::helper_guards::{DJANGO, ROUTES};
use super::{Cors, Function, Functions, PathPrefixes, Program, Qualifier, Settings, Spec, Version, Webhook};
use crate::ClusterState;
use crate::ids::FunctionName;
use crate::secrets::SecretName;

impl Function {
    /// The version that keeps serving because the current one has failed.
    pub fn version_behind_failure(&self) -> Option<&Version> {
        let has_failed = self.health.consecutive_failures > 0 || self.current().release.has_failed();
        if has_failed { Some(self.fallback()?.version) } else { None }
    }

    /// The specs that decide who is admitted. A deployment closes an app at once, but one that fails opens nothing.
    pub(crate) fn admitting_specs(&self) -> impl Iterator<Item = &Spec> {
        let versions = [self.current()].into_iter().chain(self.version_behind_failure());
        versions.map(|version| &*version.spec)
    }

    /// Makes `spec` refuse everyone whom this function refuses now. Returns the keys of the settings that this has changed.
    pub fn restrict(&self, spec: &mut Spec) -> Vec<&'static str> {
        // The current spec comes last, so that its webhook's secret stays.
        let versions = self.version_behind_failure().into_iter().chain([self.current()]);
        let mut keys = spec.restrict_to_all(versions.map(|version| &*version.spec));
        keys.extend(spec.confine_to(self.confining_spec()).then_some("egress"));
        keys
    }

    /// The `egress` of a deployment that is pending or has failed has never applied, and may be why it does not work.
    pub(crate) fn confining_spec(&self) -> &Spec {
        &self.in_service().unwrap_or(self.current()).spec
    }

    /// Whether a version has served, or is in service and has not failed to start.
    fn has_succeeded(&self) -> bool {
        self.in_service().is_some_and(|version| version.has_worked || self.health.consecutive_failures == 0)
    }

    /// The version that would be in service in `after`, if it reaches a destination that this function does not.
    pub(crate) fn wider_successor(&self, after: &Function) -> Option<u64> {
        let successor = after.in_service()?;
        let is_earlier = successor.number < self.in_service()?.number;
        (is_earlier && Spec::clone(&successor.spec).confine_to(self.confining_spec()))
            .then_some(successor.number)
    }

    /// Gives `spec` the variables that are secrets now. Its own value, in `env`, in another secret or in a packed `.env`, was probably
    /// replaced.
    pub(crate) fn keep_secret_variables(&self, spec: &mut Spec) {
        let Some(working) = self.worked().next() else { return };
        for (variable, secret) in &working.spec.app.secret_env {
            if !spec.sets(variable) && !self.came_with_accessory(variable, spec) {
                spec.app.secret_env.insert(variable.clone(), secret.clone());
            }
        }
        spec.follow_secrets(|variable| self.last_with(variable)?.app.secret_env.get(variable));
    }

    /// A variable that was removed counts as what it was last.
    fn last_with(&self, variable: &str) -> Option<&Spec> {
        self.worked().map(|version| &*version.spec).find(|spec| spec.sets(variable))
    }

    /// Whether a secret variable was added together with an accessory that `spec` lacks, and so probably leads there.
    fn came_with_accessory(&self, variable: &str, spec: &Spec) -> bool {
        let apps = || self.versions.iter().map(|version| &version.spec.app);
        apps().zip(apps().skip(1)).any(|(before, after)| {
            let is_new = after.secret_env.contains_key(variable) && !before.secret_env.contains_key(variable);
            let mut added = after.accessories.keys().filter(|name| !before.accessories.contains_key(*name));
            is_new && added.any(|name| !spec.app.accessories.contains_key(name))
        })
    }

    /// Earlier releases closed published versions too, so those that are closed now get a setting that says so.
    fn close_old_versions(&mut self) {
        let current = self.current();
        if current.spec.close_old_versions {
            let is_closed = |version: &&Version| {
                version.number != current.number && version.spec.is_open() && !self.is_aliased(version.number)
            };
            let closed: Vec<u64> = self.versions.iter().filter(is_closed).map(|it| it.number).collect();
            for qualifier in closed.into_iter().map(Qualifier::Version) {
                if let Some(own) = self.settings(&qualifier).filter(|own| own.public.is_none()) {
                    let settings = Settings { public: Some(false), ..own.clone() };
                    self.qualified_mut().settings.insert(qualifier, Arc::new(settings));
                }
            }
        }
        for version in self.versions.iter_mut().filter(|version| !version.spec.close_old_versions) {
            Arc::make_mut(&mut version.spec).close_old_versions = true;
        }
    }
}

impl ClusterState {
    /// As [`Function::restrict`], for the function with this name and a deleted one that it has not replaced.
    pub fn restrict(&self, name: &FunctionName, spec: &mut Spec) -> Vec<&'static str> {
        let mut keys = Vec::new();
        if let Some(last) = self.unreplaced_access(name) {
            keys = spec.restrict_to_all([last]);
            keys.extend(spec.confine_to(last).then_some("egress"));
        }
        if let Some(function) = self.functions.get(name.as_str()) {
            let own = function.restrict(spec);
            keys.retain(|key| !own.contains(key));
            keys.extend(own);
        }
        keys
    }

    /// Gives a copy no destination that its original does not reach, or did not. Returns whether that has changed it.
    pub fn confine_as(&self, original: &FunctionName, copy: &mut Spec) -> bool {
        let present = self.functions.get(original.as_str()).map(|function| function.confining_spec());
        let mut is_changed = false;
        for spec in self.unreplaced_access(original).into_iter().chain(present) {
            is_changed |= copy.confine_to(spec);
        }
        is_changed
    }

    /// That of the last deleted function with this name. It counts until a deployment succeeds, because one that fails opens nothing.
    fn unreplaced_access(&self, name: &FunctionName) -> Option<&Spec> {
        let (_, last) = self.former_access.get(name.as_str())?;
        let is_replaced = self.functions.get(name.as_str()).is_some_and(|function| function.has_succeeded());
        (!is_replaced).then_some(last)
    }

    /// As `Function::keep_secret_variables`, for the function with this name and the deleted ones before it.
    pub fn keep_secret_variables_of(&self, name: &FunctionName, spec: &mut Spec) {
        if let Some(function) = self.functions.get(name.as_str()) {
            function.keep_secret_variables(spec);
        }
        spec.follow_secrets(|variable| self.secret_of(name, variable));
    }

    fn secret_of(&self, name: &FunctionName, variable: &str) -> Option<&SecretName> {
        let present = self.functions.get(name.as_str()).and_then(|function| function.last_with(variable));
        let last = present.or_else(|| self.former_access.get(name.as_str()).map(|(_, last)| &**last))?;
        last.app.secret_env.get(variable)
    }

    /// Before a function is deleted. The volume of a database outlives it, so the names of its secrets are kept too.
    pub(crate) fn keep_access(&mut self, name: &FunctionName) {
        let Some(function) = self.functions.get(name.as_str()) else { return };
        let mut last = Spec::clone(&function.current().spec);
        last.hosting.egress.clone_from(&function.confining_spec().hosting.egress);
        self.restrict(name, &mut last);
        let owner = self.as_owner(&function.owner);
        let passwords =
            if last.is_database() { last.revealed_secrets().cloned().collect() } else { Default::default() };
        let mut kept = Spec { secrets: passwords, ..last.into_access() };
        let former = self.former_access.get(name.as_str()).map(|(_, last)| last);
        let specs = function.worked().map(|version| &version.spec).chain(former);
        let variables = specs.flat_map(|spec| spec.app.secret_env.keys());
        let secrets = variables.filter_map(|it| Some((it.clone(), self.secret_of(name, it)?.clone())));
        for (variable, secret) in secrets {
            if kept.app.secret_env.len() < SECRET_ENV_MAX {
                kept.app.secret_env.insert(variable, secret);
            }
        }
        self.former_access.insert(name.as_str(), &owner, Arc::new(kept), self.clock);
    }
}

impl Functions {
    /// Gives stored functions the default of `close_old_versions`. Workers and accessories keep the specs that their apps derive.
    pub(crate) fn close_all_old_versions(&mut self) {
        let apps = self.by_name.iter().filter(|(_, function)| !function.follows_app);
        let names: Vec<FunctionName> = apps.map(|(name, _)| name.clone()).collect();
        for name in names {
            Arc::make_mut(self.by_name.get_mut(&name).expect("it was just listed")).close_old_versions();
        }
    }
}

impl Spec {
    /// Whether it admits some request without a key.
    pub(crate) fn is_open(&self) -> bool {
        self.public || self.webhook.is_some() || !self.traffic.public_paths.is_empty()
    }

    /// Whether it admits anyone to a path at which `earlier` requires a signature.
    pub(crate) fn admits_unsigned(&self, earlier: &Spec) -> bool {
        let Some(webhook) = &earlier.webhook else { return false };
        let signed = PathPrefixes(webhook.signed_paths());
        let mut paths = signed.0.iter().chain(&self.traffic.public_paths.0);
        paths.any(|path| signed.covers(path) && self.is_open_at(path) && !earlier.is_open_at(path))
    }

    fn sets(&self, variable: &str) -> bool {
        self.env.contains_key(variable) || self.app.secret_env.contains_key(variable)
    }

    /// Takes each of its variables from the secret that `present` names for it. A restore's copy of that secret stays.
    fn follow_secrets<'s>(&mut self, present: impl Fn(&str) -> Option<&'s SecretName>) {
        let original = |secret: &SecretName| secret.original().unwrap_or_else(|| secret.clone());
        for variable in self.env.keys().chain(self.app.secret_env.keys()).cloned().collect::<Vec<_>>() {
            if let Some(secret) = present(&variable)
                && self.app.secret_env.get(&variable).map(original) != Some(original(secret))
            {
                self.env.remove(&variable);
                self.app.secret_env.insert(variable, secret.clone());
            }
        }
    }

    /// Only the settings that [`restrict_to`](Self::restrict_to) and [`confine_to`](Self::confine_to) read.
    fn into_access(self) -> Spec {
        let mut access = Spec::new(Program::Command(Vec::new()).into());
        access.public = self.public;
        access.traffic.public_paths = self.traffic.public_paths;
        access.traffic.allowed_paths = self.traffic.allowed_paths;
        access.webhook = self.webhook;
        access.cors = self.cors;
        access.close_old_versions = self.close_old_versions;
        access.serve_without_quorum = self.serve_without_quorum;
        access.rate = self.rate;
        access.hosting.egress = self.hosting.egress;
        access.env = self.env;
        access.env.retain(|variable, _| [ROUTES, DJANGO].contains(&variable.as_str()));
        access
    }

    /// Returns the keys of the settings that this has changed.
    fn restrict_to_all<'s>(&mut self, present: impl IntoIterator<Item = &'s Spec>) -> Vec<&'static str> {
        // Neither has a setting that admits anyone.
        if self.is_tcp() || self.is_worker() {
            return Vec::new();
        }
        let given = self.clone();
        for spec in present {
            self.restrict_to(spec);
        }
        let settings = [
            ("public", given.public != self.public),
            ("public_paths", given.traffic.public_paths != self.traffic.public_paths),
            ("allowed_paths", given.traffic.allowed_paths != self.traffic.allowed_paths),
            ("webhook", given.webhook != self.webhook),
            ("cors", given.cors != self.cors),
            ("close_old_versions", given.close_old_versions != self.close_old_versions),
            ("serve_without_quorum", given.serve_without_quorum != self.serve_without_quorum),
            ("rate.in_flight", given.rate != self.rate),
            ("env.LAMBDA_ROUTES", given.env.get(ROUTES) != self.env.get(ROUTES)),
            ("env.MUSTER_DJANGO", given.env.get(DJANGO) != self.env.get(DJANGO)),
        ];
        settings.into_iter().filter(|(_, is_changed)| *is_changed).map(|(key, _)| key).collect()
    }

    fn restrict_to(&mut self, present: &Spec) {
        let is_open_in_both = |path: &str| self.is_open_at(path) && present.is_open_at(path);
        // A public spec needs the paths of the other only if it becomes private, or as exceptions from a webhook.
        let stays_public =
            self.public && present.public && self.webhook.is_none() && present.webhook.is_none();
        let others = if stays_public { &[][..] } else { &present.traffic.public_paths.0 };
        let public_paths = merged(&self.traffic.public_paths.0, others, is_open_in_both);
        self.traffic.public_paths = PathPrefixes(public_paths);
        self.public &= present.public;
        self.webhook = self.webhook_within(present);
        self.traffic.allowed_paths = match (&self.traffic.allowed_paths, &present.traffic.allowed_paths) {
            (Some(own), Some(now)) => {
                Some(PathPrefixes(merged(&own.0, &now.0, |path| own.covers(path) && now.covers(path))))
            }
            (own, now) => own.clone().or_else(|| now.clone()),
        };
        *self.cors = self.cors.within(&present.cors);
        self.close_old_versions |= present.close_old_versions;
        self.serve_without_quorum &= present.serve_without_quorum;
        self.keep_helper_guards(present);
        // This is how Lambda's users turn a function off.
        if present.rate.in_flight == Some(0) {
            self.rate.in_flight = Some(0);
        }
    }

    /// The present webhook stays. Its own code may rely on signatures, so it keeps requiring them where anyone is admitted now.
    fn webhook_within(&self, present: &Spec) -> Option<Box<Webhook>> {
        let own = self.webhook.iter().flat_map(|webhook| webhook.signed_paths());
        let mut guarded: Vec<String> = own.filter(|path| present.is_open_at(path)).collect();
        if guarded.is_empty() || self.webhook == present.webhook {
            return present.webhook.clone();
        }
        guarded.extend(present.webhook.iter().flat_map(|webhook| webhook.signed_paths()));
        let mut webhook = present.webhook.clone().or_else(|| self.webhook.clone())?;
        guarded.sort();
        guarded.dedup();
        webhook.paths = (guarded != ["/"]).then_some(PathPrefixes(guarded));
        Some(webhook)
    }
}

impl Webhook {
    fn signed_paths(&self) -> Vec<String> {
        self.paths.as_ref().map_or_else(|| vec!["/".to_owned()], |paths| paths.0.clone())
    }
}

impl Cors {
    /// With only the origins that `present` admits too. Methods and headers are what the code needs.
    fn within(&self, present: &Cors) -> Cors {
        let is_admitted = |origin: &str| self.has_origin(origin) && present.has_origin(origin);
        let origins = merged(&self.origins, &present.origins, is_admitted);
        if origins.is_empty() {
            return Cors::default();
        }
        Cors { origins, credentials: self.credentials && present.credentials, ..self.clone() }
    }
}

/// The entries of both lists that pass, each once.
fn merged(first: &[String], second: &[String], passes: impl Fn(&str) -> bool) -> Vec<String> {
    let mut kept = Vec::new();
    for entry in first.iter().chain(second) {
        if passes(entry) && !kept.contains(entry) {
            kept.push(entry.clone());
        }
    }
    kept
}
