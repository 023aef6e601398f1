//! Compares the charges of accounts with the cost of the hosts.

use axum::Json;
use axum::extract::State;
use muster_api as api;
use muster_core::accounts::Right;
use muster_core::plans::Decimal;
use muster_core::state::{Margin, MarginRow};
use muster_core::units::Month;
use muster_problem::ApiError;
use muster_util::time::{month, parse_past_month};
use serde::Deserialize;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, Consistency, Params};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(get_margin))
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct MarginParams {
    /// The month in UTC, such as `2026-11`. The current month if absent.
    period: Option<String>,
    /// `linearizable` confirms the read with a quorum; `local` returns this node's state, which may be stale.
    #[param(inline)]
    consistency: Consistency,
}

/// What accounts are charged for a month, and what the hosts cost.
///
/// For admins and the role `billing`. The cost of a host is `cost_per_hour` in its configuration.
#[utoipa::path(
    get,
    path = "/v1/margin",
    params(MarginParams),
    responses((status = 200, description = "The margin, by account and function.", body = api::Margin), (status = 403))
)]
async fn get_margin(
    State(app): State<App>,
    caller: Caller,
    Params(params): Params<MarginParams>,
) -> Result<Json<api::Margin>, ApiError> {
    caller.must_have(Right::ReadBilling)?;
    let now = app.consensus.now();
    let period = parse_past_month("period", params.period.as_deref(), now);
    let period = period.map_err(ApiError::invalid_query)?;
    params.consistency.wait_for_state(&app).await?;
    let published = app.consensus.state();
    // Reads all statements, which would block a thread of the async runtime for too long.
    let computing = app
        .pools
        .scans
        .take(&caller.account)
        .await
        .spawn_blocking(move || published.state.margin(period, now));
    let margin = computing.await.expect("reading the ledger does not panic");
    Ok(Json(to_api(period, margin)))
}

fn to_api(period: Month, margin: Margin) -> api::Margin {
    let row = |row: MarginRow| api::MarginRow {
        account: row.account.to_string(),
        function: row.function.map(|name| name.to_string()),
        charged: row.charged.to_string(),
        cost: row.cost.to_string(),
        margin: difference(row.charged, row.cost),
    };
    api::Margin {
        period: month(period),
        currency: margin.currency.to_string(),
        charged: margin.charged.to_string(),
        cost: margin.cost.to_string(),
        margin: difference(margin.charged, margin.cost),
        idle_cost: margin.idle_cost.to_string(),
        rows: margin.rows.into_iter().map(row).collect(),
        nodes_without_cost: margin.without_cost.into_iter().map(|node| node.0).collect(),
        accounts_left_out: margin.others.into_iter().map(|account| account.to_string()).collect(),
    }
}

fn difference(charged: Decimal, cost: Decimal) -> String {
    if charged >= cost { charged.minus(cost).to_string() } else { format!("-{}", cost.minus(charged)) }
}
