//! The logs of a function: the output of its instances.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use futures_util::{StreamExt, future};
use http::{HeaderMap, HeaderValue, header};
use muster_agent::logs::{Query, body_of, line_of};
use muster_api as api;
use muster_core::accounts::Action;
use muster_core::ids::FunctionName;
use muster_core::rejection::{Rejection, ResourceKind};
use muster_problem::{ApiError, limit_error};
use muster_util::time::{parse_time, time_ns};
use serde::Deserialize;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::app::App;
use super::extract::{Caller, Consistency, Params, Path, caller_of};
use super::functions::forbidden;
use super::streams::with_heartbeats;

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(read_logs))
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct ReadParams {
    /// Also send new lines, until the client closes the connection or loses its permission.
    #[param(default = false)]
    follow: bool,
    /// Only lines of this time or later: RFC 3339, or a date.
    #[param(format = DateTime)]
    since: Option<String>,
    /// Only lines of this instance.
    instance: Option<String>,
    /// `linearizable` confirms the read with a quorum; `local` returns this node's state, which may be stale.
    #[param(inline)]
    consistency: Consistency,
}

/// The logs of the function's instances.
///
/// For the function's owner, admins, and accounts with a `manage` grant that matches its name. The lines of all hosts
/// are merged by time. If a host does not respond, a line says so. While no line arrives, spaces keep the connection open.
#[utoipa::path(
    get,
    path = "/v1/functions/{name}/logs",
    params(ReadParams),
    responses(
        (status = 200, description = "One JSON object per line.", body = api::LogLine, content_type = api::NDJSON),
        (status = 403),
        (status = 404),
        (status = 429),
    )
)]
async fn read_logs(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(params): Params<ReadParams>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let name = FunctionName::new(&name)?;
    let since = params.since.as_deref().map(|text| parse_time("since", text));
    let since = since.transpose().map_err(ApiError::BadRequest)?;
    let instance = params.instance.as_deref().map(str::parse).transpose()?;
    params.consistency.wait_for_state(&app).await?;
    let published = app.consensus.state();
    let Some(function) = published.state.functions.get(name.as_str()) else {
        return Err(Rejection::NotFound { kind: ResourceKind::Function, name: name.to_string() }.into());
    };
    if !published.state.allows(&caller.account, Action::Manage, &name) {
        return Err(forbidden(&caller, Action::Manage, &name));
    }
    let created_at = function.created_at;
    let permit =
        app.logs.readers.take(&caller.account).map_err(|full| limit_error("readers of logs", full))?;
    let query = Query {
        function: name.clone(),
        created_at,
        instance,
        after_ns: since.map_or(0, |since| since.0.saturating_mul(1_000_000).saturating_sub(1)),
        follow: params.follow,
    };
    let stop = app.stop.clone();
    let logs = app.logs.clone();
    let is_local = params.consistency == Consistency::Local;
    // The answer ends when the caller loses its permission, or when the function is deleted.
    let may_read = Arc::new(move || {
        let Ok(caller) = caller_of(&app, &headers) else { return false };
        (is_local || app.consensus.holds_lease())
            && app.consensus.with_state(|state| {
                state.functions.get(name.as_str()).is_some_and(|function| function.created_at == created_at)
                    && state.allows(&caller.account, Action::Manage, &name)
            })
    });
    let may_follow = Arc::clone(&may_read);
    let lines = logs.read(query, move || may_follow(), stop);
    // Checked for each line, because a slow client may read old lines for minutes.
    let lines = lines.take_while(move |_| future::ready(may_read())).map(move |(node, record)| {
        let _held_until_the_end = &permit;
        line_of(&api::LogLine {
            time: time_ns(record.at_ns),
            node: node.0,
            instance: record.instance.map(|instance| instance.to_string()),
            stream: record.stream.name().to_owned(),
            text: record.text,
        })
    });
    let lines = if params.follow { with_heartbeats(lines.boxed()) } else { lines.boxed() };
    let mut response = Response::new(Body::new(body_of(lines)));
    muster_gateway::forbid_buffering(response.headers_mut());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(api::NDJSON));
    Ok(response)
}
