//! What the image of a function declares.

use axum::Json;
use axum::extract::State;
use muster_api as api;
use muster_core::ClusterState;
use muster_core::ids::FunctionName;
use muster_problem::ApiError;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, JsonBody, Path};
use super::functions::{must_be_allowed, must_pass_protection};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(inspect_image))
}

/// Reads the ports and volumes that a registry's image declares.
///
/// For those who may deploy the function, which need not exist yet. The node pulls the image as it would for that deployment, and
/// returns 409 if it cannot.
#[utoipa::path(
    post,
    path = "/v1/functions/{name}/inspect-image",
    request_body = api::InspectImage,
    responses(
        (status = 200, description = "What the image declares, or nothing yet.", body = api::ImageInspection),
        (status = 409),
    )
)]
async fn inspect_image(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    JsonBody(asked): JsonBody<api::InspectImage>,
) -> Result<Json<api::ImageInspection>, ApiError> {
    let name = FunctionName::new(&name)?;
    let may_put = |state: &ClusterState| state.may_put(&caller.account, &name);
    must_be_allowed(&app, &caller, &name, may_put).await?;
    must_pass_protection(&app, &caller, &name).await?;
    caller.must_have_changes_left(&app)?;
    let inspected = app.images.inspect(&name, &asked.image, &caller.account).await;
    let declared = inspected.map_err(|why| ApiError::Conflict(why.to_string()))?;
    let facts = declared.map(|it| api::ImageFacts::new(&it.ports, &it.volumes, &it.working_dir));
    Ok(Json(api::ImageInspection { facts }))
}
