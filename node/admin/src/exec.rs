//! Runs a user's command in an instance of its own. Input and output travel in short requests, which any node can serve.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use http::StatusCode;
use muster_api as api;
use muster_api::{ErrorCode, ExecMessage};
use muster_core::functions::{COMMAND_WORDS_MAX, Function, START_MARGIN, Version};
use muster_core::ids::{FunctionName, InstanceId};
use muster_core::instances::{Command, DrainReason, Exec, Instance, Phase};
use muster_core::rejection::{InvalidSpec, Rejection, ResourceKind};
use muster_core::{Command as Any, VolumeObstacle, with_causes};
use muster_problem::ApiError;
use muster_util::random;
use tokio::time::{sleep, timeout};
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, JsonBody, NoParams, Params, Path};
use super::functions::must_manage;
use super::tenants;

const POLL: Duration = Duration::from_millis(25);
/// The characters of an executable's name in the audit log.
const PROGRAM_MAX: usize = 100;

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(start_command)).routes(routes!(exchange_with_command))
}

/// Starts a command in a new instance of a function.
///
/// For the function's owner, admins, and accounts with a `manage` grant that matches its name. Returns once the command was
/// started. It is killed after 15 seconds without a request to `/v1/functions/{name}/exec/{instance}`. The owner pays for the instance.
#[utoipa::path(
    post,
    path = "/v1/functions/{name}/exec",
    request_body(content = api::ExecRequest, description = "The command."),
    responses((status = 201, description = "The command runs.", body = api::ExecStarted), (status = 404), (status = 409))
)]
async fn start_command(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
    JsonBody(request): JsonBody<api::ExecRequest>,
) -> Result<(StatusCode, Json<api::ExecStarted>), ApiError> {
    let name = FunctionName::new(&name)?;
    must_manage(&app, &caller, &name).await?;
    app.consensus.linearize().await?;
    let mut message = ExecMessage::new(request.command.clone(), api::ExecInput::default());
    message.input.terminal.clone_from(&request.terminal);
    let (_, limit) = placement(&app, &caller, &name, &request)?;
    let mut awaited = String::new();
    let starting = async {
        loop {
            let (exec, _) = placement(&app, &caller, &name, &request)?;
            if let Some(obstacle) = passing_obstacle(&app, &exec) {
                awaited = obstacle.to_string();
            } else {
                awaited = format!("instance {} did not confirm its start", exec.instance);
                if launch(&app, &caller, &exec, &message).await? {
                    let started =
                        api::ExecStarted { instance: exec.instance.to_string(), version: exec.version };
                    return Ok((StatusCode::CREATED, Json(started)));
                }
            }
            sleep(POLL).await;
        }
    };
    let outcome = timeout(limit, starting).await;
    outcome.map_err(|_| ApiError::Unavailable(format!("the command could not start in time: {awaited}")))?
}

/// Returns `false` if the command was not sent, because its volume is not available yet.
async fn launch(app: &App, caller: &Caller, exec: &Exec, message: &ExecMessage) -> Result<bool, ApiError> {
    let Exec { instance: id, function: name, .. } = exec;
    if let Err(error) = caller.change(app, Any::Instances(Command::Exec(exec.clone()))).await {
        return passing_obstacle(app, exec).map(|_| false).ok_or(error);
    }
    let mut is_sent = false;
    loop {
        let reason = app.consensus.with_state(|state| state.instances.get(*id)?.drain_reason);
        if !is_sent && reason == Some(DrainReason::Volume) {
            return Ok(false);
        }
        if live(app, caller, name, *id)?.phase == Phase::Ready && app.consensus.holds_lease() {
            caller.must_still_have_key(app).await?;
            must_manage(app, caller, name).await?;
            is_sent = true;
            if app.commands.exchange(*id, message.clone()).await.is_ok() {
                return Ok(true);
            }
        }
        sleep(POLL).await;
    }
}

fn passing_obstacle(app: &App, exec: &Exec) -> Option<VolumeObstacle> {
    let state = app.consensus.cluster_state();
    let version = state.functions.get(exec.function.as_str())?.version(exec.version)?;
    let host = state.volume_host(&exec.function, exec.tenant.as_ref(), version, true, app.consensus.now());
    host.err().filter(VolumeObstacle::passes)
}

