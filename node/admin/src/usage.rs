//! Usage: the ledger's rows summed by hour, day, month or in total.

mod zone;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use muster_api as api;
use muster_controller::usage_row;
use muster_core::ClusterState;
use muster_core::accounts::Right;
use muster_core::ids::{AccountName, FunctionName, TenantId};
use muster_core::ledger::{Granularity, Period, Selection, Sums, UnalignedBound};
use muster_core::units::{Day, Hour, Month, Timestamp};
use muster_problem::ApiError;
use muster_util::time::{parse_time, time};
use serde::Deserialize;
use utoipa_axum::router::OpenApiRouter;

use self::zone::Zone;
use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, Consistency};
use super::paging::{PageParams, Paged};
use super::tenants::{self, in_query};

/// The most rows in one answer. They are about 30 MB of JSON, which is in memory as a whole.
const ROWS_MAX: usize = 100_000;

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(get_usage))
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct UsageParams {
    /// Only this account's usage.
    account: Option<String>,
    /// Only this function's usage.
    function: Option<String>,
    /// Only this tenant's usage. It implies `tenants`.
    tenant: Option<String>,
    /// Returns one row for each tenant, and omits usage without one. Tenants' usage is kept by month.
    tenants: bool,
    /// Usage from this time on: RFC 3339, or a date. It must not lie within a period of which only the sum is kept: a minute in
    /// the last three hours, before that a half hour, and then a day or a month.
    #[param(format = DateTime)]
    from: Option<String>,
    /// Usage before this time. The same rules apply.
    #[param(format = DateTime)]
    to: Option<String>,
    /// The length of a period; `day` if absent. Where only the sum of a longer period is kept, the row has that period.
    by: api::Grain,
    /// The time zone of days and months, and of a `from` or `to` without an offset, such as `Asia/Kolkata`. UTC if absent.
    time_zone: Option<String>,
    /// `linearizable` confirms the read with a quorum; `local` returns this node's state, which may be stale.
    #[param(inline)]
    consistency: Consistency,
}

/// Usage, summed by account, function and period.
///
/// Admins, auditors and the role `billing` see every account, others only themselves.
#[utoipa::path(
    get,
    path = "/v1/usage",
    params(UsageParams, PageParams),
    responses(
        (status = 200, description = "One row per account, function and period with usage.", body = [api::Usage]),
        (status = 403),
    )
)]
async fn get_usage(
    State(app): State<App>,
    caller: Caller,
    Paged(params, paging): Paged<UsageParams>,
) -> Result<Response, ApiError> {
    let zone = params.time_zone.as_deref().filter(|name| *name != "UTC").map(Zone::named).transpose()?;
    let time = |field, text: &Option<String>| {
        let parse =
            |text| zone.as_ref().map_or_else(|| parse_time(field, text), |zone| zone.parse(field, text));
        text.as_deref().map(parse).transpose().map_err(ApiError::invalid_query)
    };
    let asked = params.account.as_deref().map(AccountName::new).transpose()?;
    if let Some(asked) = &asked {
        caller.must_be_or_have(asked, Right::ReadBilling)?;
    }
    let mut selection = Selection {
        account: asked.or_else(|| (!caller.has(Right::ReadBilling)).then(|| caller.account.clone())),
        function: params.function.as_deref().map(FunctionName::new).transpose()?,
        from: time("from", &params.from)?.unwrap_or(Timestamp(0)),
        to: time("to", &params.to)?.unwrap_or(Timestamp(u64::MAX)),
    };
    if selection.from >= selection.to {
        let problem =
            "`from` must be earlier than `to`, which is not included: for one day, `to` is the next one";
        return Err(ApiError::invalid_query(problem.to_owned()));
    }
    let rows_of = match params.tenant.as_deref().map(tenants::parse).transpose()? {
        None if !params.tenants => RowsOf::Functions,
        only => RowsOf::Tenants { only },
    };
    params.consistency.wait_for_state(&app).await?;
    let published = app.consensus.state();
    if !caller.has(Right::ReadBilling) {
        // Older usage belongs to a deleted account that had the same name.
        let account = published.state.accounts.get(caller.account.as_str());
        if let Some(from) = account.and_then(|account| account.usage_from) {
            let from = match rows_of {
                RowsOf::Functions => published.state.ledger.rollups().next_boundary(from.start()),
                RowsOf::Tenants { .. } => Month::not_before(from.start()).start(),
            };
            selection.from = selection.from.max(from);
            selection.to = selection.to.max(from);
        }
    }
    let grain = grain(params.by);
    let zone = if matches!(grain, Granularity::Day | Granularity::Month) { zone } else { None };
    let query =
        Query { selection, rows_of, grain, zone, now: app.consensus.now().max(published.state.clock) };
    // Up to a million rows are read, which would block a thread of the async runtime for too long.
    let answering = app.pools.scans.take(&caller.account).await.spawn_blocking(move || {
        let limit = paging.limit().map(|limit| limit.min(ROWS_MAX));
        let rows = select(&published.state, &query, paging.after()?.as_ref(), limit, ROWS_MAX)?;
        let page = paging.first_up_to(limit.unwrap_or(ROWS_MAX), rows.into_iter(), |(key, _)| key.clone());
        Ok(page.map(|(key, sums)| row(&key, &sums, query.zone.as_ref())).into_response())
    });
    answering.await.expect("reading the ledger does not panic")
}

