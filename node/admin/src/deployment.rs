//! A [`Deployment`] gives a function a new version, from a spec or from an earlier version. [`planning`] tries it on a copy of the
//! state, and [`execution`] commits it.

mod access;
mod execution;
pub(super) mod planning;

use std::time::Duration;

use muster_api as api;
use muster_core::consequences::Consequence;
use muster_core::functions::{self, Function, Version};
use muster_core::ids::{ChangeId, FunctionName};
use muster_core::{ClusterState, Command, Rejection};
use muster_problem::ApiError;
use muster_util::random;
use tokio::time::Instant;

pub(super) use self::execution::{record_version, traced};
use super::app::App;
use super::extract::Caller;
use super::functions::{checked, launchable, must_be_allowed, must_manage, must_pass_protection};

/// Clients give up on a node after 10 s by default, and the commit needs some of that.
const PATIENCE: Duration = Duration::from_secs(7);

/// It has passed the checks that the state machine cannot make.
pub(super) struct Deployment {
    name: FunctionName,
    command: functions::Command,
    /// How the result will differ from what was asked for.
    warnings: Vec<String>,
    pub(super) cloning: Option<Cloning>,
}

/// The app with whose data the volumes begin.
pub(super) struct Cloning {
    pub(super) source: String,
    /// Whether volumes that have files get the data too.
    pub(super) replaces: bool,
}

impl Deployment {
    pub(super) async fn of_spec(
        app: &App,
        caller: &Caller,
        name: &FunctionName,
        given: api::FunctionSpec,
        options: api::DeployOptions,
    ) -> Result<Deployment, ApiError> {
        let mut warnings: Vec<_> = ignored_by_worker(&given).into_iter().collect();
        let mut spec = checked(app, given)?;
        let may_put =
            |state: &ClusterState| state.may_put(&caller.account, name) && caller.reaches(state, name);
        must_be_allowed(app, caller, name, may_put).await?;
        must_pass_protection(app, caller, name).await?;
        if options.look_up_image {
            // That may take seconds and ask a registry.
            caller.must_have_changes_left(app)?;
        }
        if options.keep_access && !caller.allowed.0.contains(&Consequence::Open) {
            warnings.extend(access::keep(app, name, &mut spec).await?);
        }
        launchable::check_secret_env(app, name, &spec, &caller.account).await?;
        for (_, accessory) in &spec.accessories(name).map_err(Rejection::Invalid)? {
            launchable::check_secret_env(app, name, accessory, &caller.account).await?;
        }
        let command = functions::Command::Put {
            name: name.clone(),
            spec,
            owner: caller.account.clone(),
            change: ChangeId(random::id()),
            image: None,
            restart: options.restart,
            if_version: options.if_version,
        };
        Ok(Deployment { name: name.clone(), command, warnings, cloning: None })
    }

    pub(super) async fn of_rollback(
        app: &App,
        caller: &Caller,
        name: &FunctionName,
        to: Option<u64>,
    ) -> Result<Deployment, ApiError> {
        must_manage(app, caller, name).await?;
        access::must_stay_closed(app, name, to)?;
        let change = ChangeId(random::id());
        let command =
            functions::Command::RollBack { name: name.clone(), to, by: caller.account.clone(), change };
        Ok(Deployment { name: name.clone(), command, warnings: Vec::new(), cloning: None })
    }

    /// Pins the image that the spec names. Returns why that has failed.
    async fn look_up_image(&mut self, app: &App, deadline: Instant) -> Option<String> {
        let functions::Command::Put { name, spec, owner, image, .. } = &mut self.command else { return None };
        let looked_up = app.images.look_up(name, spec, owner, deadline).await;
        *image = looked_up.image;
        looked_up.warning
    }

    /// All that the caller should know of the version `made`. `before` is the function until then.
    fn warnings(&self, before: Option<&Function>, made: Option<&Version>) -> Vec<String> {
        let mut warnings = self.warnings.clone();
        if let functions::Command::RollBack { .. } = self.command
            && let Some((before, made)) = before.zip(made)
        {
            warnings.extend(access::surprises_of_rollback(before, made));
        }
        warnings
    }
}

/// When a deployment that begins now stops waiting for all of its packages and images together.
pub(super) fn deadline() -> Instant {
    Instant::now() + PATIENCE
}

/// Has the hosts note the data outside of volumes that a command may drop, so that it counts among the command's consequences.
pub(super) async fn note_files(app: &App, command: &Command, is_deployment: bool) {
    if let Some((name, next)) = command.redeploys(is_deployment) {
        Box::pin(app.volumes.note_outside(name, next)).await;
    }
}

fn joined(warnings: impl IntoIterator<Item = String>) -> Option<String> {
    warnings.into_iter().reduce(|first, next| format!("{first}; {next}"))
}

/// These settings do no harm, and often come from a template or an option that was meant for the app.
fn ignored_by_worker(spec: &api::FunctionSpec) -> Option<String> {
    let is_set = spec.public || spec.scaling.sleep_after_ms.is_some();
    (spec.is_worker() && is_set)
        .then(|| "`public` and `scaling.sleep_after_ms` have no effect on a worker".to_owned())
}
