//! The log of a function. `assets/log.js` polls its lines, and keeps the cursor.

use axum::extract::{Path, Query};
use axum::response::{IntoResponse, Response};
use http::header::CONTENT_TYPE;
use maud::{Html, html};
use muster_api::{Function, NDJSON};
use serde::Deserialize;

use super::{api_path, function_page, observed, path_of};
use crate::failure::Failure;
use crate::forms::{encoded, select};
use crate::visitor::Visitor;

/// The lines that a page keeps. So a response needs no more either.
const LINES_MAX: usize = 2000;
const STREAMS: [(&str, &str); 3] = [("", "Both streams"), ("stdout", "stdout"), ("stderr", "stderr")];
const LEVELS: [(&str, &str); 4] =
    [("", "All levels"), ("info", "Info and above"), ("warn", "Warnings and errors"), ("error", "Errors")];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Filter {
    search: String,
    tenant: String,
    instance: String,
    invocation: String,
    stream: String,
    level: String,
    since: String,
    until: String,
    /// The ids of the last lines that the page has.
    after: String,
}

pub(super) async fn show(
    visitor: Visitor,
    Path(function): Path<String>,
    Query(filter): Query<Filter>,
) -> Result<Html, Failure> {
    let (function, _) = observed(&visitor, &function).await?;
    if !may_read(&function) {
        return Err(Failure::forbidden(format!(
            "`{}` has tenants, so its log is for those who may change it",
            function.name
        )));
    }
    let content = html! { div.tall { (view(&function, &filter)) } };
    Ok(function_page(&visitor, &function, "/logs", content).await)
}

/// A viewer of the team sees neither the output nor the requests of tenants.
pub(super) fn may_read(function: &Function) -> bool {
    if function.tenants.is_some() { function.may.change } else { function.may.observe }
}

pub(super) fn view(function: &Function, filter: &Filter) -> Html {
    let has_tenants = function.tenants.is_some() || !filter.tenant.is_empty();
    let function = &function.name;
    html! {
        form #log-filter .filter method="get" action={ (path_of(function)) "/logs" } {
            input type="search" name="search" value=(filter.search) aria-label="Search the log" placeholder="Search the log";
            @if has_tenants { input type="search" name="tenant" value=(filter.tenant) aria-label="Tenant" placeholder="Tenant"; }
            input type="search" name="instance" value=(filter.instance) aria-label="Instance" placeholder="Instance" list="log-instances";
            input type="search" name="invocation" value=(filter.invocation) aria-label="Invocation id" placeholder="Invocation id";
            input type="search" name="since" value=(filter.since) aria-label="Since" placeholder="Since: 1h or UTC";
            input type="search" name="until" value=(filter.until) aria-label="Until" placeholder="Until: 5m or UTC";
            label { span.unseen { "Level" } (select("level", LEVELS, &filter.level)) }
            label { span.unseen { "Stream" } (select("stream", STREAMS, &filter.stream)) }
            datalist #log-instances {}
        }
        p.note { "Times are UTC." }
        p #log-status .warn role="status" {}
        div #log data-log=(function) data-lines-max=(LINES_MAX) role="log" aria-live="off" aria-label="Log" tabindex="0" {}
        noscript { p { "The log needs JavaScript. " code { "muster logs " (function) } " shows it too." } }
    }
}

/// The API's lines, as they are.
pub(super) async fn lines(
    visitor: Visitor,
    Path(function): Path<String>,
    Query(Filter { search, tenant, instance, invocation, stream, level, since, until, after }): Query<Filter>,
) -> Result<Response, Failure> {
    let mut path = format!("{}/logs?consistency=local&tail={LINES_MAX}&skipped=true", api_path(&function)?);
    let [since, until] = [since, until].map(|time| with_offset(time.trim(), jiff::Timestamp::now()));
    for (field, value) in [
        ("search", search.as_str()),
        ("tenant", tenant.trim()),
        ("instance", instance.trim()),
        ("invocation", invocation.trim()),
        ("stream", stream.as_str()),
        ("level", level.as_str()),
        ("since", since.as_str()),
        ("until", until.as_str()),
        ("after", after.as_str()),
    ] {
        if !value.is_empty() {
            path.push_str(&format!("&{field}={}", encoded(value)));
        }
    }
    Ok(([(CONTENT_TYPE, NDJSON)], visitor.open(&path).await?.into_body()).into_response())
}

/// Completes a time that was copied from a page. Those are in UTC, and the log omits the year.
fn with_offset(text: &str, now: jiff::Timestamp) -> String {
    let forms = [format!("{text}Z"), format!("{}-{text}Z", now.strftime("%Y"))];
    let time = forms.iter().find_map(|form| form.parse::<jiff::Timestamp>().ok());
    time.map_or_else(|| text.to_owned(), |time| time.to_string())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_times_that_pages_show_work_as_filters() {
        for (typed, sent) in [
            ("2025-12-30 11:00:32", "2025-12-30T11:00:32Z"),
            ("12-30 11:00:32.097", "2026-12-30T11:00:32.097Z"),
            ("2026-12-30T11:00:32+02:00", "2026-12-30T11:00:32+02:00"),
            ("2026-12-30", "2026-12-30"),
            ("10m", "10m"),
            ("", ""),
        ] {
            assert_eq!(super::with_offset(typed, "2026-12-31T00:00:00Z".parse().unwrap()), sent);
        }
    }
}