struct Query {
    selection: Selection,
    rows_of: RowsOf,
    grain: Granularity,
    /// Set if the rows are its days or months.
    zone: Option<Zone>,
    now: Timestamp,
}

enum RowsOf {
    Functions,
    Tenants { only: Option<TenantId> },
}

fn row(Key(account, function, period, tenant): &Key, sums: &Sums, zone: Option<&Zone>) -> api::Usage {
    let mut row = usage_row(account, function, *period, sums);
    if let Some((zone, period)) = zone.zip(*period) {
        row.from = zone.start_of(period);
    }
    row.tenant = tenant.as_ref().map(ToString::to_string);
    row
}

/// Identifies a row. It is written for a URL, and read after that has been decoded.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key(AccountName, FunctionName, Option<Period>, Option<TenantId>);

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (unit, number) = match self.2 {
            Some(Period::Hour(hour)) => ("hour", hour.0),
            Some(Period::Day(day)) => ("day", day.0),
            Some(Period::Month(month)) => ("month", month.0),
            None => ("total", 0),
        };
        write!(f, "{}/{}/{unit}/{number}", self.0, self.1)?;
        self.3.iter().try_for_each(|tenant| write!(f, "/{}", in_query(tenant)))
    }
}

impl FromStr for Key {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let parts: Vec<&str> = text.splitn(5, '/').collect();
        let [account, function, unit, number, ..] = parts[..] else { return Err(()) };
        let tenant = parts.get(4).map(|tenant| tenant.parse().map_err(drop)).transpose()?;
        let number = number.parse().map_err(drop)?;
        let period = match unit {
            "hour" => Some(Period::Hour(Hour(number))),
            "day" => Some(Period::Day(Day(number))),
            "month" => Some(Period::Month(Month(number))),
            "total" => None,
            _ => return Err(()),
        };
        Ok(Key(account.parse().map_err(drop)?, function.parse().map_err(drop)?, period, tenant))
    }
}

