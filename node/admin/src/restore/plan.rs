//! Decides what a restore brings back, and says so in its report.

use std::collections::BTreeMap;
use std::mem::take;

use muster_api as api;
use muster_consensus::DecodedBackup;
use muster_core::accounts::Action;
use muster_core::functions::{self, ChildKind, Destination, Function, Restore, RestoredVolume, Route, Spec};
use muster_core::ids::{AccountName, ChangeId, FunctionName, TenantId};
use muster_core::version::SAFE_DEFAULTS_SINCE;
use muster_core::volumes::{Content, Durability, Volume, VolumeSpec};
use muster_core::{ClusterState, Command};
use muster_problem::ApiError;
use muster_util::random;
use muster_util::time::time;

use crate::app::App;
use crate::app_hosts::check_known_routes;

/// The annotation with which a copy names its original.
const COPY_OF: &str = "muster/copy-of";
const SUGGESTIONS_MAX: usize = 5;

pub(super) struct Wanted {
    /// The app in the backup.
    pub(super) original: FunctionName,
    pub(super) name: FunctionName,
    pub(super) owner: Option<AccountName>,
    pub(super) with_workers: bool,
    /// The only tenant that is restored, without the app.
    pub(super) tenant: Option<TenantId>,
    pub(super) by: AccountName,
}

pub(super) struct Plan {
    pub(super) restore: Restore,
    /// Set the secrets that the owner lacks.
    pub(super) secrets: Vec<Command>,
    pub(super) report: api::RestoredApp,
}

impl Plan {
    pub(super) async fn new(app: &App, backup: &DecodedBackup, wanted: &Wanted) -> Result<Plan, ApiError> {
        app.consensus.linearize().await?;
        let state = app.consensus.cluster_state();
        let saved = backup.state();
        let Wanted { original, name, .. } = wanted;
        let function = find(saved, original)?;
        let owner = choose_owner(&state, saved, function, wanted)?;
        let serving = match function.tenancy() {
            Some(_) => Some(function.of_tenants()),
            None => saved.serving_fallback(original).and_then(|number| function.version(number)),
        };
        let version = serving.unwrap_or(function.current());
        let has_source_account = state.accounts.get(version.source_by.as_str()).is_some();
        let mut restore = Restore {
            name: name.clone(),
            source_by: if has_source_account { version.source_by.clone() } else { owner.clone() },
            owner,
            by: wanted.by.clone(),
            spec: Spec { routes: function.current().spec.routes.clone(), ..Spec::clone(&version.spec) },
            image: version.image,
            accessory_images: BTreeMap::new(),
            is_released: version.release.has_passed(),
            is_protected: saved.is_protected(original) || state.is_protected(original),
            packages: Vec::new(),
            volumes: Vec::new(),
            origin: origin(backup, original),
            change: ChangeId(random::id()),
        };
        // The backup's app may have been closed by a deployment that failed.
        function.restrict(&mut restore.spec);
        let mut report = api::RestoredApp {
            function: name.to_string(),
            owner: restore.owner.to_string(),
            ..api::RestoredApp::default()
        };
        report.restored.push(format!("version {} of {}", version.number, restore.origin));
        report.restored.extend(restore.is_protected.then(|| "its protection".to_owned()));
        let mut plan = Plan { restore, secrets: Vec::new(), report };
        if name != original {
            check_name_of_copy(&state, wanted)?;
            plan.check_readers(&state, original)?;
            plan.make_copy(wanted)?;
            if state.confine_as(original, &mut plan.restore.spec) {
                plan.report
                    .omitted
                    .push(format!("the destinations that the `egress` of `{original}` refuses now"));
            }
        }
        let is_deployed = state.functions.get(name.as_str()).is_some();
        state.keep_secret_variables_of(if is_deployed { name } else { original }, &mut plan.restore.spec);
        // Before that version, a stored `false` was the default.
        plan.restore.spec.close_old_versions |=
            saved.version < SAFE_DEFAULTS_SINCE && state.version >= SAFE_DEFAULTS_SINCE;
        plan.choose_access(app, &state, name != original);
        plan.choose_tenancy(&state);
        plan.add_volumes(&state, saved, original, name, &version.spec.hosting.volumes)?;
        plan.add_accessories(&state, saved, original)?;
        plan.add_secrets(app, &state, saved, &function.owner).await?;
        plan.describe_rest(saved, original);
        Ok(plan)
    }

