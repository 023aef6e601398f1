//! Settings of a function, its versions and its aliases that make no version.

use axum::Json;
use axum::extract::State;
use muster_api as api;
use muster_core::accounts::Action;
use muster_core::functions::{
    Background, Command, Edit, Function, InvalidSpec, Qualifier, Settings, SpecEdit,
};
use muster_core::ids::{AliasName, ChangeId, FunctionName};
use muster_core::instances::Phase;
use muster_core::private::Clearance;
use muster_core::rejection::{Rejection, ResourceKind};
use muster_core::{ClusterState, Command as Any};
use muster_problem::ApiError;
use muster_util::random;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, JsonBody, NoParams, Params, Path, Read};
use super::functions::{checked, forbidden, may_see, must_manage, spec};
use super::{aliases, deployment};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(get_function_settings, edit_function))
}

/// The settings of a function, its versions and its aliases that are in no spec.
///
/// For accounts that may invoke or manage the function. Those that may not manage it see no annotations, destinations or
/// reasons of failures.
#[utoipa::path(
    get,
    path = "/v1/functions/{name}/settings",
    params(Read),
    responses((status = 200, description = "The settings.", body = api::FunctionSettings), (status = 403), (status = 404))
)]
async fn get_function_settings(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(read): Params<Read>,
) -> Result<Json<api::FunctionSettings>, ApiError> {
    let name = FunctionName::new(&name)?;
    read.consistency.wait_for_state(&app).await?;
    let published = app.consensus.state();
    let function = find(&published.state, &name)?;
    if !may_see(&published.state, &caller, &name) {
        return Err(forbidden(&caller, Action::Invoke, &name));
    }
    Ok(Json(shown(&published.state, &caller, &name, function)))
}

/// Changes a function's spec, aliases and settings in one step.
///
/// For the function's owner, admins, and accounts with a `manage` grant that matches its name.
#[utoipa::path(
    patch,
    path = "/v1/functions/{name}/settings",
    params(super::allowed::AllowParam),
    request_body(content = api::EditFunction, description = "The changes."),
    responses(
        (status = 200, description = "The settings after the edit.", body = api::FunctionSettings),
        (status = 404),
        (status = 409),
        (status = 507),
    )
)]
async fn edit_function(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::EditFunction>,
) -> Result<Json<api::FunctionSettings>, ApiError> {
    let name = FunctionName::new(&name)?;
    let mut edit = Edit { if_revision: body.if_revision, ..Edit::default() };
    for (alias, setting) in body.aliases {
        edit.aliases
            .insert(AliasName::new(&alias)?, aliases::setting(setting).map_err(ApiError::BadRequest)?);
    }
    for (of, settings) in body.settings {
        let invalid = || format!("`settings`: `{of:.100}` is not a version number, an alias or `$LATEST`");
        let qualifier = Qualifier::parse(&of).ok_or_else(|| ApiError::BadRequest(invalid()))?;
        edit.settings.insert(qualifier, from_api(settings).map_err(Rejection::Invalid)?);
    }
    let spec = body.spec.map(|spec| checked(&app, spec).map(Box::new)).transpose()?;
    must_manage(&app, &caller, &name).await?;
    caller.must_have_changes_left(&app)?;
    let is_deployment = spec.is_some();
    let in_place = body.in_place;
    let editing = async {
        app.disk.room_for_change()?;
        edit.spec = match spec {
            Some(spec) if in_place => Some(SpecEdit::Amend { spec }),
            Some(spec) => {
                let image =
                    app.images.look_up(&name, &spec, &caller.account, deployment::deadline()).await.image;
                Some(SpecEdit::Deploy { spec, image })
            }
            None => None,
        };
        let by = caller.account.clone();
        let change = ChangeId(random::id());
        caller.change(&app, Any::Functions(Command::Edit { name: name.clone(), edit, by, change })).await?;
        let published = app.consensus.state();
        let function = find(&published.state, &name)?;
        let made = function.versions().iter().rfind(|version| version.change == change);
        let version = made.unwrap_or(function.current()).number;
        deployment::record_version(version);
        Ok(Json(api::FunctionSettings { version, ..shown(&published.state, &caller, &name, function) }))
    };
    if is_deployment { deployment::traced(&name, &caller, editing).await } else { editing.await }
}

