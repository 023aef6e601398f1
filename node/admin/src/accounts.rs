//! Accounts. Admins manage them, auditors read them, and other accounts can only read their own.

use axum::Json;
use axum::extract::State;
use http::StatusCode;
use muster_api as api;
use muster_core::accounts::{self, Account, Command, Limits, Right};
use muster_core::ids::AccountName;
use muster_core::rejection::{Rejection, ResourceKind};
use muster_core::units::Timestamp;
use muster_core::{ClusterState, Command as Any};
use muster_problem::ApiError;
use muster_util::time::time;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, JsonBody, NoParams, Params, Path, Read};
use super::paging::{Page, PageParams, Paged};
use super::{grants, keys, links, plans};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(create_account, list_accounts)).routes(routes!(
        get_account,
        change_account,
        delete_account
    ))
}

/// Creates an account.
///
/// For admins. `billing` may create a customer: an account with the role `invoker`, whose keys, limits and grants it manages.
#[utoipa::path(
    post,
    path = "/v1/accounts",
    request_body(content = api::CreateAccount, description = "Its name and role."),
    responses(
        (status = 201, description = "The account, without keys and grants.", body = api::Account),
        (status = 409),
    )
)]
async fn create_account(
    State(app): State<App>,
    caller: Caller,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::CreateAccount>,
) -> Result<(StatusCode, Json<api::Account>), ApiError> {
    let name = AccountName::new(&body.name)?;
    let role = role(body.role);
    let refusal =
        || "only admins may create accounts, and `billing` those with the role `invoker`".to_owned();
    caller
        .change_if_allowed(&app, Any::Accounts(Command::Create { name: name.clone(), role }), refusal)
        .await?;
    let account = show(&app, &name).unwrap_or_else(|_deleted| {
        // The account was created, so the answer is not "not found" even if it was deleted since.
        let published = app.consensus.state();
        let created_at = published.state.clock;
        let bare = Account {
            role,
            created_at,
            keys: Default::default(),
            grants: Default::default(),
            limits: Limits::default(),
            usage_from: None,
            subject: None,
            is_customer: false,
            admin_link: None,
            former_people: 0,
            standing: accounts::Standing::default(),
            revoked_keys: Vec::new(),
        };
        account(&published.state, plans::present(&app, &published.state), &name, &bare)
    });
    Ok((StatusCode::CREATED, Json(account)))
}

/// The accounts that the caller may read.
///
/// Admins, auditors and `billing` see all accounts, others only their own.
#[utoipa::path(
    get,
    path = "/v1/accounts",
    params(Read, PageParams),
    responses((status = 200, description = "The accounts, by name.", body = [api::Account]))
)]
async fn list_accounts(
    State(app): State<App>,
    caller: Caller,
    Paged(params, paging): Paged<Read>,
) -> Result<Page<api::Account>, ApiError> {
    params.consistency.wait_for_state(&app).await?;
    let published = app.consensus.state();
    let visible = published.state.accounts.iter().filter(|(name, _)| caller.must_be(name).is_ok());
    let now = plans::present(&app, &published.state);
    let page = paging.by_name(visible, |(name, _)| name.as_str());
    Ok(page.map(|(name, found)| account(&published.state, now, name, found)))
}

/// An account with its keys and grants.
///
/// For admins, auditors, `billing`, and the account itself.
#[utoipa::path(
    get,
    path = "/v1/accounts/{name}",
    params(Read),
    responses((status = 200, description = "The account.", body = AccountDetails), (status = 403), (status = 404))
)]
async fn get_account(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(params): Params<Read>,
) -> Result<Json<api::Account>, ApiError> {
    let name = AccountName::new(&name)?;
    caller.must_be(&name)?;
    params.consistency.wait_for_state(&app).await?;
    let mut details = show(&app, &name)?;
    let state = &app.consensus.state().state;
    details.scheduled_plans = crate::plan_changes::of_account(state, &name, plans::present(&app, state));
    let link = state.accounts.get(name.as_str()).and_then(|account| account.link());
    details.link = link.map(|link| links::to_api(state, &name, link));
    Ok(Json(details))
}

/// Changes an account's role.
///
/// For admins. This pins the role, so that sign-ins through an identity provider do not change it.
#[utoipa::path(
    patch,
    path = "/v1/accounts/{name}",
    request_body(content = api::ChangeAccount, description = "The role."),
    responses((status = 200, description = "The account.", body = api::Account), (status = 404), (status = 409))
)]
async fn change_account(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::ChangeAccount>,
) -> Result<Json<api::Account>, ApiError> {
    caller.must_have(Right::ManageAccounts)?;
    let name = AccountName::new(&name)?;
    let command = Command::SetRole { name: name.clone(), role: role(body.role) };
    caller.change(&app, Any::Accounts(command)).await?;
    show(&app, &name).map(Json)
}

/// Deletes an account with its keys and grants.
///
/// For admins.
#[utoipa::path(
    delete,
    path = "/v1/accounts/{name}",
    params(super::allowed::AllowParam),
    responses((status = 204, description = "The account is deleted."), (status = 404), (status = 409))
)]
async fn delete_account(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    caller.must_have(Right::ManageAccounts)?;
    caller.change(&app, Any::Accounts(Command::Delete { name: AccountName::new(&name)? })).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Reads an account from the state of this node.
pub(super) fn read<T>(
    app: &App,
    name: &AccountName,
    convert: impl FnOnce(&AccountName, &Account) -> T,
) -> Result<T, ApiError> {
    app.consensus.with_state(|state| match state.accounts.get(name.as_str()) {
        Some(account) => Ok(convert(name, account)),
        None => Err(Rejection::NotFound { kind: ResourceKind::Account, name: name.to_string() }.into()),
    })
}

fn show(app: &App, name: &AccountName) -> Result<api::Account, ApiError> {
    let published = app.consensus.state();
    read(app, name, |name, found| {
        account(&published.state, plans::present(app, &published.state), name, found)
    })
}

pub(super) fn account(
    state: &ClusterState,
    now: Timestamp,
    name: &AccountName,
    account: &Account,
) -> api::Account {
    api::Account {
        name: name.to_string(),
        role: role_to_api(account.role),
        created_at: time(account.created_at),
        plan: state.plans.of(name, now).0.to_string(),
        keys: keys::keys(account),
        grants: account.grants.iter().map(|(pattern, actions)| grants::grant(pattern, *actions)).collect(),
        scheduled_plans: Vec::new(),
        link: None,
    }
}

pub(super) fn role_to_api(role: accounts::Role) -> api::Role {
    match role {
        accounts::Role::Admin => api::Role::Admin,
        accounts::Role::User => api::Role::User,
        accounts::Role::Operator => api::Role::Operator,
        accounts::Role::Developer => api::Role::Developer,
        accounts::Role::Invoker => api::Role::Invoker,
        accounts::Role::Billing => api::Role::Billing,
        accounts::Role::Auditor => api::Role::Auditor,
    }
}

pub(super) fn role(role: api::Role) -> accounts::Role {
    match role {
        api::Role::User => accounts::Role::User,
        api::Role::Admin => accounts::Role::Admin,
        api::Role::Operator => accounts::Role::Operator,
        api::Role::Developer => accounts::Role::Developer,
        api::Role::Invoker => accounts::Role::Invoker,
        api::Role::Billing => accounts::Role::Billing,
        api::Role::Auditor => accounts::Role::Auditor,
    }
}

/// An account with `scheduled_plans` and `link`.
#[derive(serde::Serialize, utoipa::ToSchema)]
struct AccountDetails {
    #[serde(flatten)]
    account: api::Account,
}
