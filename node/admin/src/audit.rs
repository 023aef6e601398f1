//! The audit log.

use std::fmt;
use std::str::FromStr;

use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue};
use muster_api as api;
use muster_core::Rejection;
use muster_core::accounts::{Caller as By, Right};
use muster_core::audit::AuditEntry;
use muster_core::ids::FunctionName;
use muster_core::teams::MemberRole;
use muster_core::units::Timestamp;
use muster_problem::ApiError;
use muster_util::time::{parse_time, time};
use serde::Deserialize;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, Consistency};
use super::paging::{Page, PageParams, Paged, Paging};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(read_audit))
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct AuditParams {
    /// Only changes at this time or later: RFC 3339, or a date.
    #[param(format = DateTime)]
    from: Option<String>,
    /// Only changes before this time.
    #[param(format = DateTime)]
    to: Option<String>,
    /// Only records about functions with this name, and about their volumes, code and grants.
    function: Option<String>,
    /// Lists the newest records first.
    reverse: bool,
    /// `linearizable` confirms the read with a quorum; `local` returns this node's state, which may be stale.
    #[param(inline)]
    consistency: Consistency,
}

/// Who changed functions, permissions, billing and members, or read data or secrets, when, and from where.
///
/// Admins and auditors get all records. Any other account, or a manager who acts as it, gets those about its own functions,
/// secrets, volumes, keys and members. With `Accept: application/x-ndjson`, the response has one record per line.
#[utoipa::path(
    get,
    path = "/v1/audit",
    params(AuditParams, PageParams),
    responses((status = 200, description = "The records, by time.", body = [api::AuditRecord]), (status = 403))
)]
async fn read_audit(
    State(app): State<App>,
    caller: Caller,
    Paged(params, paging): Paged<AuditParams>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    caller.actor().must_be_at_least(MemberRole::Manager)?;
    let function = params.function.as_deref().map(FunctionName::new).transpose()?;
    let time = |field, text: &Option<String>| {
        text.as_deref().map(|text| parse_time(field, text)).transpose().map_err(ApiError::invalid_query)
    };
    let from = time("from", &params.from)?.unwrap_or(Timestamp(0));
    let to = time("to", &params.to)?.unwrap_or(Timestamp(u64::MAX));
    params.consistency.wait_for_state(&app).await?;
    let published = app.consensus.state();
    // The account may have been deleted meanwhile, and its name taken by another one.
    if !caller.is_valid(&published.state) {
        return Err(Rejection::KeyRevoked.into());
    }
    let owner = (!caller.has(Right::ReadAudit)).then(|| published.state.as_owner(&caller.account));
    let is_reversed = params.reverse;
    let as_lines = headers.get(ACCEPT).is_some_and(|accepted| accepted == api::NDJSON);
    // Up to 100,000 records, which would block a thread of the async runtime for too long.
    let answering = app.pools.scans.take(&caller.account).await.spawn_blocking(move || {
        let mut entries = published.state.audit.list(from, to);
        entries.retain(|entry| entry.record.is_about(owner.as_ref(), function.as_ref()));
        let page = if is_reversed {
            newest_first(&paging, entries)?
        } else {
            paging.by_key(entries, Position::of)?
        };
        let text = if as_lines {
            lines(&page.items)
        } else {
            let records: Vec<api::AuditRecord> = page.items.iter().map(record).collect();
            serde_json::to_vec(&records).expect("records of texts and integers are valid JSON")
        };
        Ok::<_, ApiError>((page.headers(), text))
    });
    let (link, text) = answering.await.expect("reading the audit log does not panic")?;
    let content_type = if as_lines { api::NDJSON } else { "application/json" };
    let mut response = Response::new(Body::from(text));
    *response.headers_mut() = link;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    Ok(response)
}

fn newest_first(paging: &Paging, entries: Vec<AuditEntry>) -> Result<Page<AuditEntry>, ApiError> {
    let after = paging.after::<Position>()?;
    let is_listed = |entry: &AuditEntry| after.as_ref().is_some_and(|after| Position::of(entry) >= *after);
    Ok(paging.first_of(entries.into_iter().rev().skip_while(is_listed), Position::of))
}

/// Where a record is in the list: its time, its chain and its number.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Position([u64; 3]);

impl Position {
    fn of(listed: &AuditEntry) -> Self {
        Position([listed.record.at.0, listed.chain as u64, listed.number])
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [time, chain, number] = self.0;
        write!(f, "{time}-{chain}-{number}")
    }
}

impl FromStr for Position {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let numbers: Vec<u64> = text.split('-').map(str::parse).collect::<Result<_, _>>().map_err(drop)?;
        numbers.try_into().map(Position).map_err(drop)
    }
}

fn lines(records: &[AuditEntry]) -> Vec<u8> {
    let mut text = Vec::new();
    for listed in records {
        serde_json::to_writer(&mut text, &record(listed)).expect("a record of texts is valid JSON");
        text.push(b'\n');
    }
    text
}

fn record(listed: &AuditEntry) -> api::AuditRecord {
    let AuditEntry { chain, number, previous, record } = listed;
    let (account, key) = match &record.by {
        Some(By { account, key }) => (Some(account.to_string()), Some(key.to_string())),
        None => (None, None),
    };
    api::AuditRecord {
        time: time(record.at),
        account,
        key,
        address: record.from.map(|address| address.to_string()),
        action: record.change.action.to_string(),
        object: record.change.object.to_string(),
        detail: record.change.detail.to_string(),
        chain: chain.as_str().to_owned(),
        number: *number,
        previous: previous.to_string(),
        hash: record.hash.to_string(),
    }
}
