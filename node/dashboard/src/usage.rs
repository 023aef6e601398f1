//! Usage by account and function, and an account's statement.

use std::collections::BTreeMap;

use axum::extract::Query;
use jiff::civil::Date;
use maud::{Html, html};
use muster_api::{Role, Statement, Usage};
use serde::Deserialize;

use crate::failure::Failure;
use crate::format::{duration, hours_ago, number, percent};
use crate::functions::mentioned::Mentioned;
use crate::layout::{bars, meter, page, table};
use crate::paging::{BATCH, Page, ROWS, links};
use crate::statements::sheet;
use crate::visitor::{Visitor, name};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct UsageFilter {
    /// A date. The present day if empty.
    day: String,
    account: String,
    /// The number of rows before this page.
    skip: usize,
}

/// Usage of several accounts or periods together.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct UsageTotals {
    pub(crate) calls: u64,
    pub(crate) cold_starts: u64,
    pub(crate) busy_ms: u64,
    pub(crate) startup_ms: u64,
}

impl UsageTotals {
    pub(crate) fn add(&mut self, usage: &Usage) {
        self.calls += usage.invocations;
        self.cold_starts += usage.cold_starts;
        self.busy_ms += usage.busy_ms;
        self.startup_ms += usage.startup_ms;
    }
}

pub(crate) async fn show(visitor: Visitor, Query(filter): Query<UsageFilter>) -> Result<Html, Failure> {
    let date = |hours: i64| hours_ago(hours).get(..10).unwrap_or_default().to_owned();
    let today = date(0);
    let yesterday = date(24);
    let day = if filter.day.is_empty() { &today } else { name(&filter.day)? };
    let (from, to) = day_range(day)?;
    let usage: Vec<Usage> = visitor.get_all(&format!("/v1/usage?by=total&from={from}&to={to}")).await?;
    // Left out in a cluster with so much usage that reading it would take long.
    let month: Page<Usage> =
        visitor.get_page(&format!("/v1/usage?by=day&from={}", date(24 * 29)), BATCH, "").await?;
    let mut days: BTreeMap<String, u64> = (0..30).rev().map(|ago| (date(24 * ago), 0)).collect();
    for row in &month.items {
        let of = row.from.as_deref().and_then(|from| from.get(..10)).unwrap_or_default();
        if let Some(busy) = days.get_mut(of) {
            *busy += row.busy_ms;
        }
    }
    let mut users: Vec<&Usage> = usage.iter().collect();
    users.sort_by_key(|row| std::cmp::Reverse(row.busy_ms));
    let total: u64 = users.iter().map(|row| row.busy_ms).sum();
    let has_units = usage.iter().any(|row| !row.units.is_empty());
    let names = users.iter().skip(filter.skip).take(ROWS).map(|row| row.function.clone()).collect();
    let functions = Mentioned::read(&visitor, names).await;
    let reads_all = matches!(visitor.role(), Role::Admin | Role::Billing | Role::Auditor);
    let row = |row: &&Usage| {
        html! {
            th scope="row" {
                @if reads_all || row.account == visitor.caller.account {
                    a href={ "/ui/statements?month=" (from.strftime("%Y-%m").to_string()) "&account=" (row.account) } { (row.account) }
                } @else {
                    (row.account)
                }
            }
            td { (functions.link(&row.function)) }
            td.number { (number(row.invocations)) }
            td.number { (percent(row.failures + row.errors, row.invocations)) }
            td { (meter("Share of busy time", row.busy_ms, total)) " " (duration(row.busy_ms)) }
            td.number { (duration(row.instance_ms)) }
            @if has_units { td.number { @for (unit, count) in &row.units { div { (number(*count)) " " small { (unit) } } } } }
        }
    };
    let bar = |(day, busy): (&String, &u64)| (day.clone(), *busy, duration(*busy));
    let days: Vec<_> = days.iter().map(bar).collect();
    let rows = users.iter().skip(filter.skip).take(ROWS).map(row).collect();
    let first = format!("/ui/usage?day={day}");
    let next = Some(filter.skip.saturating_add(ROWS)).filter(|next| *next < users.len());
    let mut columns = vec!["Account", "Function", "Invocations", "Failed", "Busy time", "Instance time"];
    columns.extend(has_units.then_some("Units"));
    let account = if filter.account.is_empty() { &visitor.caller.account } else { &filter.account };
    let statement: Statement = visitor.get(&format!("/v1/statements/{}", name(account)?)).await?;
    let content = html! {
        h1 { "Usage on " (day) }
        form.filter method="get" action="/ui/usage" {
            label { "Day" input type="date" name="day" value=(day); }
            button { "Show" }
            a.button href={ "/ui/usage?day=" (today) } { "Today" }
            a.button href={ "/ui/usage?day=" (yesterday) } { "Yesterday" }
        }
        @if !users.is_empty() { (accounts_table(&users, total, filter.skip)) h2 { "By function" } }
        (table("Usage by account and function, highest first", &columns, rows, "Nothing was used on this day."))
        (links(filter.skip > 0, &first, next.map(|next| format!("{first}&skip={next}"))))
        p.quiet { "Invocations are charged to their callers. Instance time is charged to the payer, usually the function's owner." }
        @if month.next.is_none() { (bars("Total busy time in the last 30 days", &days)) }
        h2 { "Statement of " (account) }
        p { (statement.period) " until now, plan " (statement.plan) ". " a href={ "/ui/statements/" (account) } { "Open the statement" } }
        (sheet::lines(&statement))
    };
    Ok(page(&visitor, "/ui/usage", "Usage", content).await)
}

/// A date and the next one.
fn day_range(day: &str) -> Result<(Date, Date), Failure> {
    let range = day.parse::<Date>().and_then(|date| Ok((date, date.tomorrow()?)));
    range.map_err(|_| Failure::bad_request(format!("`{day}` is not a date like 2026-11-23")))
}

fn accounts_table(usage: &[&Usage], total_ms: u64, skip: usize) -> Html {
    let mut sums: BTreeMap<&str, UsageTotals> = BTreeMap::new();
    for row in usage {
        sums.entry(&row.account).or_default().add(row);
    }
    let mut sums: Vec<_> = sums.into_iter().collect();
    sums.sort_by_key(|(_, sum)| std::cmp::Reverse(sum.busy_ms));
    let row = |(account, sum): (&str, UsageTotals)| {
        html! {
            th scope="row" { (account) }
            td.number { (number(sum.calls)) }
            td { (meter("Share of busy time", sum.busy_ms, total_ms)) " " (duration(sum.busy_ms)) }
        }
    };
    table(
        "Usage by account, highest first",
        &["Account", "Invocations", "Busy time"],
        sums.into_iter().skip(skip).take(ROWS).map(row).collect(),
        "",
    )
}