    /// Refuses a name for a copy on which an account has a grant that it lacks on the original.
    fn check_readers(&self, state: &ClusterState, original: &FunctionName) -> Result<(), ApiError> {
        let Restore { name, spec, .. } = &self.restore;
        self.refuse_readers(state, name, original, |account| {
            let gains =
                |action| state.allows(account, action, name) && !state.allows(account, action, original);
            gains(Action::Manage) || !spec.public && gains(Action::Invoke)
        })
    }

    /// `gains`: whether an account would get the data of `original` through `name`. The owner and its members may.
    pub(super) fn refuse_readers(
        &self,
        state: &ClusterState,
        name: &FunctionName,
        original: &FunctionName,
        gains: impl Fn(&AccountName) -> bool,
    ) -> Result<(), ApiError> {
        let owner = &self.restore.owner;
        for (account, _) in state.accounts.iter() {
            let is_stranger = account != owner && state.teams.get(owner, account).is_none();
            if is_stranger && gains(account) {
                return Err(ApiError::Conflict(format!(
                    "`{account}` has a grant on `{name}`, and would get the data of `{original}`: choose another name"
                )));
            }
        }
        Ok(())
    }

    /// Removes what would let a copy get the requests of its original, or repeat its work.
    fn make_copy(&mut self, Wanted { original, name, with_workers, .. }: &Wanted) -> Result<(), ApiError> {
        let spec = &mut self.restore.spec;
        if spec.is_generated() {
            return Err(ApiError::Conflict(format!(
                "a copy of `{original}` would take the messages of the original: restore it without `--name`"
            )));
        }
        spec.detach_from_app();
        spec.annotations.insert(COPY_OF.to_owned(), original.to_string());
        if spec.calls.remove(original) {
            spec.calls.insert(name.clone());
        }
        let background = &mut *spec.background;
        let destinations = background.on_success.iter_mut().chain(&mut background.on_failure);
        let targets = destinations.filter_map(|destination| match destination {
            Destination::Function(target) => Some(target),
            Destination::Url(_) => None,
        });
        for target in targets.chain(&mut background.events_to).filter(|target| **target == *original) {
            *target = name.clone();
        }
        for (key, was_set) in [
            ("routes", !take(&mut spec.routes).is_empty()),
            ("schedules", !take(&mut spec.background.schedules).is_empty()),
            ("events", !take(&mut spec.background.events).is_empty()),
            ("webhook", spec.webhook.take().is_some()),
            ("public", take(&mut spec.public)),
            ("public_paths", !take(&mut spec.traffic.public_paths).is_empty()),
        ] {
            if was_set {
                self.report.omitted.push(format!("`{key}`, because it is a copy"));
            }
        }
        if reaches_out(spec) {
            self.report.restored.push(format!("its access to the databases and services of `{original}`"));
            if !*with_workers && !take(&mut spec.app.workers).is_empty() {
                let note = format!(
                    "workers, which may consume the queues of `{original}`: --with-workers runs them"
                );
                self.report.omitted.push(note);
            }
        }
        Ok(())
    }