/// The rows after a key: all of them, or one more than `limit`.
fn select(
    state: &ClusterState,
    query: &Query,
    after: Option<&Key>,
    limit: Option<usize>,
    rows_max: usize,
) -> Result<BTreeMap<Key, Sums>, ApiError> {
    let Query { ref selection, ref rows_of, grain, ref zone, now } = *query;
    let is_between_months = |at: Timestamp| at.0 == u64::MAX || at.month().start() == at;
    if matches!(rows_of, RowsOf::Tenants { .. })
        && (zone.is_some() || ![selection.from, selection.to].into_iter().all(is_between_months))
    {
        let problem = "the usage of tenants is kept by month, so `from` and `to` must be the first of a month, 00:00 UTC, without a `time_zone`";
        return Err(ApiError::BadRequest(problem.to_owned()));
    }
    if let Some(cut) = selection.unaligned_bound(&state.ledger, now) {
        return Err(explain(if cut.at_start { "`from`" } else { "`to`" }, &cut));
    }
    let mut sums: BTreeMap<Key, Sums> = BTreeMap::new();
    let mut add = |key: Key, found: &Sums| {
        if Some(&key) > after {
            sums.entry(key).or_default().add(found);
        }
        if limit.is_some_and(|limit| sums.len() > limit + 1) {
            sums.pop_last();
        }
        if limit.is_some() || sums.len() <= rows_max {
            return Ok(());
        }
        Err(ApiError::BadRequest(format!(
            "the response has more than {rows_max} rows: page it with `limit`, or select one `account` or `function`, a shorter range with \
             `from` and `to`, or longer periods with `by`"
        )))
    };
    match rows_of {
        RowsOf::Functions if let Some(zone) = zone => {
            local_periods(state, query, zone)?.into_iter().try_for_each(|(period, part)| {
                state.read_usage(&part, |account, function, _, found| {
                    add(Key(account.clone(), function.clone(), Some(period), None), found)
                })
            })
        }
        RowsOf::Functions => state.read_usage(selection, |account, function, known, found| {
            add(Key(account.clone(), function.clone(), known.coarsened(grain), None), found)
        }),
        RowsOf::Tenants { only } => {
            state.read_tenant_usage(selection, |account, function, tenant, month, found| {
                if only.as_ref().is_some_and(|only| only != tenant) {
                    return Ok(());
                }
                let period = Period::Month(month).coarsened(grain);
                add(Key(account.clone(), function.clone(), period, Some(tenant.clone())), found)
            })
        }
    }?;
    Ok(sums)
}

/// Divides the selection at the zone's midnights, from its first usage until now.
fn local_periods(
    state: &ClusterState,
    query: &Query,
    zone: &Zone,
) -> Result<Vec<(Period, Selection)>, ApiError> {
    let Query { ref selection, grain, now, .. } = *query;
    let mut from = selection.to;
    state.read_usage(selection, |_, _, period, _| {
        from = from.min(period.start().max(selection.from));
        Ok::<_, ApiError>(())
    })?;
    let mut periods = Vec::new();
    while from < selection.to
        && from <= now
        && let Some((period, next)) = zone.period_at(from, grain)
    {
        let part = Selection { from, to: next.min(selection.to), ..selection.clone() };
        if let Some(cut) = part.unaligned_bound(&state.ledger, now) {
            return Err(explain(&format!("a midnight in `time_zone`, {},", time(next)), &cut));
        }
        periods.push((period, part));
        from = next;
    }
    Ok(periods)
}

/// Why usage cannot be summed from or to a bound.
fn explain(bound: &str, cut: &UnalignedBound) -> ApiError {
    let Range { start, end } = cut.period;
    let period = match end.since(start).0 / 60_000 {
        1 => "a minute",
        30 => "a half hour",
        60 => "an hour",
        1_440 => "a day",
        _ => "a month",
    };
    ApiError::BadRequest(format!(
        "{bound} lies within {period} of which only the sum is kept: the nearest bounds are {start} and {end}"
    ))
}

fn grain(by: api::Grain) -> Granularity {
    match by {
        api::Grain::Hour => Granularity::Hour,
        api::Grain::Day => Granularity::Day,
        api::Grain::Month => Granularity::Month,
        api::Grain::Total => Granularity::Total,
    }
}

#[cfg(test)]
mod tests {
    use muster_core::ids::{Incarnation, InstanceId, NodeId};
    use muster_core::ledger::{self, Usage, UsageRow};
    use muster_core::{Command, Entry, ProposalId};

    use super::*;

    /// 2026-11-01.
    const NOVEMBER: Day = Day(20_758);

