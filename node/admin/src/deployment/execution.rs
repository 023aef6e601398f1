//! Commits a deployment, in a span of the node's log.

use muster_api as api;
use muster_core::accounts::Action;
use muster_core::functions::{Command, PutOutcome, Spec};
use muster_core::ids::FunctionName;
use muster_core::{ClusterState, Command as Any, Rejection, Reply};
use muster_gateway::Refusal;
use muster_problem::ApiError;
use muster_util::time::time;
use tracing::field::Empty;
use tracing::{Instrument, Span};

use super::{Cloning, Deployment, deadline, joined};
use crate::app::App;
use crate::cloning::with_data_of;
use crate::extract::Caller;
use crate::functions::{find_deployed, spec, was_public};

impl Deployment {
    pub(crate) async fn execute(
        self,
        app: &App,
        caller: &Caller,
    ) -> Result<(PutOutcome, api::Function), ApiError> {
        let name = self.name.clone();
        traced(&name, caller, self.commit(app, caller)).await
    }

    async fn commit(mut self, app: &App, caller: &Caller) -> Result<(PutOutcome, api::Function), ApiError> {
        app.disk.room_for_change()?;
        let deadline = deadline();
        let mut problem = self.look_up_image(app, deadline).await;
        let name = &self.name;
        let given = if let Command::Put { spec, .. } = &self.command { Some(spec) } else { None };
        if let Some(spec) = given {
            let accessories = spec.accessories(name).map_err(Rejection::Invalid)?;
            for part in [spec].into_iter().chain(accessories.iter().map(|(_, accessory)| accessory)) {
                app.packages.examine_before_deployment(&part.source, &caller.account, deadline).await;
            }
        }
        let (command, clone_warnings) = match &self.cloning {
            Some(Cloning { source, replaces }) => {
                with_data_of(app, caller, self.command.clone(), source, *replaces).await?
            }
            None => (self.command.clone(), Vec::new()),
        };

        let before = app.consensus.with_state(|state| state.functions.get(name.as_str()).cloned());
        let reply = caller.change(app, Any::Functions(command)).await.map_err(|error| {
            let ApiError::Rejected(rejection) = &error else { return error };
            let Some(spec) = given else { return error };
            let coded = app.consensus.with_state(|state| missing_grant(state, caller, name, spec, rejection));
            coded.unwrap_or(error)
        })?;
        let Reply::Put { outcome, version } = reply else {
            unreachable!("the reply to a deployment is its version")
        };
        record_version(version);
        if app.consensus.with_state(|state| was_public(state, name)) {
            app.consensus.wait_for_revocations().await;
        }

        if let Some(spec) = given {
            problem = problem.or(app.packages.check_usable(spec, deadline).await);
        }
        let state = app.consensus.cluster_state();
        let mut function = match (find_deployed(&state, caller, name, version, app.consensus.now()), given) {
            // It was deployed, so the response is not "not found" even if it was deleted since.
            (Err(_gone), Some(spec)) => deleted_function(&state, caller, name, version, spec),
            (found, _) => found?,
        };
        let made = state.functions.get(name.as_str()).and_then(|function| function.version(version));
        let own = function.warning.take().into_iter().chain(problem).chain(clone_warnings);
        function.warning = joined(own.chain(self.warnings(before.as_deref(), made)));
        Ok((outcome, function))
    }
}

/// Runs `work` in the span, and logs its outcome. Check the caller's rights first, so that not every key can fill the log.
pub(crate) async fn traced<T>(
    function: &FunctionName,
    caller: &Caller,
    work: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    let span = tracing::info_span!("deployment", %function, account = %caller.account, version = Empty);
    let result = work.instrument(span.clone()).await;
    span.in_scope(|| match &result {
        Ok(_) => tracing::info!("the deployment was committed"),
        // The error's text is left out, because it may quote the spec.
        Err(error) => tracing::info!(code = error.code().as_str(), "the deployment has failed"),
    });
    result
}

/// Adds the version to the span. For the work of [`traced`].
pub(crate) fn record_version(version: u64) {
    Span::current().record("version", version);
}

/// An error that names the missing grant, if `spec` was rejected for a target that its owner may not invoke. Nodes send
/// rejections to each other in a released format that has no room for this cause, so the state is asked again.
fn missing_grant(
    state: &ClusterState,
    caller: &Caller,
    name: &FunctionName,
    spec: &Spec,
    rejection: &Rejection,
) -> Option<ApiError> {
    // Others must not learn what the owner may invoke.
    let owner = state.functions.get(name.as_str()).map_or(&caller.account, |function| &function.owner);
    if *owner != caller.account && !caller.admin {
        return None;
    }
    let ungranted = state.ungranted_target(name, spec, owner)?;
    // The deployment may have been refused for another reason.
    if ungranted.rejection() != *rejection {
        return None;
    }
    let role = state.accounts.get(owner.as_str())?.role;
    let cause = Refusal::of_action(owner, role, Action::Invoke, Some(ungranted.target));
    Some(ApiError::caused_by(cause, rejection.to_string()))
}

/// A function that was deleted right after its deployment.
fn deleted_function(
    state: &ClusterState,
    caller: &Caller,
    name: &FunctionName,
    version: u64,
    given: &Spec,
) -> api::Function {
    api::Function {
        name: name.to_string(),
        owner: caller.account.to_string(),
        version,
        created_at: time(state.clock),
        changed_at: time(state.clock),
        spec: spec::to_api(given, caller.spec_clearance(state, name)),
        health: "ok".to_owned(),
        ..api::Function::default()
    }
}