    /// The function is not opened to anyone, even if it was deleted. It keeps its routes, and one of the backup returns if it is free.
    fn choose_access(&mut self, app: &App, state: &ClusterState, is_copy: bool) {
        let Restore { name, spec, by, .. } = &mut self.restore;
        let saved_routes = take(&mut spec.routes);
        let present = state.functions.get(name.as_str());
        spec.routes = present.map(|function| function.current().spec.routes.clone()).unwrap_or_default();
        let withheld = if is_copy && present.is_none() { Vec::new() } else { state.restrict(name, spec) };
        for key in withheld {
            self.report.omitted.push(format!("`{key}`, because what is closed in `{name}` now stays closed"));
        }
        for route in saved_routes {
            let is_same = |known: &Route| known.host == route.host && known.prefix == route.prefix;
            if spec.routes.iter().any(is_same) {
                continue;
            }
            let claim = functions::Command::TakeRoutes {
                name: name.clone(),
                routes: vec![route.clone()],
                by: by.clone(),
            };
            let is_taken =
                state.functions.route(&route.host, &route.prefix).is_some_and(|(_, known)| is_same(known));
            if is_taken || check_known_routes(app, &claim).is_err() {
                self.report.omitted.push(format!("route {route}, which another function has"));
            } else if route.alias.is_some() {
                self.report.omitted.push(format!("route {route}, which leads to an alias"));
            } else {
                self.report.restored.push(format!("route {route}"));
                spec.routes.push(route);
            }
        }
    }

    /// Gives `function`, which is the app or an accessory, the volumes of `original`. `listed`: those in its spec.
    pub(super) fn add_volumes(
        &mut self,
        state: &ClusterState,
        saved: &ClusterState,
        original: &FunctionName,
        function: &FunctionName,
        listed: &[VolumeSpec],
    ) -> Result<(), ApiError> {
        let Restore { name: app, volumes, .. } = &mut self.restore;
        for (_, volume) in saved.volumes.of_app(original) {
            let name = &volume.name;
            let present = state.volumes.find(function, name);
            let listed = listed.iter().find(|listed| listed.name == *name);
            if volume.is_shared && listed.is_some() && present.is_none() {
                return Err(ApiError::Conflict(format!(
                    "volume `{name}` is shared, so no backup has its files: deploy `{app}` with it, copy the files with the \
                     tools of its file system, and restore again"
                )));
            }
            let Some(content) = content_of(volume) else {
                self.report.omitted.push(format!(
                    "the files of volume `{name}` of `{function}`, of which the backup has none"
                ));
                continue;
            };
            let saved_at = time(if volume.is_open { volume.saved_at } else { saved.clock });
            self.report.restored.push(format!("volume `{name}` of `{function}`, as it was at {saved_at}"));
            if present.is_some_and(|(_, present)| present.history.latest().is_some()) {
                let note = format!(
                    "  its present files become a snapshot: see `muster volume list {function}/{name}`"
                );
                self.report.restored.push(note);
            }
            let needed_mb = u32::try_from((content.used_bytes / 4 * 5) >> 20).unwrap_or(u32::MAX).max(1);
            volumes.push(RestoredVolume {
                function: function.clone(),
                spec: VolumeSpec {
                    name: name.clone(),
                    path: volume.file.clone().unwrap_or_else(|| name.to_string()),
                    size_mb: Some(volume.size_mb.min(if volume.is_elastic { needed_mb } else { u32::MAX })),
                    failover: volume.failover,
                    shared: false,
                    durability: listed.map_or(Durability::Unstated, |listed| listed.durability),
                },
                content,
            });
        }
        Ok(())
    }

    fn describe_rest(&mut self, saved: &ClusterState, original: &FunctionName) {
        let Restore { name, spec, .. } = &self.restore;
        let workers = spec.workers(name).unwrap_or_default();
        self.report.restored.extend(workers.iter().map(|(worker, _)| format!("worker `{worker}`")));
        let schedules = spec.background.schedules.iter();
        self.report.restored.extend(schedules.map(|schedule| format!("schedule `{}`", schedule.name)));
        for (other, function) in saved.functions.iter() {
            let spec = &function.current().spec;
            let is_connector =
                spec.connector_source().is_some() && spec.background.events_to.as_ref() == Some(original);
            let is_separate_worker = spec.parent_as(&ChildKind::Worker).as_ref() == Some(original)
                && saved.functions.app_of(other).is_none();
            if is_connector || is_separate_worker {
                self.report
                    .omitted
                    .push(format!("`{other}`, a function of its own: restore it with --app {other}"));
            }
        }
        self.report
            .omitted
            .push("other versions and snapshots, aliases, grants and async invocations".to_owned());
    }
}