/// Sends input to a command, and reads its output.
///
/// For the account that started the command, while it may manage the function. Waits up to a second for output, or for room for
/// the input. 409 if the instance has ended.
#[utoipa::path(
    post,
    path = "/v1/functions/{name}/exec/{instance}",
    request_body(content = api::ExecInput, description = "An empty object only keeps the command alive."),
    responses((status = 200, description = "The state of the command.", body = api::ExecOutput), (status = 404), (status = 409))
)]
async fn exchange_with_command(
    State(app): State<App>,
    caller: Caller,
    Path((name, instance)): Path<(String, String)>,
    _: Params<NoParams>,
    JsonBody(input): JsonBody<api::ExecInput>,
) -> Result<Json<api::ExecOutput>, ApiError> {
    let name = FunctionName::new(&name)?;
    must_manage(&app, &caller, &name).await?;
    let id: InstanceId = instance.parse()?;
    check(input.stdin.len() <= api::EXEC_STDIN_MAX, "stdin", "must have at most 128 KiB")?;
    check(input.signal.is_none_or(|number| (1..=31).contains(&number)), "signal", "must be from 1 to 31")?;
    if live(&app, &caller, &name, id).is_err() {
        // It may have been started through another node a moment ago.
        app.consensus.linearize().await?;
        live(&app, &caller, &name, id)?;
    }
    let output = app.commands.exchange(id, ExecMessage::new(Vec::new(), input)).await;
    // The output may be from after a revocation.
    must_manage(&app, &caller, &name).await?;
    caller.must_still_have_key(&app).await?;
    output.map(Json).map_err(|error| ApiError::Unavailable(with_causes(&error)))
}

/// Also returns how long the start may take.
fn placement(
    app: &App,
    caller: &Caller,
    name: &FunctionName,
    request: &api::ExecRequest,
) -> Result<(Exec, Duration), ApiError> {
    let words = &request.command;
    check(words.first().is_some_and(|word| !word.is_empty()), "command", "must begin with an executable")?;
    check(
        words.len() <= COMMAND_WORDS_MAX,
        "command",
        &format!("must have at most {COMMAND_WORDS_MAX} words"),
    )?;
    check(!words.iter().any(|word| word.contains('\0')), "command", "must not contain a NUL character")?;
    let state = app.consensus.cluster_state();
    let missing = || Rejection::NotFound { kind: ResourceKind::Function, name: name.to_string() };
    let function = state.functions.get(name.as_str()).ok_or_else(missing)?;
    let tenant = request.tenant.as_deref().map(tenants::parse).transpose()?;
    let mut usual = function.current();
    if let Some(tenant) = &tenant {
        caller.must_be_developer()?;
        tenants::find(&state, name, tenant)?;
        // A version that has failed to start must not get the tenant's files by default.
        usual = function.of_tenants();
    }
    let version = request.version.as_deref().map_or(Some(usual), |named| version(function, named));
    let version = version.ok_or_else(|| {
        ApiError::new(ErrorCode::NoVersion, format!("`{name}` has no such version or alias"))
    })?;
    state.check_protection_of_version(&caller.actor(), name, version.number)?;
    if state.is_out_of_budget_for_tasks(&function.owner, app.consensus.now()) {
        let detail = format!("the budget or credit of the owner of `{name}` is used up");
        return Err(ApiError::new(ErrorCode::BudgetExhausted, detail));
    }
    let node = state.node_for_exec(name, tenant.as_ref(), version, &app.silent.borrow());
    let node = node.map_err(|why| {
        let why = state.never_fits(&version.spec).unwrap_or_else(|| why.to_string());
        ApiError::new(ErrorCode::NoCapacity, format!("no node can run the command: {why}"))
    })?;
    // By mistake, the first word may be a whole shell line or an assignment, with a password in it.
    let program = words[0].chars().take_while(|next| next.is_alphanumeric() || "./_-+".contains(*next));
    let exec = Exec {
        instance: InstanceId(random::id()),
        function: name.clone(),
        version: version.number,
        node,
        tenant,
        by: caller.account.clone(),
        program: program.take(PROGRAM_MAX).collect(),
    };
    Ok((exec, (version.spec.startup_timeout + START_MARGIN).to_duration()))
}

fn version<'a>(function: &'a Function, named: &str) -> Option<&'a Version> {
    let of_alias =
        || Some(*function.aliases().get(named)?.weights.iter().max_by_key(|(_, weight)| **weight)?.0);
    function.version(named.parse().ok().or_else(of_alias)?)
}

/// The instance, if it still runs a command of the caller.
fn live(app: &App, caller: &Caller, name: &FunctionName, id: InstanceId) -> Result<Arc<Instance>, ApiError> {
    let state = app.consensus.cluster_state();
    let found = state.instances.get(id).filter(|it| it.function == *name && it.is_exec_of(&caller.account));
    let found =
        found.ok_or_else(|| Rejection::NotFound { kind: ResourceKind::Instance, name: id.to_string() })?;
    state.check_protection_of_version(&caller.actor(), name, found.version)?;
    if found.phase.is_wanted() {
        return Ok(Arc::clone(found));
    }
    let clearance = state.clearance_at(&caller.account, name, found.placed_at);
    let reason = found.reason.as_ref().map(|reason| reason.shown(clearance, found.observed.as_deref()));
    let reason = reason.as_deref().unwrap_or("its client stopped it, or was silent for too long");
    Err(ApiError::Conflict(format!("instance {id} has ended: {reason}")))
}

fn check(holds: bool, field: &str, problem: &str) -> Result<(), Rejection> {
    holds
        .then_some(())
        .ok_or_else(|| Rejection::Invalid(InvalidSpec { field: field.into(), problem: problem.into() }))
}
