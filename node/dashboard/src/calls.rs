//! Calls in the background: a list, and one with its request and answer.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::{Path, Query};
use axum::response::Redirect;
use http::{Method, Request, Response, StatusCode};
use maud::{Html, html};
use muster_api::{CallState, Function, InvocationStatus, MemberRole};
use serde::Deserialize;

use crate::failure::Failure;
use crate::format::duration;
use crate::forms::{button, button_with_question, encoded};
use crate::functions::mentioned::Mentioned;
use crate::layout::{badge, live, page, table, time};
use crate::visitor::{VerifiedForm, Visitor, name, read};

const STATES: [CallState; 7] = [
    CallState::Queued,
    CallState::Running,
    CallState::Retrying,
    CallState::Succeeded,
    CallState::Dead,
    CallState::Failed,
    CallState::Cancelled,
];
/// Characters of a body that the page shows.
const SHOWN_MAX: usize = 20_000;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Filter {
    function: String,
    tenant: String,
    state: String,
    before: String,
}

pub(crate) async fn list(visitor: Visitor, Query(filter): Query<Filter>) -> Result<Html, Failure> {
    let Filter { function, tenant, state, before } = &filter;
    let mut path = "/v1/invocations?limit=100".to_owned();
    for (field, value) in [("function", function), ("state", state), ("before", before)] {
        if !value.is_empty() {
            path.push_str(&format!("&{field}={}", name(value)?));
        }
    }
    if !tenant.is_empty() {
        path.push_str(&format!("&tenant={}", encoded(tenant)));
    }
    let calls: Vec<InvocationStatus> = visitor.get(&path).await?;
    let last = if calls.len() == 100 { calls.last().map(|call| call.id.clone()) } else { None };
    let names = calls.iter().map(|call| call.function.clone()).collect();
    let functions = Mentioned::read(&visitor, names).await;
    let rows = calls.iter().map(|call| row(&visitor, call, &functions)).collect();
    let has_tenants = !tenant.is_empty() || calls.iter().any(|call| call.tenant.is_some());
    let columns = ["Invocation", "Function", "State", "Attempts", "Accepted", "Problem", "Actions"];
    let content = html! {
        h1 { "Async invocations" }
        form.filter method="get" action="/ui/calls" {
            label { "Function" input name="function" value=(function); }
            @if has_tenants { label { "Tenant" input name="tenant" value=(tenant); } }
            label {
                "State"
                select name="state" {
                    option value="" { "any" }
                    @for known in STATES.map(|state| state.to_string()) {
                        option value=(known) selected[known == *state] { (known) }
                    }
                }
            }
            button { "Show" }
        }
        (live("calls", table("Async invocations, newest first", &columns, rows, "There are none that you may see.")))
        @if let Some(last) = last {
            p.pager { a href={ "/ui/calls?function=" (function) "&tenant=" (encoded(tenant)) "&state=" (state) "&before=" (last) } { "Older" } }
        }
    };
    Ok(page(&visitor, "/ui/calls", "Async invocations", content).await)
}

/// Whether the visitor may read and change a job that `sender` sends to the function. Protection leaves people their own jobs,
/// but not those of the owner.
pub(crate) fn may_handle(visitor: &Visitor, function: Option<&Function>, sender: &str) -> bool {
    let is_withheld = |function: &Function| {
        let is_personal = sender == visitor.caller.account && sender != function.owner;
        function.protected && !function.may.change && !is_personal
    };
    visitor.acts_at_least_as(MemberRole::Developer) && !function.is_some_and(is_withheld)
}

fn row(visitor: &Visitor, call: &InvocationStatus, functions: &Mentioned) -> Html {
    html! {
        th scope="row" { a href={ "/ui/calls/" (call.id) } { code { (call.id.get(..12).unwrap_or(&call.id)) "…" } } }
        td { (functions.link(&call.function)) @if let Some(tenant) = &call.tenant { div.quiet { "tenant " (tenant) } } }
        td { (badge(&call.state.to_string())) }
        td.number { (call.attempts) }
        td { (time(&call.accepted_at)) }
        td { (problem(call)) }
        td { (actions(visitor, call, functions)) }
    }
}

fn problem(call: &InvocationStatus) -> String {
    match (&call.problem, call.status) {
        (Some(problem), _) => problem.clone(),
        (None, Some(status)) if status >= 400 => format!("the function returned {status}"),
        _ => String::new(),
    }
}

