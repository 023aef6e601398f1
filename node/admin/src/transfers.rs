//! Transfers an app to another account.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;
use muster_api as api;
use muster_core::Command as Any;
use muster_core::functions::{Command, Transfer};
use muster_core::ids::{AccountName, ChangeId, FunctionName};
use muster_core::secrets::SecretName;
use muster_problem::ApiError;
use muster_util::random;
use serde::Deserialize;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, JsonBody, Params, Path};
use super::functions::find;

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(set_owner))
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct TransferParams {
    /// Where the new owner has another value under the name of one of the app's secrets, let the app use that value.
    #[param(default = false)]
    use_existing_secrets: bool,
}

/// Transfers a function to another account.
///
/// For admins. Its workers, environments, volumes, packages, aliases and the former owner's waiting jobs move with it, and the new
/// owner gets its secrets and services. Otherwise nothing changes, and the error lists all that is missing.
#[utoipa::path(
    put,
    path = "/v1/functions/{name}/owner",
    params(TransferParams, super::allowed::AllowParam),
    request_body(content = api::ChangeOwner, description = "The new owner."),
    responses((status = 200, description = "The function.", body = api::Function), (status = 404), (status = 409))
)]
async fn set_owner(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(params): Params<TransferParams>,
    JsonBody(body): JsonBody<api::ChangeOwner>,
) -> Result<Json<api::Function>, ApiError> {
    caller.must_be_admin()?;
    let name = FunctionName::new(&name)?;
    let owner = AccountName::new(&body.account)?;
    app.consensus.linearize().await?;
    let command = Command::Transfer(Transfer {
        equal: equal_secrets(&app, &name, &owner).await,
        name: name.clone(),
        owner,
        uses_existing: params.use_existing_secrets,
        change: ChangeId(random::id()),
    });
    caller.change(&app, Any::Functions(command)).await?;
    Ok(Json(find(&app.consensus.state().state, &caller, &name, app.consensus.now())?))
}

/// The secrets of an app and its environments that `account` has with the same value. One that cannot be decrypted counts as
/// different.
async fn equal_secrets(app: &App, name: &FunctionName, account: &AccountName) -> BTreeSet<SecretName> {
    let state = app.consensus.cluster_state();
    let mut equal = BTreeSet::new();
    let Some(function) = state.functions.get(name.as_str()) else { return equal };
    let parts = state.with_environments(name);
    let versions =
        parts.iter().filter_map(|part| state.functions.get(part.as_str())).flat_map(|part| part.versions());
    let needed: BTreeSet<_> = versions.flat_map(|version| version.spec.needed_secrets()).collect();
    for secret in needed {
        let names = BTreeSet::from([secret.clone()]);
        if let Ok(theirs) = app.secrets.reveal(account, &names).await
            && app
                .secrets
                .reveal(&function.owner, &names)
                .await
                .is_ok_and(|own| own[secret].reveal() == theirs[secret].reveal())
        {
            equal.extend(names);
        }
    }
    equal
}
