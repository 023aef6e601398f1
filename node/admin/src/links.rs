//! Links between accounts and the people of identity providers.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;
use http::StatusCode;
use muster_api as api;
use muster_core::accounts::{Command, Link, Right, RoleSource};
use muster_core::ids::AccountName;
use muster_core::{ClusterState, Command as Any};
use muster_problem::ApiError;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, JsonBody, NoParams, Params, Path, Read};
use super::paging::{Page, PageParams, Paged};

/// The bytes of a subject, as in OpenID Connect. No email address is longer.
const TEXT_MAX: usize = 255;

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new()
        .routes(routes!(list_links))
        .routes(routes!(link_account, unlink_account))
        .routes(routes!(unpin_role))
}

/// Who signs in to which account through an identity provider.
///
/// Admins, auditors and `billing` see all links, others only their own.
#[utoipa::path(
    get,
    path = "/v1/links",
    params(Read, PageParams),
    responses((status = 200, description = "The links, by account.", body = [api::AccountLink]))
)]
async fn list_links(
    State(app): State<App>,
    caller: Caller,
    Paged(read, paging): Paged<Read>,
) -> Result<Page<api::AccountLink>, ApiError> {
    read.consistency.wait_for_state(&app).await?;
    let state = app.consensus.cluster_state();
    let visible = state.accounts.iter().filter(|(name, _)| caller.must_be(name).is_ok());
    let links = visible.filter_map(|(name, account)| Some(to_api(&state, name, account.link()?)));
    Ok(paging.by_name(links, |link| link.account.as_str()))
}

/// Lets a person sign in to an account.
///
/// For admins. A link to a subject replaces the account's link, and signs another person out.
#[utoipa::path(
    put,
    path = "/v1/accounts/{name}/link",
    request_body(content = api::LinkAccount, description = "The person."),
    responses(
        (status = 200, description = "The link.", body = api::AccountLink),
        (status = 404),
        (status = 409, description = "The person has another account, or an address would replace a subject."),
    )
)]
async fn link_account(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::LinkAccount>,
) -> Result<Json<api::AccountLink>, ApiError> {
    caller.must_have(Right::ManageAccounts)?;
    let name = AccountName::new(&name)?;
    let issuer = choose_issuer(&app.identities.issuers(), body.issuer.as_deref())?;
    let link = from_api(issuer, &body)?;
    caller.change(&app, Any::Accounts(Command::Link { name: name.clone(), link: link.clone() })).await?;
    Ok(Json(to_api(&app.consensus.cluster_state(), &name, link)))
}

/// Removes an account's link, and signs its person out.
///
/// For admins. The memberships that the provider has set end too. API keys that were not made by a sign-in stay valid,
/// unless the account is suspended.
#[utoipa::path(
    delete,
    path = "/v1/accounts/{name}/link",
    responses((status = 204, description = "The account has no link on any node."), (status = 404))
)]
async fn unlink_account(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    caller.must_have(Right::ManageAccounts)?;
    caller.change(&app, Any::Accounts(Command::Unlink { name: AccountName::new(&name)? })).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Lets sign-ins choose an account's role again.
///
/// For admins. The role changes at the next sign-in. Needs cluster version 20.
#[utoipa::path(
    delete,
    path = "/v1/accounts/{name}/pinned-role",
    responses((status = 204, description = "The role is not pinned."), (status = 404), (status = 409))
)]
async fn unpin_role(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    caller.must_have(Right::ManageAccounts)?;
    caller.change(&app, Any::Accounts(Command::UnpinRole { name: AccountName::new(&name)? })).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) fn to_api(state: &ClusterState, name: &AccountName, link: Link) -> api::AccountLink {
    let standing = state.accounts.get(name.as_str()).map(|account| account.standing).unwrap_or_default();
    let mut shown = api::AccountLink {
        role_pinned: standing.role_source == RoleSource::Admin,
        suspended: standing.is_suspended,
        account: name.to_string(),
        issuer: link.issuer().to_owned(),
        ..api::AccountLink::default()
    };
    match link {
        Link::Subject { subject, .. } => shown.subject = Some(subject.into()),
        Link::Email { address, .. } => shown.email = Some(address.into()),
    }
    shown
}

fn from_api(issuer: &str, body: &api::LinkAccount) -> Result<Link, ApiError> {
    let is_text = |text: &str| {
        (1..=TEXT_MAX).contains(&text.len()) && text.trim() == text && !text.contains(char::is_control)
    };
    let is_address = |text: &str| {
        let has_parts =
            text.rsplit_once('@').is_some_and(|(user, host)| !user.is_empty() && !host.is_empty());
        has_parts && is_text(text) && !text.contains([' ', '<', '>', ',', '*'])
    };
    let problem = match (body.subject.as_deref(), body.email.as_deref()) {
        (Some(subject), None) if is_text(subject) => return Ok(Link::subject(issuer, subject)),
        (None, Some(address)) if is_address(address) => return Ok(Link::email(issuer, address)),
        (Some(_), None) => {
            "`subject`: must have 1 to 255 bytes, without control characters or surrounding spaces"
        }
        (None, Some(_)) => "`email`: must be one address, such as ann@example.com",
        _ => "a link needs either `subject` or `email`",
    };
    Err(ApiError::BadRequest(problem.into()))
}

fn choose_issuer<'a>(known: &BTreeSet<&'a str>, chosen: Option<&str>) -> Result<&'a str, ApiError> {
    if known.is_empty() {
        let detail =
            "this cluster has no identity provider: `[[oidc]]` in the nodes' configuration names one";
        return Err(ApiError::Conflict(detail.into()));
    }
    let found = match chosen {
        Some(chosen) => known.get(chosen),
        None if known.len() == 1 => known.first(),
        None => None,
    };
    found.copied().ok_or_else(|| {
        let list = known.iter().copied().collect::<Vec<_>>().join(", ");
        ApiError::BadRequest(format!("`issuer` (`--issuer`): must be one of {list}"))
    })
}
