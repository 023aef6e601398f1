//! Grants: which functions an account may invoke or manage.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;
use http::StatusCode;
use muster_api as api;
use muster_core::accounts::{Action, Actions, Command, Pattern};
use muster_core::ids::{AccountName, FunctionName};
use muster_core::rejection::{Rejection, ResourceKind};
use muster_core::{ClusterState, Command as Any};
use muster_problem::ApiError;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, JsonBody, NoParams, Params, Path, Read};
use super::paging::{Page, PageParams, Paged, Paging, unknown_position};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new()
        .routes(routes!(put_grant, delete_grant))
        .routes(routes!(list_grants))
        .routes(routes!(list_function_grants))
}

/// The grants that the caller may read.
///
/// Admins, auditors and `billing` see all grants. Others see their own, and those that cover a function that they own.
#[utoipa::path(
    get,
    path = "/v1/grants",
    params(Read, PageParams),
    responses((status = 200, description = "The grants, by account.", body = [api::AccountGrant]))
)]
async fn list_grants(
    State(app): State<App>,
    caller: Caller,
    Paged(read, paging): Paged<Read>,
) -> Result<Page<api::AccountGrant>, ApiError> {
    read.consistency.wait_for_state(&app).await?;
    let turn = app.pools.scans.take(&caller.account).await;
    let state = app.consensus.cluster_state();
    let listing = turn
        .spawn_blocking(move || page(&state, &caller, &paging, state.grants_readable_by(&caller.account)));
    listing.await.map_err(ApiError::unavailable)?
}

/// The grants that cover a function, by its name or by a pattern.
///
/// For the function's owner, admins, auditors and `billing`.
#[utoipa::path(
    get,
    path = "/v1/functions/{name}/grants",
    params(Read, PageParams),
    responses((status = 200, description = "The grants, by account.", body = [api::AccountGrant]), (status = 403), (status = 404))
)]
async fn list_function_grants(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Paged(read, paging): Paged<Read>,
) -> Result<Page<api::AccountGrant>, ApiError> {
    let name = FunctionName::new(&name)?;
    read.consistency.wait_for_state(&app).await?;
    let turn = app.pools.scans.take(&caller.account).await;
    let state = app.consensus.cluster_state();
    if state.functions.get(name.as_str()).is_none() {
        return Err(Rejection::NotFound { kind: ResourceKind::Function, name: name.to_string() }.into());
    }
    if !state.may_read_grants_on(&caller.account, &name) {
        let detail =
            format!("only the owner of `{name}`, admins, auditors and `billing` may read its grants");
        return Err(ApiError::Forbidden(detail));
    }
    let listing = turn.spawn_blocking(move || {
        page(&state, &caller, &paging, |holder, pattern| state.grant_covers(holder, pattern, &name))
    });
    listing.await.map_err(ApiError::unavailable)?
}

/// A position in the list is `ACCOUNT/PATTERN`.
fn page(
    state: &ClusterState,
    caller: &Caller,
    paging: &Paging,
    is_listed: impl Fn(&AccountName, &Pattern) -> bool,
) -> Result<Page<api::AccountGrant>, ApiError> {
    let position = |text: &str| {
        let (account, pattern) = text.split_once('/')?;
        AccountName::new(account).ok().zip(Pattern::new(pattern).ok())
    };
    let after = paging.after::<String>()?;
    let after = after.map(|text| position(&text).ok_or_else(|| unknown_position(&text))).transpose()?;
    let after = after.as_ref().map(|(account, pattern)| (account, pattern));
    let all = state.accounts.iter().flat_map(|(name, account)| {
        account.grants.iter().map(move |(pattern, actions)| (name, pattern, *actions))
    });
    let later = all.filter(|&(name, pattern, _)| Some((name, pattern)) > after && is_listed(name, pattern));
    let page = paging.first_of(later, |(name, pattern, _)| format!("{name}/{pattern}"));
    let actor = caller.actor();
    Ok(page.map(|(name, pattern, actions)| {
        let revoke = Command::Revoke { account: name.clone(), pattern: pattern.clone() };
        let mut shown = api::AccountGrant::new(name.as_str(), grant(pattern, actions));
        shown.may_revoke = state.check_rights(&actor, &Any::Accounts(revoke)).is_ok();
        shown
    }))
}

/// Grants actions on functions.
///
/// The pattern is a function's name in which each `*` stands for any characters. For admins. An owner may let an account
/// invoke one of its functions, and `billing` may let its customers invoke one that it may invoke itself.
#[utoipa::path(
    put,
    path = "/v1/accounts/{name}/grants/{pattern}",
    request_body(content = api::PutGrant, description = "The granted actions. They replace those of an earlier grant."),
    responses((status = 200, description = "The grant.", body = api::Grant), (status = 404), (status = 409))
)]
async fn put_grant(
    State(app): State<App>,
    caller: Caller,
    Path((name, pattern)): Path<(String, String)>,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::PutGrant>,
) -> Result<Json<api::Grant>, ApiError> {
    let account = AccountName::new(&name)?;
    let pattern = Pattern::new(&pattern)?;
    if body.actions.is_empty() {
        let detail = "`actions` must not be empty. To remove the grant, use DELETE";
        return Err(ApiError::BadRequest(detail.into()));
    }
    let actions: BTreeSet<Action> = body.actions.into_iter().map(action).collect();
    let granted = grant(&pattern, actions.clone().into());
    let manages = actions.contains(&Action::Manage);
    let refusal = || {
        if manages {
            "only admins may grant `manage`: an owner adds a member to its team instead".to_owned()
        } else {
            refusal(&pattern)
        }
    };
    let command = Command::Grant { account, pattern: pattern.clone(), actions };
    caller.change_if_allowed(&app, Any::Accounts(command), refusal).await?;
    Ok(Json(granted))
}

/// Removes a grant.
///
/// For those who may give it, and for its holder unless an admin has given it. The pattern must be the granted one, character by character.
#[utoipa::path(
    delete,
    path = "/v1/accounts/{name}/grants/{pattern}",
    responses((status = 204, description = "The grant is removed on every node."), (status = 404))
)]
async fn delete_grant(
    State(app): State<App>,
    caller: Caller,
    Path((name, pattern)): Path<(String, String)>,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    let account = AccountName::new(&name)?;
    let pattern = Pattern::new(&pattern)?;
    let command = Command::Revoke { account, pattern: pattern.clone() };
    caller.change_if_allowed(&app, Any::Accounts(command), || refusal(&pattern)).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn refusal(pattern: &Pattern) -> String {
    if pattern.as_str().contains('*') {
        "only admins may change a grant with `*`".to_owned()
    } else {
        format!(
            "only admins and the owner of `{pattern}` may change its grants, and `billing` for its customers if it may invoke `{pattern}`"
        )
    }
}

pub(super) fn grant(pattern: &Pattern, actions: Actions) -> api::Grant {
    api::Grant { pattern: pattern.to_string(), actions: actions.iter().map(shown_action).collect() }
}

pub(super) fn shown_action(action: Action) -> api::Action {
    match action {
        Action::Invoke => api::Action::Invoke,
        Action::Manage => api::Action::Manage,
    }
}

pub(super) fn action(action: api::Action) -> Action {
    match action {
        api::Action::Invoke => Action::Invoke,
        api::Action::Manage => Action::Manage,
    }
}