fn actions(visitor: &Visitor, call: &InvocationStatus, functions: &Mentioned) -> Html {
    if !may_handle(visitor, functions.get(&call.function), &call.account) {
        return html! {};
    }
    let can_run =
        !functions.is_deleted(&call.function) || matches!(call.cause.as_str(), "callback" | "destination");
    let path = format!("/ui/calls/{}", call.id);
    html! {
        @match call.state {
            CallState::Queued | CallState::Running | CallState::Retrying => {
                (button_with_question(visitor, &path, &[("action", "cancel")], "Cancel", "Cancel this invocation?"))
            }
            CallState::Failed => {}
            CallState::Dead | CallState::Succeeded | CallState::Cancelled => {
                @if can_run { (button(visitor, &path, &[("action", "redrive")], "Redrive")) }
            }
        }
    }
}

pub(crate) async fn show(visitor: Visitor, Path(id): Path<String>) -> Result<Html, Failure> {
    let path = format!("/v1/invocations/{}", name(&id)?);
    let call: InvocationStatus = visitor.get(&path).await?;
    let functions = Mentioned::read(&visitor, [call.function.clone()].into()).await;
    let function = functions.get(&call.function);
    let may_read = may_handle(&visitor, function, &call.account);
    let request = if may_read {
        text(visitor.open(&format!("{path}/request?consistency=local")).await).await
    } else {
        None
    };
    let answer = if may_read && call.ended_at.is_some() {
        text(Ok(visitor.client.forward(get(&format!("{path}/result?consistency=local"))?).await)).await
    } else {
        None
    };
    let content = html! {
        h1 { "Invocation of " (functions.link(&call.function)) }
        (live("call", html! {
            p { (badge(&call.state.to_string())) " " (problem(&call)) }
            dl.facts {
                dt { "Id" } dd {
                    code { (call.id) }
                    @if function.is_some_and(|function| function.may.observe) {
                        " " a href={ "/ui/functions/" (call.function) "/logs?invocation=" (call.id) } { "Its log" }
                    }
                }
                dt { "Request" } dd { code { (call.method.as_deref().unwrap_or_default()) " " (call.path.as_deref().unwrap_or_default()) } }
                dt { "Account" } dd { (call.account) }
                @if let Some(tenant) = &call.tenant { dt { "Tenant" } dd { code { (tenant) } } }
                dt { "Accepted" } dd { (time(&call.accepted_at)) }
                dt { "Attempts" } dd { (call.attempts) ", in total " (duration(call.run_ms)) }
                @if let Some(next) = &call.next_attempt_at { dt { "Next attempt" } dd { (time(next)) } }
                @if !call.stopping_on.is_empty() {
                    dt { "May still run on" }
                    dd { @for node in &call.stopping_on { "node " (node) " " } }
                }
                @if let Some(status) = call.status { dt { "Status" } dd { (status) } }
            }
            @if let Some(answer) = &answer { h2 { "Response" } pre { (answer) } }
        }))
        @if let Some(request) = request.filter(|text| !text.is_empty()) { h2 { "Request" } pre { (request) } }
        (live("actions", actions(&visitor, &call, &functions)))
    };
    Ok(page(&visitor, "/ui/calls", "Async invocation", content).await)
}

fn get(path: &str) -> Result<Request<Body>, Failure> {
    Request::get(path).body(Body::empty()).map_err(Failure::bad_request)
}

/// The beginning of a body. `None` if it is not kept.
async fn text(response: Result<Response<Body>, Failure>) -> Option<String> {
    let response = response.ok().filter(|response| response.status() != StatusCode::NOT_FOUND)?;
    let body = read(response).await.ok()?;
    match std::str::from_utf8(&body) {
        Ok(text) => Some(text.chars().take(SHOWN_MAX).collect()),
        Err(_) => Some(format!("{} bytes of binary data", body.len())),
    }
}

pub(crate) async fn change(
    Path(id): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm<BTreeMap<String, String>>,
) -> Result<Redirect, Failure> {
    let path = format!("/v1/invocations/{}", name(&id)?);
    let none = BTreeMap::<String, String>::new();
    match fields.get("action").map(String::as_str) {
        Some("redrive") => visitor.send(Method::POST, &format!("{path}/redrive"), none).await.map(drop)?,
        Some("cancel") => visitor.delete(&path).await?,
        _ => return Err(Failure::bad_request("`action` must be `redrive` or `cancel`")),
    }
    Ok(Redirect::to(&format!("/ui/calls/{id}")))
}
