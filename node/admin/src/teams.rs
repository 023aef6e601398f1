//! The members of accounts, and who the caller is.

use axum::Json;
use axum::extract::State;
use http::StatusCode;
use muster_api as api;
use muster_core::ids::AccountName;
use muster_core::teams::{Command, MemberRole, Membership};
use muster_core::{ClusterState, Command as Any};
use muster_problem::ApiError;
use muster_util::time::time;
use utoipa_axum::router::OpenApiRouter;

use super::accounts;
use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, JsonBody, NoParams, Params, Path, Read};
use super::paging::{Page, PageParams, Paged};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new()
        .routes(routes!(get_caller))
        .routes(routes!(list_members))
        .routes(routes!(put_member, remove_member))
}

/// The account that the request acts as, and the caller's teams.
#[utoipa::path(
    get,
    path = "/v1/caller",
    params(Read),
    responses((status = 200, description = "The caller.", body = api::Caller), (status = 403), (status = 404))
)]
async fn get_caller(
    State(app): State<App>,
    caller: Caller,
    Params(read): Params<Read>,
) -> Result<Json<api::Caller>, ApiError> {
    read.consistency.wait_for_state(&app).await?;
    let state = app.consensus.cluster_state();
    let own = caller.actor().caller().account;
    let mut shown = api::Caller {
        account: caller.account.to_string(),
        role: accounts::role_to_api(caller.role),
        may_deploy: state.may_deploy(&caller.account),
        person: caller.person.as_ref().map(ToString::to_string),
        member_role: caller.person.as_ref().map(|_| role_to_api(caller.member_role)),
        ..api::Caller::default()
    };
    shown.teams.extend(state.teams.of(&own).map(|(team, known)| member(&state, team, &own, *known)));
    Ok(Json(shown))
}

/// The members of an account.
///
/// For admins, auditors, `billing`, the account itself and its members.
#[utoipa::path(
    get,
    path = "/v1/accounts/{name}/members",
    params(Read, PageParams),
    responses((status = 200, description = "The members, by name.", body = [api::Member]), (status = 403), (status = 404))
)]
async fn list_members(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Paged(read, paging): Paged<Read>,
) -> Result<Page<api::Member>, ApiError> {
    let team = AccountName::new(&name)?;
    read.consistency.wait_for_state(&app).await?;
    caller.in_team(&app, &team).must_be(&team)?;
    accounts::read(&app, &team, |_, _| ())?;
    let state = app.consensus.cluster_state();
    let members = state.teams.members(&team).filter_map(|name| Some((name, state.teams.get(&team, name)?)));
    let page = paging.by_name(members, |(name, _)| name.as_str());
    Ok(page.map(|(name, known)| member(&state, &team, name, known)))
}

/// Adds a member to an account, or changes its role.
///
/// For admins, the team's managers, and the account itself if it has members or the role `developer`.
#[utoipa::path(
    put,
    path = "/v1/accounts/{name}/members/{member}",
    request_body(content = api::PutMember, description = "Its role; may be empty."),
    responses((status = 200, description = "The member.", body = api::Member), (status = 404), (status = 409))
)]
async fn put_member(
    State(app): State<App>,
    caller: Caller,
    Path((team, name)): Path<(String, String)>,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::PutMember>,
) -> Result<Json<api::Member>, ApiError> {
    let team = AccountName::new(&team)?;
    let name = AccountName::new(&name)?;
    let role = match body.role {
        api::MemberRole::Manager => MemberRole::Manager,
        api::MemberRole::Developer => MemberRole::Developer,
        _ => MemberRole::Viewer,
    };
    app.consensus.linearize().await?;
    let command = Any::Teams(Command::Put { team: team.clone(), member: name.clone(), role });
    let refusal = || format!("only admins and the managers of `{team}` may change its members");
    caller.in_team(&app, &team).change_if_allowed(&app, command, refusal).await?;
    let state = app.consensus.cluster_state();
    let known = state.teams.get(&team, &name);
    let known = known.unwrap_or(Membership { role, since: state.clock, is_from_provider: false });
    Ok(Json(member(&state, &team, &name, known)))
}

/// Removes a member, and revokes the keys that it has made for the team.
///
/// For admins, the account, its managers, and the member itself.
#[utoipa::path(
    delete,
    path = "/v1/accounts/{name}/members/{member}",
    responses((status = 204, description = "The member is removed on every node."), (status = 404), (status = 409))
)]
async fn remove_member(
    State(app): State<App>,
    caller: Caller,
    Path((team, name)): Path<(String, String)>,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    let team = AccountName::new(&team)?;
    let member = AccountName::new(&name)?;
    app.consensus.linearize().await?;
    let caller = if caller.account == member { caller } else { caller.in_team(&app, &team) };
    let refusal = || format!("only admins and the managers of `{team}` may remove its members");
    caller
        .change_if_allowed(&app, Any::Teams(Command::Remove { team: team.clone(), member }), refusal)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

fn member(state: &ClusterState, team: &AccountName, name: &AccountName, known: Membership) -> api::Member {
    let mut shown = api::Member {
        team: team.to_string(),
        account: name.to_string(),
        role: role_to_api(known.role),
        since: time(known.since),
        from_provider: known.is_from_provider,
        ..api::Member::default()
    };
    let keys = state.accounts.get(team.as_str()).into_iter().flat_map(|account| account.keys.iter());
    shown.keys.extend(keys.filter(|(_, key)| key.maker.as_ref() == Some(name)).map(|(id, _)| id.to_string()));
    shown
}

fn role_to_api(role: MemberRole) -> api::MemberRole {
    match role {
        MemberRole::Viewer => api::MemberRole::Viewer,
        MemberRole::Developer => api::MemberRole::Developer,
        MemberRole::Manager => api::MemberRole::Manager,
    }
}
