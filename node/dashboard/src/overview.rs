//! The first page: the functions, and what needs attention.

use std::collections::BTreeMap;

use axum::extract::Query;
use maud::{Markup, html};
use muster_api::{Cluster, Function, InvocationStatus, Usage};

use crate::failure::Failure;
use crate::layout::{DOT, badge, duration, hours_ago, live, number, page, percent, table};
use crate::paging::{Page, Position};
use crate::status::tolerance;
use crate::visitor::Visitor;

/// Usage of several accounts or periods together.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct UsageTotals {
    pub(crate) calls: u64,
    pub(crate) failed: u64,
    pub(crate) cold_starts: u64,
    pub(crate) busy_ms: u64,
    pub(crate) startup_ms: u64,
}

impl UsageTotals {
    pub(crate) fn add(&mut self, usage: &Usage) {
        self.calls += usage.invocations;
        self.failed += usage.failures + usage.errors;
        self.cold_starts += usage.cold_starts;
        self.busy_ms += usage.busy_ms;
        self.startup_ms += usage.startup_ms;
    }

    /// How long a call took on average.
    pub(crate) fn average(&self) -> String {
        self.busy_ms.checked_div(self.calls).map_or_else(|| "–".to_owned(), duration)
    }
}

pub(crate) async fn show(visitor: Visitor, Query(position): Query<Position>) -> Result<Markup, Failure> {
    let functions: Page<Function> = position.read(&visitor, "/v1/functions").await?;
    let usage: Vec<Usage> = visitor.get_all(&format!("/v1/usage?by=total&from={}", hours_ago(24))).await?;
    let dead: Vec<InvocationStatus> = visitor.get("/v1/invocations?state=dead&limit=1000").await?;
    let cluster: Option<Cluster> = visitor.get_if_allowed("/v1/cluster").await?;
    let mut sums: BTreeMap<&str, UsageTotals> = BTreeMap::new();
    let mut all = UsageTotals::default();
    for row in &usage {
        sums.entry(&row.function).or_default().add(row);
        all.add(row);
    }
    let of = |function: &Function| sums.get(function.name.as_str()).copied().unwrap_or_default();
    let mut sorted: Vec<&Function> = functions.items.iter().collect();
    sorted.sort_by_key(|function| std::cmp::Reverse(of(function).calls));
    let rows = sorted.into_iter().map(|function| row(function, of(function))).collect();
    let columns = [
        "Function",
        "State",
        "Invocations",
        "Failed",
        "Average duration",
        "Cold starts",
        "Instances",
        "Owner",
    ];
    let content = html! {
        h1 { "Functions" }
        (live("summary", html! {
            dl.cards {
                div { dt { "Invocations in 24 hours" } dd { (number(all.calls)) } }
                div { dt { "Failed" } dd { (percent(all.failed, all.calls)) } }
                div { dt { "Average duration" } dd { (all.average()) } }
                div {
                    dt { "Dead letters" }
                    dd { a href="/ui/calls?state=dead" { (number(dead.len() as u64)) } }
                }
                @if let Some(cluster) = &cluster { (nodes(cluster)) }
            }
        }))
        (live("functions", table(
            "Functions, and their invocations in the last 24 hours", &columns, rows,
            "There are none that you may see. `muster deploy` makes one.",
        )))
        (position.links("/ui/", &functions))
        p.quiet { "Figures cover the last 24 hours. Each page has its busiest function first. An invocation has failed if it got no response or a 5xx status." }
    };
    Ok(page(&visitor, "/ui/", "Functions", content).await)
}

fn nodes(cluster: &Cluster) -> Markup {
    let ready = cluster.nodes.iter().filter(|node| node.condition == "ready").count();
    html! {
        div {
            dt { "Nodes ready" }
            dd { a href="/ui/nodes" { (ready) " of " (cluster.nodes.len()) } small { (tolerance(cluster)) } }
        }
    }
}

fn row(function: &Function, sum: UsageTotals) -> Markup {
    let counts = &function.instances;
    html! {
        th scope="row" { a href={ "/ui/functions/" (function.name) } { (function.name) } }
        td { (state(function)) }
        td.number { (number(sum.calls)) }
        td.number { (percent(sum.failed, sum.calls)) }
        td.number { (sum.average()) }
        td.number { (number(sum.cold_starts)) }
        td {
            (counts.ready) " ready"
            @if counts.launching > 0 { (DOT) (counts.launching) " starting" }
        }
        td { (function.owner) }
    }
}

/// A function's health, and where its calls go if the present version does not start.
pub(crate) fn state(function: &Function) -> Markup {
    html! {
        (badge(&function.health))
        @if function.blocked.is_some() { " " small { "needs more instances" } }
        @if let Some(version) = function.fallback_version {
            " " small { "version " (function.version) " does not start, so invocations go to version " (version) }
        }
        @if let Some(warning) = &function.warning { " " small { (warning) } }
    }
}
