//! The totals of a month, and closing it on request.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use muster_api as api;
use muster_core::accounts::Right;
use muster_core::ledger::{self, GRACE, closing_step};
use muster_core::plans::Amount;
use muster_core::statement::Statement;
use muster_core::units::Month;
use muster_core::{Command, Rejection};
use muster_problem::ApiError;
use muster_util::time::{month, parse_past_month, time};
use utoipa_axum::router::OpenApiRouter;

use super::list::Selection;
use crate::app::App;
use crate::endpoints::routes;
use crate::extract::{Caller, NoParams, Params, Path, Read};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(get_month)).routes(routes!(close_month))
}

/// Whether a month is closed, and its totals by currency.
///
/// `period` is a month such as `2026-11`, or `current`. The totals cover the statements that the caller may read.
#[utoipa::path(
    get,
    path = "/v1/months/{period}",
    params(Read),
    responses((status = 200, description = "The month.", body = api::MonthSummary))
)]
async fn get_month(
    State(app): State<App>,
    caller: Caller,
    Path(period): Path<String>,
    Params(params): Params<Read>,
) -> Result<Json<api::MonthSummary>, ApiError> {
    let period = parse(&app, &period)?;
    params.consistency.wait_for_state(&app).await?;
    Ok(Json(summary(&app, caller, period).await))
}

/// Makes the statements of a month that has ended final.
///
/// For admins and the role `billing`. This cannot be undone, and has no effect on a closed month.
#[utoipa::path(
    post,
    path = "/v1/months/{period}/close",
    responses((status = 200, description = "The closed month.", body = api::MonthSummary), (status = 409))
)]
async fn close_month(
    State(app): State<App>,
    caller: Caller,
    Path(period): Path<String>,
    _: Params<NoParams>,
) -> Result<Json<api::MonthSummary>, ApiError> {
    caller.must_have(Right::ManageBilling)?;
    let period = parse(&app, &period)?;
    let open = period.next();
    if app.consensus.now() < open.start() {
        let period = month(period);
        let end = time(open.start());
        return Err(Rejection::Conflict(format!("{period} cannot be closed before it ends at {end}")).into());
    }
    app.consensus.linearize().await?;
    while let Some(step) = app.consensus.with_state(|state| closing_step(state, open)) {
        match step {
            ledger::Command::CloseMonths { .. } => caller.change(&app, Command::Ledger(step)).await?,
            // Charging is the cluster's own work, which must not use up the caller's changes per minute.
            _ => app.consensus.propose(Command::Ledger(step)).await??,
        };
    }
    Ok(Json(summary(&app, caller, period).await))
}

fn parse(app: &App, period: &str) -> Result<Month, ApiError> {
    let period = Some(period).filter(|period| *period != "current");
    parse_past_month("period", period, app.consensus.now()).map_err(ApiError::BadRequest)
}

async fn summary(app: &App, caller: Caller, period: Month) -> api::MonthSummary {
    let published = app.consensus.state();
    let now = app.consensus.now();
    let end = period.next().start();
    let mut summary = api::MonthSummary::default();
    summary.period = month(period);
    summary.closed = period < published.state.ledger.billable().open();
    summary.ended = summary.closed || end <= now;
    summary.closes_at = (!summary.closed).then(|| time(end + GRACE));
    // Thousands of statements would block a thread of the async runtime for too long.
    let adding = app.pools.scans.take(&caller.account).await.spawn_blocking(move || {
        totals(Selection::default().read(&published.state, &caller, period, now).map(|one| one.statement))
    });
    summary.totals = adding.await.expect("reading the ledger does not panic");
    summary
}

fn totals(statements: impl Iterator<Item = Statement>) -> Vec<api::CurrencyTotal> {
    let mut by_code: BTreeMap<String, Vec<Statement>> = BTreeMap::new();
    for statement in statements {
        by_code
            .entry(statement.currency.to_string())
            .or_default()
            .push(Statement { lines: Vec::new(), ..statement });
    }
    let add = |(code, all): (String, Vec<Statement>)| {
        let currency = all[0].currency;
        let rounded = |amount: fn(&Statement) -> Amount| {
            currency.rounded(all.iter().map(|one| currency.round(amount(one))).sum())
        };
        let mut sum = api::CurrencyTotal::default();
        sum.currency = code;
        sum.statements = all.len() as u64;
        sum.total = all.iter().map(|one| one.total).sum::<Amount>().to_string();
        sum.total_rounded = rounded(|one| one.total);
        sum.due_rounded = all.iter().any(|one| one.covered.is_some()).then(|| rounded(Statement::due));
        sum
    };
    by_code.into_iter().map(add).collect()
}

#[cfg(test)]
mod tests {
    use muster_core::plans::Currency;

    use super::super::export::tests::statement;
    use super::*;

    #[test]
    fn each_statement_is_rounded_before_those_of_a_currency_are_added() {
        let owed = [("JPY", "-10.5"), ("EUR", "1.005"), ("EUR", "2.005")].map(|(code, total)| Statement {
            currency: Currency::new(code).unwrap(),
            total: total.parse().unwrap(),
            ..statement()
        });
        let sums = totals(owed.into_iter()).into_iter();
        let sums = sums
            .map(|sum| format!("{} {} {} {}", sum.statements, sum.currency, sum.total, sum.total_rounded));
        assert_eq!(sums.into_iter().collect::<Vec<_>>(), ["2 EUR 3.01 3.02", "1 JPY -10.5 -11"]);
    }
}
