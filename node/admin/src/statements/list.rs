//! The statements of all accounts for a month.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use muster_api as api;
use muster_core::ClusterState;
use muster_core::accounts::Right;
use muster_core::ids::AccountName;
use muster_core::state::HolderStatement;
use muster_core::units::{Month, Timestamp};
use muster_problem::ApiError;
use muster_util::time::parse_past_month;
use serde::Deserialize;
use utoipa_axum::router::OpenApiRouter;

use super::focus::{self, Version};
use super::{Format, accounting, csv_response, to_api};
use crate::app::App;
use crate::endpoints::routes;
use crate::extract::{Caller, Consistency};
use crate::paging::{PageParams, Paged, Paging, unknown_position};

/// The most lines in one response, which is in memory as a whole. They are about 60 MB of CSV.
const LINES_MAX: usize = 500_000;

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(list_statements))
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct ListParams {
    /// The month in UTC, such as `2026-11`. The current month if absent.
    period: Option<String>,
    /// Only the accounts that have or had this name.
    account: Option<String>,
    /// Includes existing accounts whose statement has no lines.
    all: bool,
    /// `csv` is the file for an accounting system, with the reasons of corrections. The others are as for one statement.
    #[param(inline)]
    format: Format,
    /// `linearizable` confirms the read with a quorum; `local` returns this node's state, which may be stale.
    #[param(inline)]
    consistency: Consistency,
}

/// The statements of a month, including those of deleted accounts.
///
/// Admins, auditors and the role `billing` see every account, others only themselves.
#[utoipa::path(
    get,
    path = "/v1/statements",
    params(ListParams, PageParams),
    responses(
        (status = 200, description = "Sorted by account and holder.", content((Vec<AccountStatement> = "application/json"), (String = "text/csv"))),
        (status = 403),
    )
)]
async fn list_statements(
    State(app): State<App>,
    caller: Caller,
    Paged(params, paging): Paged<ListParams>,
) -> Result<Response, ApiError> {
    let account = params.account.as_deref().map(AccountName::new).transpose()?;
    if let Some(account) = &account {
        caller.must_be_or_have(account, Right::ReadBilling)?;
    }
    let now = app.consensus.now();
    let month = parse_past_month("period", params.period.as_deref(), now).map_err(ApiError::invalid_query)?;
    let selection = Selection { account, with_empty: params.all, after: position(&paging)? };
    params.consistency.wait_for_state(&app).await?;
    let published = app.consensus.state();
    // Thousands of statements would block a thread of the async runtime for too long.
    let responding = app.pools.scans.take(&caller.account).await.spawn_blocking(move || {
        respond(selection.read(&published.state, &caller, month, now), &paging, params.format)
    });
    responding.await.expect("reading the ledger does not panic")
}

/// A statement in a list, which always has its `holder`.
#[derive(serde::Serialize, utoipa::ToSchema)]
struct AccountStatement {
    #[serde(flatten)]
    statement: api::Statement,
    /// 1 for the first account with this name, 2 for the one that was created after its deletion, and so on.
    holder: usize,
}

/// By default, all statements with lines.
#[derive(Default)]
pub(super) struct Selection {
    account: Option<AccountName>,
    with_empty: bool,
    /// A name and a holder.
    after: (String, usize),
}

impl Selection {
    /// The selected statements that the caller may read. Earlier holders of the caller's name are other accounts.
    pub(super) fn read(
        &self,
        state: &ClusterState,
        caller: &Caller,
        month: Month,
        now: Timestamp,
    ) -> impl Iterator<Item = HolderStatement> {
        let reads_all = caller.has(Right::ReadBilling);
        let only = if reads_all { self.account.as_ref() } else { Some(&caller.account) };
        let names = match only {
            Some(name) => state.has_statement(name, month).then(|| name.clone()).into_iter().collect(),
            None => state.billed_accounts(month),
        };
        let after = (self.after.0.as_str(), self.after.1);
        names
            .into_iter()
            .filter(move |name| name.as_str() >= after.0)
            .flat_map(move |name| state.holder_statements(&name, month, now))
            .filter(move |one| (one.statement.account.as_str(), one.holder) > after)
            .filter(move |one| reads_all || !one.deleted)
            .filter(move |one| self.with_empty || one.statement.has_content())
    }
}

/// Reads `NAME:HOLDER`. A name alone stands for its last holder.
fn position(paging: &Paging) -> Result<(String, usize), ApiError> {
    let after: String = paging.after()?.unwrap_or_default();
    match after.split_once(':') {
        Some((name, holder)) => Ok((name.to_owned(), holder.parse().map_err(|_| unknown_position(&after))?)),
        None => Ok((after, usize::MAX)),
    }
}

fn respond(
    statements: impl Iterator<Item = HolderStatement>,
    paging: &Paging,
    format: Format,
) -> Result<Response, ApiError> {
    let mut lines = 0;
    let statements = statements.take_while(|one| {
        lines += one.statement.lines.len();
        lines <= LINES_MAX
    });
    let page = paging.first_of(statements, |one| format!("{}:{}", one.statement.account, one.holder));
    if lines > LINES_MAX {
        return Err(ApiError::BadRequest(format!(
            "the statements have more than {LINES_MAX} lines: page them with `limit`, or select one `account`"
        )));
    }
    let focus = |version| focus::focus(page.items.iter().map(|one| &one.statement), version);
    let text = match format {
        Format::Json => {
            let page = page.map(|one| api::Statement {
                holder: Some(one.holder),
                deleted: one.deleted,
                ..to_api(&one.statement)
            });
            return Ok(page.into_response());
        }
        Format::Csv => accounting::csv(&page.items),
        Format::Focus => focus(Version::V1_0),
        Format::Focus1_2 => focus(Version::V1_2),
        Format::FocusPreview => focus(Version::Preview),
    };
    Ok((page.headers(), csv_response(text)).into_response())
}