    /// One invocation an hour, of one function by one account, from September to November. Hours are kept from
    /// November 20 on, days from November 1 on.
    fn state() -> ClusterState {
        let account = AccountName::new("a").unwrap();
        let function = FunctionName::new("f").unwrap();
        let row = |hour| UsageRow {
            account: account.clone(),
            function: function.clone(),
            instance: InstanceId(1),
            hour: Hour(hour),
            usage: Usage { invocations: 1, ..Usage::default() },
            tenant: Some(if hour % 2 == 0 { "a/b c" } else { "d" }.parse().unwrap()),
            detail: ledger::RowDetail::default(),
        };
        let first = Day(NOVEMBER.0 - 61).first_hour().0;
        let last = Day(NOVEMBER.0 + 30).first_hour().0;
        let mut commands: Vec<ledger::Command> = (first..last)
            .map(|hour| ledger::Command::RecordUsage {
                node: NodeId(1),
                incarnation: Incarnation(1),
                batch: u64::from(hour),
                rows: vec![row(hour)],
            })
            .collect();
        let hours_from = Day(NOVEMBER.0 + 19);
        let days_from = NOVEMBER.month();
        commands.push(ledger::Command::SetRetention { hours_from, days_from });
        // Some days and one month are rolled up already.
        let days = (0..50).map(|day| (account.clone(), function.clone(), Day(NOVEMBER.0 - 61 + day)));
        commands.push(ledger::Command::RollUp { days: days.collect(), months: Vec::new() });
        let months = vec![(account.clone(), function.clone(), Month(days_from.0 - 2))];
        commands.push(ledger::Command::RollUp { days: Vec::new(), months });
        let mut state = ClusterState::default();
        let proposal = ProposalId { node: NodeId(1), incarnation: Incarnation(1), sequence: 1 };
        let commands = commands.into_iter().map(Command::Ledger).collect();
        state.apply(&Entry { at: Timestamp(0), proposal, commands });
        state
    }

    fn query(selection: &Selection, rows_of: RowsOf, grain: Granularity) -> Query {
        Query { selection: selection.clone(), rows_of, grain, zone: None, now: Day(NOVEMBER.0 + 30).start() }
    }

    fn rows(from: &str, to: &str, grain: Granularity) -> Result<Vec<(String, api::Grain, u64)>, String> {
        let time = |text: &str| parse_time("time", text).unwrap();
        let selection = Selection { account: None, function: None, from: time(from), to: time(to) };
        let found = select(&state(), &query(&selection, RowsOf::Functions, grain), None, None, 1_000)
            .map_err(|error| error.to_string())?;
        let found = found.iter().map(|(key, sums)| row(key, sums, None));
        Ok(found.map(|row| (row.from.unwrap_or_default(), row.period, row.invocations)).collect())
    }

    #[test]
    fn rows_have_the_shortest_period_that_is_kept() {
        use api::Grain as G;
        let total = rows("2026-01-01", "2027-01-01", Granularity::Total).unwrap();
        assert_eq!(total, [(String::new(), G::Total, 91 * 24)]);
        let months = rows("2026-01-01", "2027-01-01", Granularity::Month).unwrap();
        let sums: Vec<u64> = months.iter().map(|(_, _, sum)| *sum / 24).collect();
        assert_eq!(sums, [30, 31, 30], "{months:?}");
        let days = rows("2026-01-01", "2027-01-01", Granularity::Day).unwrap();
        assert_eq!(days.iter().filter(|(_, grain, _)| *grain == G::Month).count(), 2);
        assert_eq!(days.iter().filter(|(_, grain, sum)| *grain == G::Day && *sum == 24).count(), 30);
        let hours = rows("2026-01-01", "2027-01-01", Granularity::Hour).unwrap();
        for (grain, count) in [(G::Month, 2), (G::Day, 19), (G::Hour, 11 * 24)] {
            assert_eq!(hours.iter().filter(|(_, found, _)| *found == grain).count(), count, "{grain:?}");
        }
        assert_eq!(hours.iter().map(|(_, _, sum)| sum).sum::<u64>(), 91 * 24);
        assert!(hours[0].0.starts_with("2026-09-01T00:00"), "{:?}", hours[0]);
        // From a day whose hours are rolled up to one whose hours are kept.
        let across = rows("2026-11-19", "2026-11-20T02:00:00Z", Granularity::Hour).unwrap();
        let across: Vec<(G, u64)> = across.into_iter().map(|(_, grain, sum)| (grain, sum)).collect();
        assert_eq!(across, [(G::Day, 24), (G::Hour, 1), (G::Hour, 1)]);
    }

    #[test]
    fn pages_have_the_rows_of_the_whole_list() {
        let state = state();
        let all = Selection { account: None, function: None, from: Timestamp(0), to: Timestamp(u64::MAX) };
        for grain in [Granularity::Hour, Granularity::Day, Granularity::Total] {
            let mut paged: Vec<(Key, Sums)> = Vec::new();
            loop {
                let after: Option<Key> = paged.last().map(|(key, _)| key.to_string().parse().unwrap());
                let rows =
                    select(&state, &query(&all, RowsOf::Functions, grain), after.as_ref(), Some(20), 20)
                        .unwrap();
                if rows.is_empty() {
                    break;
                }
                paged.extend(rows.into_iter().take(20));
            }
            assert_eq!(
                paged,
                select(&state, &query(&all, RowsOf::Functions, grain), None, None, 1_000)
                    .unwrap()
                    .into_iter()
                    .collect::<Vec<_>>(),
                "{grain:?}"
            );
        }
    }

