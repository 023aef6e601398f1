//! The commands that the requests for some changes would propose.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use muster_api::Change;
use muster_core::accounts::{self, Action, Pattern};
use muster_core::functions::Spec;
use muster_core::ids::{AccountName, ChangeId, FunctionName, PlanName, SealingKeyId};
use muster_core::{Command, functions, packages, plans, secrets};
use muster_problem::ApiError;
use muster_util::random;
use tokio::task::coop::consume_budget;
use tokio::time::Instant;

use crate::app::App;
use crate::deployment::{Deployment, deadline};
use crate::extract::Caller;

pub(super) enum Step {
    Deployment(Box<Deployment>),
    Other(Box<Command>),
}

/// The error is that of a change which is refused before it is proposed.
pub(super) type Prepared = Result<Step, ApiError>;

impl Step {
    pub(super) fn command(&self) -> Command {
        match self {
            Step::Deployment(deployment) => Command::Functions(deployment.command.clone()),
            Step::Other(command) => Command::clone(command),
        }
    }
}

pub(super) async fn prepare(app: &App, caller: &Caller, changes: Vec<Change>) -> Vec<Prepared> {
    let deadline = deadline();
    let mut steps = Vec::new();
    for change in changes {
        let step = step_of(app, caller, change, deadline).await;
        steps.push(step.and_then(|step| Ok(app.consensus.check(&step.command()).map(|()| step)?)));
        // Most steps wait for nothing, and there may be thousands.
        consume_budget().await;
    }
    note_files(app, caller, &steps).await;
    steps
}

async fn step_of(app: &App, caller: &Caller, change: Change, deadline: Instant) -> Prepared {
    let deployment = match change {
        Change::PutFunction { name, spec, options } => {
            let mut deployment =
                Deployment::of_spec(app, caller, &FunctionName::new(&name)?, *spec, options).await?;
            if options.look_up_image {
                let problem = deployment.look_up_image(app, deadline).await;
                deployment.warnings.extend(problem);
            }
            deployment
        }
        Change::RollBack { name, to } => {
            Deployment::of_rollback(app, caller, &FunctionName::new(&name)?, to).await?
        }
        other => return Ok(Step::Other(Box::new(command_of(app, caller, other)?))),
    };
    crate::app_hosts::check_known_routes(app, &deployment.command)?;
    Ok(Step::Deployment(Box::new(deployment)))
}

/// For the functions that the caller manages, and whose specs would change.
async fn note_files(app: &App, caller: &Caller, steps: &[Prepared]) {
    let state = app.consensus.cluster_state();
    let is_changed = |(name, next): &(&FunctionName, Option<&Spec>)| {
        let present = state.functions.get(name.as_str()).map(|function| &function.current().spec);
        present.is_some_and(|present| next.is_none_or(|next| !present.is_same(next)))
            && state.instances.of_function(name.as_str()).next().is_some()
            && state.allows(&caller.account, Action::Manage, name)
    };
    let commands: Vec<_> = steps.iter().flatten().map(Step::command).collect();
    let changed: BTreeMap<_, _> =
        commands.iter().filter_map(|it| it.redeploys(true)).filter(is_changed).collect();
    if !changed.is_empty() {
        join_all(changed.into_iter().map(|(name, next)| app.volumes.note_outside(name, next))).await;
        let _the_request_itself_is_checked_again = app.consensus.linearize().await;
    }
}

fn command_of(app: &App, caller: &Caller, change: Change) -> Result<Command, ApiError> {
    let owner = caller.account.clone();
    Ok(match change {
        Change::PutPackage { digest, bytes } => {
            // Sizes are added up, and real ones are far from an overflow.
            let sizes = packages::Sizes { bytes: bytes.min(1 << 40), unpacked_bytes: 0 };
            let package = digest.parse()?;
            let known = app.consensus.with_state(|state| Some(state.packages.get(package)?.has_pieces()));
            let share = (known == Some(true)).then_some(sizes);
            let store = packages::Command::Store { package, sizes, owner, dependencies: None, share };
            Command::Packages(store)
        }
        Change::PutSecret { name } => Command::Secrets(secrets::Command::Set {
            owner,
            name: name.parse()?,
            change: ChangeId(random::id()),
            key: SealingKeyId(0),
            continues: false,
            // Nobody reads its value.
            part: secrets::Sealed([0; 64].into()),
        }),
        Change::PutFunction { .. } | Change::RollBack { .. } => unreachable!("these are deployments"),
        Change::TakeRoutes { name, routes } => {
            let name = FunctionName::new(&name)?;
            crate::uses::routes_command(&name, routes, owner)?
        }
        Change::DeleteFunction { name } => {
            let name = FunctionName::new(&name)?;
            Command::Functions(functions::Command::Delete { name, force: true })
        }
        Change::PutPlan { name, plan } => {
            let name = PlanName::new(&name)?;
            let state = app.consensus.cluster_state();
            let setter = crate::function_prices::Setter { state: &state, account: &owner, plan: &name };
            let (currency, prices, from) =
                crate::plans::from_api(&plan, setter).map_err(ApiError::BadRequest)?;
            Command::Plans(plans::Command::Put { name, currency, prices, from, private: plan.private })
        }
        Change::DeletePlan { name } => {
            let name = PlanName::new(&name)?;
            Command::Plans(plans::Command::Delete { name })
        }
        Change::AssignPlan { name, plan } => {
            let account = AccountName::new(&name)?;
            let plan = PlanName::new(&plan)?;
            Command::Plans(plans::Command::Assign { account, plan, from: None })
        }
        Change::SchedulePlan(muster_api::AssignedPlan { account, plan, from }) => {
            let account = AccountName::new(&account)?;
            let plan = PlanName::new(&plan)?;
            let from = crate::plans::parse_from(Some(&from)).map_err(ApiError::BadRequest)?;
            Command::Plans(plans::Command::Assign { account, plan, from })
        }
        Change::CancelPlanChanges(chosen) => {
            let (of, from) = crate::plan_changes::chosen(&chosen)?;
            Command::Plans(plans::Command::Cancel { of, from })
        }
        Change::CreateAccount { name, role } => {
            of_account(&name, |name| accounts::Command::Create { name, role: crate::accounts::role(role) })?
        }
        Change::SetRole { name, role } => {
            of_account(&name, |name| accounts::Command::SetRole { name, role: crate::accounts::role(role) })?
        }
        Change::SetLimits { name, limits } => {
            let limits = crate::account_limits::from_api(*limits).map_err(ApiError::BadRequest)?;
            of_account(&name, |name| accounts::Command::SetLimits { name, limits })?
        }
        Change::PutGrant { name, pattern, actions } => {
            if actions.is_empty() {
                return Err(ApiError::BadRequest(format!("the grant `{pattern}` has no actions")));
            }
            let pattern = Pattern::new(&pattern)?;
            let actions = actions.into_iter().map(crate::grants::action).collect();
            of_account(&name, |account| accounts::Command::Grant { account, pattern, actions })?
        }
        Change::DeleteGrant { name, pattern } => {
            let pattern = Pattern::new(&pattern)?;
            of_account(&name, |account| accounts::Command::Revoke { account, pattern })?
        }
        Change::DeleteAccount { name } => of_account(&name, |name| accounts::Command::Delete { name })?,
    })
}

fn of_account(
    name: &str,
    command: impl FnOnce(AccountName) -> accounts::Command,
) -> Result<Command, ApiError> {
    Ok(Command::Accounts(command(AccountName::new(name)?)))
}
