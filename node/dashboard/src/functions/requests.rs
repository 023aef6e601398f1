//! The recent failed, slow and sampled requests of a function, each with links to its log lines.

use std::time::Duration;

use axum::extract::{Path, Query};
use jiff::Timestamp;
use maud::{Html, html};
use muster_api::{Function, REQUESTS_LIMIT_DEFAULT, RecentRequest, RecentRequests, SLOW_REQUEST_MS};
use serde::Deserialize;

use super::{api_path, function_page, path_of};
use crate::failure::Failure;
use crate::format::{duration, latency, percent};
use crate::forms::encoded;
use crate::layout::{DOT, badge, live, table, time};
use crate::visitor::Visitor;

/// The value of `only`, its label, and the API's query.
const VIEWS: [(&str, &str, &str); 3] =
    [("", "All", ""), ("failed", "Failed", "?failed=true"), ("slow", "Slow", "?slow=true")];
/// The log that is shown before and after a request. Its time and those of the lines may be by different clocks.
const MARGIN: Duration = Duration::from_secs(2);

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Params {
    only: String,
}

/// The percentage of failed requests, as a link to them if they are those of one function.
pub(crate) fn failed_share(function: Option<&str>, failures: u64, requests: u64) -> Html {
    let share = percent(failures, requests);
    html! {
        @if let Some(function) = function.filter(|_| failures > 0) {
            a.bad href=(failed_path(function)) title="Show the failed requests" { (share) }
        } @else {
            span.bad[failures > 0] { (share) }
        }
    }
}

fn failed_path(function: &str) -> String {
    format!("{}/requests?only=failed", path_of(function))
}

pub(super) async fn show(
    visitor: Visitor,
    Path(function): Path<String>,
    Query(Params { only }): Query<Params>,
) -> Result<Html, Failure> {
    let view = VIEWS.into_iter().find(|(value, ..)| *value == only);
    let (.., query) = view.ok_or_else(|| Failure::bad_request("`only` must be `failed` or `slow`"))?;
    let path = api_path(&function)?;
    let recent: RecentRequests = visitor.get(&format!("{path}/requests{query}")).await?;
    let function: Function = visitor.get(&path).await?;
    let columns =
        ["Time (UTC)", "Request", "Caller", "Status", "Wait", "Duration", "Version", "Instance", "Log"];
    let rows: Vec<Html> = recent.requests.iter().map(|request| row(&function.name, request)).collect();
    let content = html! {
        div.heading {
            h2 { "Recent requests" }
            nav.segments aria-label="Kind" {
                @for (value, text, _) in VIEWS {
                    a href={ "?only=" (value) } aria-current=[(value == only).then_some("true")] { (text) }
                }
            }
        }
        (live("requests", html! {
            @for missing in &recent.missing_nodes {
                p.warn { "The list is incomplete: node " (missing.node) " " (missing.reason) "." }
            }
            (table("Requests", &columns, rows, "The nodes remember no such request."))
        }))
        p.note {
            "Each node remembers recent requests that failed or took at least " (duration(SLOW_REQUEST_MS))
            ", and a sample of the others, until it restarts. The newest " (REQUESTS_LIMIT_DEFAULT) " are shown."
        }
    };
    Ok(function_page(&visitor, &function, "/requests", content).await)
}

fn row(function: &str, request: &RecentRequest) -> Html {
    let logs = format!("{}/logs?", path_of(function));
    html! {
        th scope="row" { (time(&request.time)) }
        td { code { (request.method) " " (visible(&request.path)) } @if request.is_async { " " (badge("async")) } }
        td { (request.account.as_deref().unwrap_or("–")) }
        td {
            span.bad[request.kind == "failed"] { (request.status) }
            @if let Some(error) = &request.error { " " small { (error) } }
        }
        td.number { (latency(request.wait_ms)) @if request.cold_start { " " (badge("cold_start")) } }
        td.number.warn[request.kind == "slow"] { (latency(Some(request.duration_ms))) }
        td { @if let Some(version) = request.version { (version) } @else { "–" } }
        td.instance { (request.instance.as_deref().unwrap_or("–")) }
        td {
            @if let (Some(id), Some(_)) = (&request.invocation_id, &request.instance) {
                a href={ (logs) "invocation=" (encoded(id)) } { "Its lines" } (DOT)
            }
            @if let Some(query) = around(request) { a href={ (logs) (query) } { "Around it" } }
        }
    }
}

/// Spells out invisible characters, such as those that reverse the direction of the text.
fn visible(path: &str) -> String {
    path.chars().map(|c| if c.is_ascii() { c.to_string() } else { c.escape_debug().to_string() }).collect()
}

/// Selects log lines by time, which still works when the host has forgotten the invocation. A request without an instance
/// gets the lines of all, which show why none could start.
fn around(request: &RecentRequest) -> Option<String> {
    let arrived: Timestamp = request.time.parse().ok()?;
    let took = Duration::try_from_secs_f64(request.duration_ms / 1e3).ok()?;
    let since = arrived.checked_sub(MARGIN).ok()?;
    let until = arrived.checked_add(took.saturating_add(MARGIN)).ok()?;
    let instance = encoded(request.instance.as_deref().unwrap_or_default());
    Some(format!("instance={instance}&since={since:.3}&until={until:.3}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_escapes_the_path_and_links_to_the_lines_that_can_exist() {
        let mut request = RecentRequest {
            time: "2026-11-25T10:00:10.250Z".into(),
            duration_ms: 1500.0,
            path: "/<td><script>".into(),
            invocation_id: Some("5f3a".into()),
            ..RecentRequest::default()
        };
        let unserved = row("shop", &request).into_string();
        let window = "logs?instance=&amp;since=2026-11-25T10:00:08.250Z&amp;until=2026-11-25T10:00:13.750Z";
        assert!(unserved.contains(window) && !unserved.contains("invocation="), "{unserved}");
        assert!(unserved.contains("/&lt;td&gt;&lt;script&gt;"), "{unserved}");
        assert_eq!(visible("/é'\u{202e}gpj.exe"), r"/é'\u{202e}gpj.exe");
        request.instance = Some("i-1".into());
        let served = row("shop", &request).into_string();
        assert!(
            served.contains("/shop/logs?invocation=5f3a") && served.contains("instance=i-1&"),
            "{served}"
        );
    }
}
