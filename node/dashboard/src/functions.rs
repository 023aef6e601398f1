//! A function: its calls, why it is slow or fails, its versions, and what can be done with it.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::{Path, Query};
use axum::response::Redirect;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Request};
use maud::{Markup, html};
use muster_api::{Decision, Function, Instance, Rollback, ScheduleStatus, Usage, Version};
use serde::Deserialize;

use crate::failure::Failure;
use crate::layout::{
    badge, bars, button, duration, hours_ago, live, number, page, percent, table, time, token_field,
};
use crate::overview::{UsageTotals, state};
use crate::paging::Position;
use crate::visitor::{VerifiedForm, Visitor, name};

const DECISIONS_SHOWN: usize = 15;
const VERSIONS_SHOWN: usize = 10;

pub(crate) async fn show(
    visitor: Visitor,
    Path(function): Path<String>,
    Query(position): Query<Position>,
) -> Result<Markup, Failure> {
    let path = format!("/v1/functions/{}", name(&function)?);
    let function: Function = visitor.get(&path).await?;
    let name = &function.name;
    let query = format!("/v1/usage?by=hour&function={name}&from={}", hours_ago(24));
    let usage: Vec<Usage> = visitor.get_all(&query).await?;
    let instances: Option<Vec<Instance>> =
        visitor.get_if_allowed(&format!("/v1/instances?function={name}")).await?;
    let decisions: Option<Vec<Decision>> =
        visitor.get_if_allowed(&format!("/v1/decisions?function={name}")).await?;
    let versions: Option<Vec<Version>> = visitor.get_if_allowed(&format!("{path}/versions")).await?;
    let schedules: Option<Vec<ScheduleStatus>> = visitor.get_if_allowed(&format!("{path}/schedules")).await?;
    let (instances, decisions) = (instances.unwrap_or_default(), decisions.unwrap_or_default());
    let shown = position.cut(&instances, |instance| &instance.id);
    let content = html! {
        h1 { (name) }
        (live("state", html! {
            p { (state(&function)) }
            @if let Some(reason) = &function.blocked { p.problem { "No more instances can start: " (reason) } }
            @if let Some(failure) = &function.last_failure { pre.problem { (failure) } }
            (figures(&usage))
            (speed(&function, &usage, &instances))
        }))
        h2 { "Instances" }
        (live("instances", instances_table(&shown.items)))
        (position.links(&format!("/ui/functions/{name}"), &shown))
        h2 { "Scaling" }
        (live("decisions", decisions_table(&decisions)))
        h2 #versions { "Versions" }
        (versions_table(&visitor, name, &versions.unwrap_or_default()))
        @if let Some(schedules) = schedules.filter(|schedules| !schedules.is_empty()) {
            h2 { "Schedules" }
            (schedules_table(&visitor, name, &schedules))
        }
        h2 { "Invoke" }
        (invoke_form(&visitor, name))
        h2 { "Log" }
        pre #log data-log=(name) aria-label="Log" tabindex="0" { }
        noscript { p { "The log needs JavaScript. " code { "muster logs " (name) } " shows it too." } }
        p { a href={ "/ui/calls?function=" (name) } { "Async invocations of this function" } }
    };
    Ok(page(&visitor, "/ui/", name, content).await)
}

fn figures(usage: &[Usage]) -> Markup {
    let mut hours: BTreeMap<String, UsageTotals> =
        (0..24).rev().map(|ago| (hours_ago(ago), UsageTotals::default())).collect();
    for row in usage {
        // Both begin with date and hour.
        let hour = row.from.as_deref().and_then(|from| from.get(..13)).unwrap_or_default();
        if let Some((_, sum)) = hours.iter_mut().find(|(known, _)| known.starts_with(hour)) {
            sum.add(row);
        }
    }
    let values = |value: fn(&UsageTotals) -> (u64, String)| {
        let bar = |(hour, sum): (&String, &UsageTotals)| {
            let (height, shown) = value(sum);
            (format!("{}:00 UTC", hour.get(5..13).unwrap_or_default().replace('T', " ")), height, shown)
        };
        hours.iter().map(bar).collect::<Vec<_>>()
    };
    html! {
        @if let Some(now) = hours.values().next_back().filter(|sum| sum.failed > 0) {
            p.problem { (percent(now.failed, now.calls)) " of the invocations in this hour failed. The " a href="#log" { "log" } " may say why." }
        }
        div.figures {
            (bars("Invocations per hour", &values(|sum| (sum.calls, number(sum.calls)))))
            (bars("Average duration", &values(|sum| {
                (sum.busy_ms.checked_div(sum.calls).unwrap_or_default(), sum.average())
            })))
            (bars("Failed invocations", &values(|sum| (sum.failed, number(sum.failed)))))
        }
    }
}