/// Names the first version or alias that is public although the spec is not.
pub(super) fn public_warning(name: &FunctionName, function: &Function) -> Option<String> {
    let mut public = function.all_settings().filter(|(_, settings)| settings.public == Some(true));
    let (first, _) = public.next()?;
    if function.current().spec.public {
        return None;
    }
    let more = match public.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Some(format!("settings make `{name}:{first}`{more} public, for anyone without a key"))
}

pub(super) fn find<'s>(state: &'s ClusterState, name: &FunctionName) -> Result<&'s Function, Rejection> {
    let function = state.functions.get(name.as_str()).map(|function| &**function);
    function.ok_or_else(|| Rejection::NotFound { kind: ResourceKind::Function, name: name.to_string() })
}

fn shown(
    state: &ClusterState,
    caller: &Caller,
    name: &FunctionName,
    function: &Function,
) -> api::FunctionSettings {
    let clearance = caller.spec_clearance(state, name);
    let provisioned = function.all_settings().filter(|(_, settings)| settings.provisioned > 0);
    let provisioning = provisioned.map(|(of, settings)| {
        (of.to_string(), provisioning(state, caller, name, function, of, settings.provisioned))
    });
    api::FunctionSettings {
        revision: function.revision(),
        version: function.current().number,
        settings: function.all_settings().map(|(of, own)| (of.to_string(), to_api(own, clearance))).collect(),
        provisioning: provisioning.collect(),
    }
}

/// What is ready of `wanted` requests. Instances of a version count for all qualifiers that name it.
fn provisioning(
    state: &ClusterState,
    caller: &Caller,
    name: &FunctionName,
    function: &Function,
    of: &Qualifier,
    wanted: u32,
) -> api::Provisioning {
    let share = |version: u64| match of {
        Qualifier::Alias(alias) => {
            function.aliases().get(alias).map_or(0, |alias| alias.share_of(wanted, version))
        }
        _ if *of == Qualifier::Version(version) => wanted,
        _ => 0,
    };
    let mut found = api::Provisioning { ready: wanted, failure: None };
    for version in function.versions().iter().filter(|version| share(version.number) > 0) {
        let instances = state.instances.of_function(name.as_str()).map(|(_, instance)| instance);
        let ready =
            instances.filter(|i| i.by_version && i.version == version.number && i.phase == Phase::Ready);
        let slots: u32 = ready.map(|_| version.spec.concurrency).sum();
        let missing = share(version.number).saturating_sub(slots);
        found.ready = found.ready.saturating_sub(missing);
        if let Some(called) = function.called(Some(version.number))
            && missing > 0
            && called.health.is_crash_loop()
        {
            found.failure =
                Some(called.health.last_reason.shown(state.clearance(&caller.account, name), None));
        }
    }
    found
}

fn from_api(settings: api::Settings) -> Result<Settings, InvalidSpec> {
    let background =
        settings.background.map(|api::AsyncSettings { retry, max_age_ms, on_success, on_failure }| {
            let limits = api::Background { max_age_ms, ..api::Background::default() };
            spec::background_from_api(retry, on_success, on_failure, Vec::new(), Vec::new(), None, &limits)
        });
    Ok(Settings {
        description: settings.description,
        primary: settings.primary,
        follows_current: settings.follows_current,
        provisioned: settings.provisioned,
        public: settings.public,
        cors: settings.cors.map(spec::cors_from_api),
        cors_max_age_s: settings.cors_max_age_s,
        background: background.transpose()?,
        annotations: settings.annotations,
    })
}

fn to_api(settings: &Settings, clearance: Option<Clearance>) -> api::Settings {
    let Settings {
        description,
        primary,
        follows_current,
        provisioned,
        public,
        cors,
        cors_max_age_s,
        background,
        annotations,
    } = settings.clone();
    let background =
        background.map(|Background { retry, max_age, on_success, on_failure, .. }| api::AsyncSettings {
            retry: spec::retry_to_api(retry),
            max_age_ms: max_age.map(|age| age.0),
            on_success: spec::destination_to_api(on_success, clearance),
            on_failure: spec::destination_to_api(on_failure, clearance),
        });
    api::Settings {
        description,
        primary,
        follows_current,
        provisioned,
        public,
        cors: cors.as_ref().map(spec::cors_to_api),
        cors_max_age_s,
        background,
        annotations: spec::private(clearance, annotations),
    }
}