/// The files with which a volume of a backup continues.
pub(super) fn content_of(volume: &Volume) -> Option<Content> {
    let latest = volume.history.latest().map(|snapshot| snapshot.content);
    // A first start may have been halfway.
    let content = volume.beginning.or(volume.restoring.map(|(_, content)| content)).or(latest)?;
    (!volume.is_shared).then_some(Content { added_bytes: content.used_bytes, ..content })
}

/// Names an app and its backup for people.
pub(super) fn origin(backup: &DecodedBackup, app: &FunctionName) -> String {
    format!("`{app}` in the backup of cluster {} at {}", backup.metadata.cluster, time(backup.state().clock))
}

pub(super) fn find<'a>(saved: &'a ClusterState, name: &FunctionName) -> Result<&'a Function, ApiError> {
    if let Some(app) = saved.functions.app_of(name) {
        let part = if saved.functions.is_accessory(name) { "an accessory" } else { "a worker" };
        return Err(ApiError::Conflict(format!("`{name}` is {part} of `{app}`: restore that app")));
    }
    if let Some(function) = saved.functions.get(name.as_str()) {
        return Ok(function);
    }
    let apps = saved.functions.iter().map(|(app, _)| app).filter(|app| saved.functions.app_of(app).is_none());
    let mut rated: Vec<_> =
        apps.map(|app| (strsim::jaro_winkler(name.as_str(), app.as_str()), app)).collect();
    rated.sort_by(|(one, _), (other, _)| other.total_cmp(one));
    let similar: Vec<_> = rated.iter().take(SUGGESTIONS_MAX).map(|(_, app)| format!("`{app}`")).collect();
    let hint =
        if similar.is_empty() { String::new() } else { format!(": did you mean {}?", similar.join(" or ")) };
    Err(ApiError::NotFound(format!("the backup has no app `{name}`{hint}")))
}

/// A copy replaces only an earlier copy of the same app. The versions of any other function would get the original's files.
fn check_name_of_copy(state: &ClusterState, Wanted { original, name, .. }: &Wanted) -> Result<(), ApiError> {
    let Some(present) = state.functions.get(name.as_str()) else { return Ok(()) };
    if present.current().spec.annotations.get(COPY_OF).is_some_and(|copied| copied == original.as_str()) {
        return Ok(());
    }
    Err(ApiError::Conflict(format!(
        "`{name}` exists, and is no restored copy of `{original}`: choose another name, or delete it first"
    )))
}

pub(super) fn choose_owner(
    state: &ClusterState,
    saved: &ClusterState,
    function: &Function,
    wanted: &Wanted,
) -> Result<AccountName, ApiError> {
    let owner = wanted.owner.as_ref().unwrap_or(&function.owner);
    let is_namesake = state.cluster == saved.cluster && state.as_owner(owner) != saved.as_owner(owner);
    let problem = if state.accounts.get(owner.as_str()).is_none() {
        "does not exist: create it, or choose another one with `--owner`"
    } else if !state.may_manage_any(owner) {
        "has a role that cannot own functions: choose another one with `--owner`"
    } else if is_namesake && wanted.owner.is_none() {
        "was deleted and created anew since the backup: name it with `--owner` if it may have the app's secrets and data"
    } else {
        return Ok(owner.clone());
    };
    Err(ApiError::Conflict(format!("the app's owner, the account `{owner}`, {problem}")))
}

/// Whether instances may reach a database, a queue or another function.
fn reaches_out(spec: &Spec) -> bool {
    spec.revealed_secrets().next().is_some()
        || !spec.hosting.services.is_empty()
        || !spec.calls.is_empty()
        || spec.background.events_to.is_some()
        || spec.env.iter().any(|(name, value)| name.ends_with("HOST") || value.contains("://"))
}