/// What the time of a call consists of, and what could be changed.
fn speed(function: &Function, usage: &[Usage], instances: &[Instance]) -> Markup {
    let mut sum = UsageTotals::default();
    usage.iter().for_each(|row| sum.add(row));
    let spec = &function.spec;
    let in_flight: u32 = instances.iter().filter_map(|instance| instance.in_flight).sum();
    let slots = function.instances.ready * spec.concurrency;
    let start = sum.startup_ms.checked_div(sum.cold_starts);
    html! {
        h2 { "Why is it slow?" }
        ul {
            li {
                "The function itself needs " strong { (sum.average()) } " per invocation, on average. It times out after "
                (duration(spec.timeout_ms)) "."
            }
            li {
                strong { (percent(sum.cold_starts, sum.calls)) } " of the invocations waited for a cold start"
                @if let Some(start) = start { ", which takes " strong { (duration(start)) } }
                ". "
                @if sum.cold_starts * 20 > sum.calls { code { "scaling.min = 1" } " keeps one ready." }
            }
            li {
                (in_flight) " of " (slots) " slots are in use. "
                @if function.instances.ready >= spec.scaling.max && in_flight >= slots && slots > 0 {
                    strong { "All are in use and no more instances are allowed, so requests are queued. " }
                    "Raise " code { "scaling.max" } " (" (spec.scaling.max) ") or " code { "concurrency" } " (" (spec.concurrency) ")"
                    " in function.toml, and deploy it again."
                }
            }
        }
    }
}

fn instances_table(instances: &[&Instance]) -> Markup {
    let row = |instance: &Instance| {
        html! {
            th scope="row" { code { (instance.id) } }
            td { (badge(&instance.phase)) }
            td.number { (instance.node) }
            td.number { (instance.version) }
            td.number { (instance.in_flight.map_or_else(|| "–".to_owned(), |count| count.to_string())) }
            td.number { (instance.utilization.map_or_else(|| "–".to_owned(), |part| format!("{:.0} %", part * 100.0))) }
            td { (time(&instance.launched_at)) }
            td { (instance.reason.as_deref().unwrap_or(&instance.cause)) }
        }
    };
    let columns = ["Instance", "State", "Node", "Version", "Requests", "Utilization", "Started", "Why"];
    table(
        "Instances",
        &columns,
        instances.iter().copied().map(row).collect(),
        "None is running. The next invocation starts one.",
    )
}

fn decisions_table(decisions: &[Decision]) -> Markup {
    let row = |decision: &Decision| {
        html! {
            td { (time(&decision.at)) }
            td { (decision.action) }
            td { (decision.reason) }
            td.number { (decision.inputs.waiting) }
            td.number { (format!("{:.0} %", decision.inputs.utilization * 100.0)) }
        }
    };
    let rows = decisions.iter().take(DECISIONS_SHOWN).map(row).collect();
    table(
        "Scaling decisions",
        &["When", "What", "Why", "Waiting", "Utilization"],
        rows,
        "No recent decisions.",
    )
}

