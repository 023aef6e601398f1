//! Invocations from the dashboard: at once, or by a schedule.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::Path;
use axum::response::Redirect;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Request};
use maud::{Html, html};
use muster_api::{Function, ScheduleStatus, TenantSource};
use serde::Deserialize;

use crate::calls::may_handle;
use crate::failure::Failure;
use crate::forms::{button, form};
use crate::layout::{badge, table, time};
use crate::visitor::{VerifiedForm, Visitor, name};

pub(super) fn schedules_table(visitor: &Visitor, function: &Function, schedules: &[ScheduleStatus]) -> Html {
    let row = |schedule: &ScheduleStatus| {
        let path = format!("/ui/functions/{}/schedules/{}", function.name, schedule.name);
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
                @if function.may.change {
                    (button(visitor, &path, &[("action", "run")], "Run now"))
                    (button(visitor, &path, &[("action", action)], text))
                }
            }
        }
    };
    let rows = schedules.iter().map(row).collect();
    table("Schedules", &["Schedule", "When", "Next", "Last run", "Actions"], rows, "")
}

/// The form is only for those who can read the response afterwards.
pub(super) fn section(visitor: &Visitor, function: &Function) -> Html {
    if function.spec.is_worker() || function.spec.is_tcp() {
        return html! {};
    }
    let name = &function.name;
    html! {
        div.heading { h2 { "Invoke" } a href={ "/ui/calls?function=" (name) } { "Async invocations of this function" } }
        @if function.may.invoke && may_handle(visitor, Some(function), &visitor.caller.account) {
            (form(visitor, &format!("/ui/functions/{name}/invoke"), html! {
                label { "Path" input name="path" value="/" required; }
                @match function.tenants.map(|tenants| tenants.from) {
                    Some(TenantSource::Header) => label { "Tenant" input name="tenant" required; },
                    Some(TenantSource::Account) if function.may.change => {
                        label { "Tenant" input name="tenant" placeholder=(visitor.caller.account); }
                    }
                    _ => {}
                }
                label.wide { "Body" textarea.code name="body" rows="3" {} }
                div.actions {
                    button.primary { "Send" }
                    small { "It runs asynchronously, and the next page shows the response." }
                }
            }))
        } @else if function.may.invoke {
            p.empty { "You may not read the jobs of " (visitor.caller.account) ". Switch to your own account to invoke it here." }
        } @else {
            p.empty { "You may not invoke it." }
        }
    }
}

#[derive(Deserialize)]
pub(super) struct InvokeForm {
    path: String,
    body: String,
    #[serde(default)]
    tenant: String,
}

pub(super) async fn invoke(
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
    let tenant = fields.tenant.trim();
    if !tenant.is_empty() {
        let tenant = HeaderValue::try_from(tenant).map_err(Failure::bad_request)?;
        request.headers_mut().insert(muster_api::headers::TENANT, tenant);
    }
    let response = visitor.client.ask(request).await?;
    let id = response.headers().get(muster_api::headers::INVOCATION_ID).and_then(|id| id.to_str().ok());
    Ok(Redirect::to(&format!("/ui/calls/{}", id.unwrap_or_default())))
}

pub(super) async fn change_schedule(
    Path((function, schedule)): Path<(String, String)>,
    VerifiedForm { visitor, fields }: VerifiedForm<BTreeMap<String, String>>,
) -> Result<Redirect, Failure> {
    let action = fields.get("action").map_or("", String::as_str);
    let path = format!("/v1/functions/{}/schedules/{}/{}", name(&function)?, name(&schedule)?, name(action)?);
    visitor.send(Method::POST, &path, BTreeMap::<String, String>::new()).await?;
    Ok(Redirect::to(&format!("/ui/functions/{function}")))
}
