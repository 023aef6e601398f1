//! Signing in through an identity provider. These requests need no key: they are how people get one.

use axum::Json;
use axum::extract::State;
use axum::http::Extensions;
use http::StatusCode;
use muster_api as api;
use muster_core::Command as Any;
use muster_core::accounts::{Caller, Command, NO_KEY, SESSION_LIFETIME, SIGNED_IN_KEY};
use muster_identity::oidc::{Code, Endpoints};
use muster_problem::ApiError;
use muster_util::time::time;
use serde::Deserialize;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{ClientAddress, JsonBody, NoParams, Params};
use super::keys::new_key;
use super::sessions;

pub(super) const PATH: &str = "/v1/sign-in";

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(sign_in_provider, sign_in))
}

/// Where people sign in with a browser.
#[utoipa::path(
    get,
    path = "/v1/sign-in",
    responses(
        (status = 200, description = "The identity provider.", body = api::SignInProvider),
        (status = 404, description = "The nodes' configuration has no provider."),
    )
)]
async fn sign_in_provider(
    State(app): State<App>,
    _: Params<NoParams>,
) -> Result<Json<api::SignInProvider>, ApiError> {
    let Some(endpoints) = app.identities.endpoints().await? else {
        let detail =
            "this cluster has no identity provider: `[[oidc]]` in the nodes' configuration names one";
        return Err(ApiError::NotFound(detail.into()));
    };
    let Endpoints { authorization, client_id, scope } = endpoints;
    Ok(Json(api::SignInProvider { authorization_endpoint: authorization, client_id, scope }))
}

#[derive(Clone, Copy, Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct SignInParams {
    /// Return a session token in place of an API key.
    session: bool,
}

/// Exchanges the code of a sign-in for an API key, which is valid for 12 hours.
#[utoipa::path(
    post,
    path = "/v1/sign-in",
    params(SignInParams),
    request_body(content = api::SignIn, description = "The code, and the secret of the client that requested it."),
    responses(
        (status = 201, description = "The key. It is never shown again.", body = api::SignedIn),
        (status = 401),
    )
)]
async fn sign_in(
    State(app): State<App>,
    Params(params): Params<SignInParams>,
    extensions: Extensions,
    JsonBody(body): JsonBody<api::SignIn>,
) -> Result<(StatusCode, Json<api::SignedIn>), ApiError> {
    let api::SignIn { code, code_verifier: verifier, redirect_uri } = body;
    let (admission, person) = app.identities.sign_in(&Code { code, verifier, redirect_uri }).await?;
    let account = &admission.account;
    let address = extensions.get::<ClientAddress>().map(|client| client.0);
    let key = if params.session {
        let api::CreatedSession { id, token, expires_at, .. } =
            sessions::begin(&app, account.clone(), NO_KEY, None, address, person).await?;
        api::CreatedKey { id, key: token, expires_at: Some(expires_at) }
    } else {
        let (id, key, hash) = new_key();
        let expires_at = app.consensus.now() + SESSION_LIFETIME;
        let command = Command::CreateKey {
            scope: None,
            account: account.clone(),
            id,
            hash,
            expires_at: Some(expires_at),
            name: Some(SIGNED_IN_KEY.into()),
            encrypted: None,
            person,
        };
        let caller = Caller { account: account.clone(), key: NO_KEY };
        app.consensus.propose(Any::Accounts(command).by_client(caller, address)).await??;
        api::CreatedKey { id: id.to_string(), key, expires_at: Some(time(expires_at)) }
    };
    // Unlinking revokes only the keys that exist by then.
    if !app.consensus.with_state(|state| admission.holds_in(state)) {
        return Err(ApiError::BadIdentity(format!("the account `{account}` is no longer linked to you")));
    }
    Ok((StatusCode::CREATED, Json(api::SignedIn { account: account.to_string(), key })))
}