fn versions_table(visitor: &Visitor, function: &str, versions: &[Version]) -> Markup {
    let back = format!("/ui/functions/{function}/rollback");
    let restored = versions.iter().find(|version| version.current).and_then(|version| version.restores);
    let row = |version: &Version| {
        let number = version.version.to_string();
        html! {
            th scope="row" { (number) }
            td { (time(&version.created_at)) }
            td { (version.by) }
            td {
                @if version.current { (badge("current")) } @else if version.worked { "has started" } @else { "never started" }
                @if let Some(earlier) = version.restores { " restores version " (earlier) }
            }
            td {
                @if !version.current && restored != Some(version.version) { (button(visitor, &back, &[("to", &number)], &format!("Roll back to {number}"))) }
            }
        }
    };
    let mut newest: Vec<&Version> = versions.iter().collect();
    newest.sort_by_key(|version| std::cmp::Reverse(version.version));
    let rows = newest.into_iter().take(VERSIONS_SHOWN).map(row).collect();
    table(
        "Versions",
        &["Version", "Deployed", "By", "State", "Actions"],
        rows,
        "You may not see the versions.",
    )
}

fn schedules_table(visitor: &Visitor, function: &str, schedules: &[ScheduleStatus]) -> Markup {
    let row = |schedule: &ScheduleStatus| {
        let path = format!("/ui/functions/{function}/schedules/{}", schedule.name);
        let (action, text) = if schedule.paused { ("resume", "Resume") } else { ("pause", "Pause") };
        let last = schedule.runs.first();
        html! {
            th scope="row" { (schedule.name) }
            td { code { (schedule.cron) } " " (schedule.time_zone) }
            td { @if let Some(next) = schedule.next.first() { (time(next)) } @else { "paused" } }
            td {
                @if let Some(run) = last {
                    (time(&run.due)) " "
                    @if let Some(state) = run.state { (badge(&state.to_string())) } @else { "skipped" }
                }
            }
            td {
                (button(visitor, &path, &[("action", "run")], "Run now"))
                (button(visitor, &path, &[("action", action)], text))
            }
        }
    };
    let rows = schedules.iter().map(row).collect();
    table("Schedules", &["Schedule", "When", "Next", "Last run", "Actions"], rows, "")
}

fn invoke_form(visitor: &Visitor, function: &str) -> Markup {
    html! {
        form.stacked method="post" action={ "/ui/functions/" (function) "/invoke" } {
            (token_field(visitor))
            label { "Path" input name="path" value="/" required; }
            label { "Body" textarea name="body" rows="4" {} }
            button { "Send" }
            small { " It runs asynchronously, and the next page shows the response." }
        }
    }
}

#[derive(Deserialize)]
pub(crate) struct InvokeForm {
    path: String,
    body: String,
}

pub(crate) async fn invoke(
    Path(function): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm<InvokeForm>,
) -> Result<Redirect, Failure> {
    let path = fields.path.trim().trim_start_matches('/');
    let (method, kind) = match fields.body.trim_start() {
        "" => (Method::GET, None),
        body if body.starts_with(['{', '[']) => (Method::POST, Some("application/json")),
        _ => (Method::POST, Some("text/plain; charset=utf-8")),
    };
    let request =
        Request::builder().method(method).uri(format!("/async-function/{}/{path}", name(&function)?));
    let mut request = request.body(Body::from(fields.body)).map_err(Failure::bad_request)?;
    if let Some(kind) = kind {
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    }
    let response = visitor.ask(request).await?;
    let id = response.headers().get(muster_api::headers::INVOCATION_ID).and_then(|id| id.to_str().ok());
    Ok(Redirect::to(&format!("/ui/calls/{}", id.unwrap_or_default())))
}

pub(crate) async fn rollback(
    Path(function): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm<BTreeMap<String, String>>,
) -> Result<Redirect, Failure> {
    let to = fields.get("to").and_then(|to| to.parse().ok());
    let path = format!("/v1/functions/{}/rollback", name(&function)?);
    visitor.send(Method::POST, &path, Rollback { to }).await?;
    Ok(Redirect::to(&format!("/ui/functions/{function}#versions")))
}

pub(crate) async fn change_schedule(
    Path((function, schedule)): Path<(String, String)>,
    VerifiedForm { visitor, fields }: VerifiedForm<BTreeMap<String, String>>,
) -> Result<Redirect, Failure> {
    let action = fields.get("action").map_or("", String::as_str);
    let path = format!("/v1/functions/{}/schedules/{}/{}", name(&function)?, name(&schedule)?, name(action)?);
    visitor.send(Method::POST, &path, BTreeMap::<String, String>::new()).await?;
    Ok(Redirect::to(&format!("/ui/functions/{function}")))
}
