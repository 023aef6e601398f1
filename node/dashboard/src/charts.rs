//! The traffic of a function or of the cluster. The page carries the series, and `assets/charts.js` draws them.

use maud::{Html, html};
use muster_api::{Series, Totals};

use crate::failure::Failure;
use crate::format::{latency, number};
use crate::functions::requests::failed_share;
use crate::layout::{card, live};
use crate::visitor::Visitor;

/// As the API takes them, for people, and the seconds between two updates of the page.
const RANGES: [(&str, &str, u32); 5] = [
    ("5m", "5 min", 3),
    ("15m", "15 min", 3),
    ("1h", "1 hour", 3),
    ("6h", "6 hours", 15),
    ("24h", "24 hours", 15),
];

/// The time that a page covers, until now.
#[derive(Clone, Copy)]
pub(crate) struct Range {
    pub(crate) value: &'static str,
    pub(crate) text: &'static str,
    every_s: u32,
}

impl Range {
    pub(crate) fn parse(chosen: &str, default: &str) -> Result<Range, Failure> {
        let wanted = if chosen.is_empty() { default } else { chosen };
        let found = RANGES.into_iter().find(|(value, ..)| *value == wanted);
        let (value, text, every_s) =
            found.ok_or_else(|| Failure::bad_request("`range` must be 5m, 15m, 1h, 6h or 24h"))?;
        Ok(Range { value, text, every_s })
    }
}

/// The series, or why there is none.
pub(crate) type Traffic = Result<Series, String>;

pub(crate) async fn read(
    visitor: &Visitor,
    function: Option<&str>,
    range: Range,
) -> Result<Traffic, Failure> {
    let function = function.map(|name| format!("&function={name}")).unwrap_or_default();
    match visitor.get(&format!("/v1/series?range={}{function}", range.value)).await {
        Ok(series) => Ok(Ok(series)),
        Err(failure) => failure.into_reason().map(Err),
    }
}

/// The range picker, the totals and the charts. `is_folded`: only requests and latency are shown at first.
/// `function`: the one whose failed requests the person may open.
pub(crate) fn section(traffic: &Traffic, range: Range, is_folded: bool, function: Option<&str>) -> Html {
    let others = html! { div.charts data-charts="wait cold instances utilization memory cpu" {} };
    html! {
        (live("traffic", html! {
            div.heading data-every=(range.every_s) {
                h2 { "Traffic" }
                nav.segments aria-label="Range" {
                    @for (value, text, _) in RANGES {
                        a href={ "?range=" (value) } data-range=(value) aria-current=[(value == range.value).then_some("true")] { (text) }
                    }
                }
            }
            @match traffic {
                Ok(series) => {
                    (cards(&series.totals, function))
                    @for missing in &series.missing_nodes {
                        p.warn { "The figures are incomplete: node " (missing.node) " " (missing.reason) "." }
                    }
                    div hidden data-series=(serde_json::to_string(series).unwrap_or_default()) {}
                }
                Err(reason) => { p.empty { "There are no figures: " (reason) } }
            }
        }))
        div.charts.large data-charts="requests latency" {}
        @if is_folded { details.more-charts { summary { "More charts" } (others) } } @else { (others) }
        noscript { p { "The charts need JavaScript." } }
    }
}

fn cards(totals: &Totals, function: Option<&str>) -> Html {
    html! {
        dl.cards {
            (card("Requests", number(totals.requests)))
            (card("Failed", html! {
                (failed_share(function, totals.failures, totals.requests))
                @if totals.failures > 0 { " " small { (number(totals.failures)) } }
            }))
            (card("p50", latency(totals.p50_ms)))
            (card("p95", latency(totals.p95_ms)))
            (card("p99", latency(totals.p99_ms)))
            (card("Cold starts", number(totals.cold_starts)))
        }
    }
}