    #[test]
    fn tenants_have_a_row_for_each_month() {
        let state = state();
        let mut all =
            Selection { account: None, function: None, from: Timestamp(0), to: Timestamp(u64::MAX) };
        let of = |only: Option<&str>| RowsOf::Tenants { only: only.map(|id| id.parse().unwrap()) };
        let rows = select(&state, &query(&all, of(None), Granularity::Hour), None, None, 100).unwrap();
        let days: Vec<u64> = rows.values().map(|sums| sums.usage.invocations / 12).collect();
        assert_eq!(days, [30, 30, 31, 31, 30, 30]);
        let first = rows.keys().next().unwrap();
        assert_eq!(first.to_string(), "a/f/month/680/a%2Fb%20c");
        assert_eq!("a/f/month/680/a/b c".parse().as_ref(), Ok(first));
        let rows = select(&state, &query(&all, of(Some("d")), Granularity::Total), None, None, 100).unwrap();
        assert_eq!(rows.values().map(|sums| sums.usage.invocations).collect::<Vec<_>>(), [91 * 12]);
        all.from = Day(NOVEMBER.0 + 25).start();
        let error = select(&state, &query(&all, of(None), Granularity::Total), None, None, 100).unwrap_err();
        assert!(error.to_string().contains("kept by month"), "{error}");
    }

    #[test]
    fn days_follow_a_time_zone() {
        let days = |name: &str, from: &str| {
            let zone = Zone::named(name).unwrap();
            let [from, to] = [from, "2026-11-24"].map(|bound| zone.parse("bound", bound).unwrap());
            let all = Selection { account: None, function: None, from, to };
            let query = Query { zone: Some(zone), ..query(&all, RowsOf::Functions, Granularity::Day) };
            let found = select(&state(), &query, None, None, 100).map_err(|error| error.to_string())?;
            let rows = found.iter().map(|(key, sums)| row(key, sums, query.zone.as_ref()));
            Ok::<_, String>(
                rows.map(|row| format!("{} {}", row.from.unwrap(), row.invocations)).collect::<Vec<_>>(),
            )
        };
        assert_eq!(
            days("America/New_York", "2026-11-22T20:00").unwrap(),
            ["2026-11-22T00:00:00.000-05:00 4", "2026-11-23T00:00:00.000-05:00 24"]
        );
        let error = days("Europe/Berlin", "2026-11-10T00:00:00Z").unwrap_err();
        assert!(
            error.contains("a midnight in `time_zone`, 2026-11-10T23:00:00.000Z, lies within a day"),
            "{error}"
        );
        assert!(
            rows("2026-01-01T00:00:01Z", "2026-12-01", Granularity::Total).is_ok(),
            "that month is empty"
        );
        assert!(Zone::named("Mars/Olympus").is_err());
    }

    #[test]
    fn bounds_within_a_rolled_up_period_are_refused() {
        for (from, to, named) in [
            (
                "2026-11-19T12:00:00Z",
                "2026-12-01",
                "`from` lies within a day of which only the sum is kept: the nearest bounds are 2026-11-19T00:00:00Z and 2026-11-20T00:00:00Z",
            ),
            ("2026-11-01", "2026-11-02T00:00:01Z", "`to` lies within a day"),
            ("2026-10-02", "2026-12-01", "`from` lies within a month"),
            ("2026-11-25T10:30:00Z", "2026-12-01", "`from` lies within an hour"),
            ("2026-09-01", "2026-09-30", "`to` lies within a month"),
        ] {
            let error = rows(from, to, Granularity::Total).unwrap_err();
            assert!(error.contains(named), "{from} {to}: {error}");
        }
        let selection =
            Selection { account: None, function: None, from: Timestamp(0), to: Timestamp(u64::MAX) };
        let error =
            select(&state(), &query(&selection, RowsOf::Functions, Granularity::Hour), None, None, 100)
                .unwrap_err()
                .to_string();
        assert!(error.contains("more than 100 rows"), "{error}");
    }
}
