//! The table of functions, with search, order and pages.

use std::cmp::Reverse;

use maud::{Html, html};
use muster_api::Totals;
use serde::Deserialize;

use super::{Row, Summary};
use crate::charts::Range;
use crate::format::{latency, number};
use crate::forms::{encoded, select};
use crate::functions::access::exposure;
use crate::functions::app::part;
use crate::functions::requests::failed_share;
use crate::layout::{DOT, badge, table};

const ROWS: usize = 50;
const ORDERS: [(&str, &str); 3] =
    [("", "Problems, then busiest"), ("slowest", "Slowest"), ("name", "By name")];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Filter {
    pub(super) range: String,
    /// Words that must all occur in the name, the owner or a label.
    q: String,
    order: String,
    /// The number of rows before this page.
    skip: usize,
    /// Only names after this one.
    after: String,
}

pub(super) fn search_form(filter: &Filter) -> Html {
    html! {
        form.filter method="get" action="/ui/" role="search" data-filter {
            input type="search" name="q" value=(filter.q) aria-label="Search" placeholder="Search by name, owner or label";
            label { span.unseen { "Order" } (select("order", ORDERS, &filter.order)) }
            noscript { button { "Show" } }
        }
    }
}

/// `rows` are sorted by name.
pub(super) fn show(mut rows: Vec<Row<'_>>, filter: &Filter, range: Range) -> Html {
    let if_empty = if rows.is_empty() { "There are none that you may see." } else { "No function matches." };
    let words = filter.q.to_lowercase();
    rows.retain(|row| row.function.name > filter.after && matches(row.function, &words));
    let p95 = |row: &Row<'_>| totals(row).p95_ms.unwrap_or(-1.0);
    match filter.order.as_str() {
        "name" => {}
        "slowest" => rows.sort_by(|a, b| p95(b).total_cmp(&p95(a))),
        _ => rows.sort_by_key(|row| Reverse((row.state != "ok", totals(row).requests))),
    }
    // The last page, if the list has become shorter.
    let skip =
        if filter.skip < rows.len() { filter.skip } else { rows.len().saturating_sub(1) / ROWS * ROWS };
    let end = rows.len().min(skip + ROWS);
    let link = |skip: usize| {
        let [q, order, after] = [&filter.q, &filter.order, &filter.after].map(|value| encoded(value));
        format!("/ui/?q={q}&order={order}&range={}&after={after}&skip={skip}#list", range.value)
    };
    let columns =
        ["Function", "State", "Access", "Requests", "Failed", "p95", "Cold starts", "Instances", "Owner"];
    html! {
        (table("Functions", &columns, rows[skip..end].iter().map(row).collect(), if_empty))
        @if !rows.is_empty() {
            p.pager {
                span.quiet {
                    (number(skip as u64 + 1)) "–" (number(end as u64)) " of " (number(rows.len() as u64))
                    ". Figures cover " (range.text) ", and count 429, 5xx and broken responses as failed."
                }
                @if skip > 0 { a href=(link(skip.saturating_sub(ROWS))) rel="prev" { "Previous page" } }
                @if end < rows.len() { a href=(link(end)) rel="next" { "Next page" } }
            }
        }
    }
}

fn matches(function: &Summary, words: &str) -> bool {
    let labels = || function.spec.labels.iter().map(|(key, value)| format!("{key}={value}"));
    words.split_whitespace().all(|word| {
        let has_word = |text: &str| text.to_lowercase().contains(word);
        has_word(&function.name) || has_word(&function.owner) || labels().any(|label| has_word(&label))
    })
}

fn totals(row: &Row<'_>) -> Totals {
    row.traffic.map(|traffic| Totals::clone(&traffic.totals)).unwrap_or_default()
}

fn row(row: &Row<'_>) -> Html {
    let function = row.function;
    let totals = totals(row);
    let is_known = row.is_complete || row.traffic.is_some();
    let count = |count: u64| html! { @if is_known { (number(count)) } @else { "–" } };
    html! {
        th scope="row" {
            a href={ "/ui/functions/" (function.name) } { (function.name) }
            @if let Some(part) = part(function.environment.as_ref(), function.spec.worker_of.as_deref(), function.spec.accessory_of.as_deref()) { " " small { (part) } }
        }
        td { (badge(row.state)) }
        td { (exposure(&function.spec.access())) @if function.protected { " " (badge("protected")) } }
        td.number { (count(totals.requests)) }
        td.number { (failed_share(function.may.observe.then_some(function.name.as_str()), totals.failures, totals.requests)) }
        td.number { (latency(totals.p95_ms)) }
        td.number { (count(totals.cold_starts)) }
        td {
            (function.instances.ready) " ready"
            @if function.instances.launching > 0 { (DOT) (function.instances.launching) " starting" }
        }
        td { (function.owner) }
    }
}
