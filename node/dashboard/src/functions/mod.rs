//! The pages of a function. This file has the first one, which says how the function is doing.

pub(crate) mod access;
mod address;
mod aliases;
pub(crate) mod app;
mod archive;
mod code;
mod create;
mod deployment;
mod impact;
mod instances;
mod invoke;
mod log;
pub(crate) mod mentioned;
pub(crate) mod requests;
mod rollout;
mod routing;
mod settings;
mod snapshots;
mod tenants;
mod versions;
mod volumes;

use axum::Router;
use axum::extract::{Path, Query, State};
use http::request::Parts;
use maud::{Html, html};
use muster_api::{Cluster, Decision, Function, Instance, MemberRole, ScheduleStatus, Usage, Version};
use muster_in_process::handler::{get, post};
use serde::Deserialize;

use crate::charts::{self, Range};
use crate::failure::Failure;
use crate::format::{ago, hours_ago};
use crate::layout::{DOT, badge, live, page};
use crate::paging::Position;
use crate::state::Dashboard;
use crate::visitor::{Visitor, name};
use crate::{audit, problems, teams};

pub(crate) fn routes() -> Router<Dashboard> {
    Router::new()
        .route("/ui/new", get(create::show).merge(post(create::create)))
        .route("/ui/functions/{name}", get(show))
        .route("/ui/functions/{name}/invoke", post(invoke::invoke))
        .route("/ui/functions/{name}/rollback", post(versions::rollback))
        .route("/ui/functions/{name}/schedules/{schedule}", post(invoke::change_schedule))
        .route("/ui/functions/{name}/requests", get(requests::show))
        .route("/ui/functions/{name}/logs", get(log::show))
        .route("/ui/functions/{name}/logs/lines", get(log::lines))
        .route("/ui/functions/{name}/tenants", get(tenants::list))
        .route("/ui/functions/{name}/tenant", get(tenants::show))
        .route("/ui/functions/{name}/tenant/delete", post(tenants::delete))
        .route("/ui/functions/{name}/code", get(code::show).merge(post(code::deploy)))
        .route("/ui/functions/{name}/rollout", get(rollout::show))
        .route("/ui/functions/{name}/settings", get(settings::show).merge(post(settings::save)))
        .route("/ui/functions/{name}/spec", post(settings::replace))
        .route("/ui/functions/{name}/delete", post(settings::delete))
        .route("/ui/functions/{name}/routing", get(routing::show))
        .route("/ui/functions/{name}/routes", post(routing::add))
        .route("/ui/functions/{name}/routes/delete", post(routing::remove))
        .route("/ui/functions/{name}/aliases", post(aliases::put))
        .route("/ui/functions/{name}/aliases/{alias}/delete", post(aliases::delete))
        .route("/ui/functions/{name}/promote", post(app::promote))
        .route("/ui/functions/{name}/share", post(access::share))
        .route("/ui/functions/{name}/unshare", post(access::unshare))
        .route("/ui/functions/{name}/protection", post(access::set_protection))
        .route("/ui/volumes/{id}", get(snapshots::show))
        .route("/ui/volumes/{id}/snapshots", post(snapshots::take))
        .route("/ui/volumes/{id}/restore", post(snapshots::restore))
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Params {
    range: String,
}

async fn show(
    State(dashboard): State<Dashboard>,
    visitor: Visitor,
    Path(function): Path<String>,
    Query(position): Query<Position>,
    Query(params): Query<Params>,
    request: Parts,
) -> Result<Html, Failure> {
    let range = Range::parse(&params.range, "1h")?;
    let path = api_path(&function)?;
    let function: Function = visitor.get(&path).await?;
    let name = &function.name;
    let url = address::url(&dashboard, &visitor, &request, &function).await?;
    let invoke = invoke::section(&visitor, &function);
    if visitor.is_customer() {
        let content = html! { (address::section(&url, &function)) (invoke) };
        return Ok(function_page(&visitor, &function, "", content).await);
    }
    let traffic = charts::read(&visitor, Some(name), range).await?;
    let status: Option<Cluster> = visitor.get_if_allowed("/v1/cluster").await?;
    let mut own_problems = status.map(|status| status.problems).unwrap_or_default();
    own_problems.retain(|problem| problem.function.as_ref() == Some(name));
    let usage: Vec<Usage> =
        visitor.get_all(&format!("/v1/usage?by=total&function={name}&from={}", hours_ago(24))).await?;
    let instances: Option<Vec<Instance>> =
        visitor.get_if_allowed(&format!("/v1/instances?function={name}")).await?;
    let decisions: Option<Vec<Decision>> =
        visitor.get_if_allowed(&format!("/v1/decisions?function={name}")).await?;
    let versions: Option<Vec<Version>> = visitor.get_if_allowed(&format!("{path}/versions")).await?;
    let schedules: Option<Vec<ScheduleStatus>> = visitor.get_if_allowed(&format!("{path}/schedules")).await?;
    let access = access::section(&visitor, &function).await?;
    let app = app::section(&visitor, &function).await?;
    let volumes = volumes::section(&visitor, name, None).await?;
    let unsaved = if function.may.change {
        volumes::unsaved(&visitor, name).await?
    } else {
        html! {}
    };
    let may_observe = function.may.observe;
    let manages_owner =
        visitor.caller.account == function.owner && visitor.acts_at_least_as(MemberRole::Manager);
    let instances = instances.unwrap_or_default();
    let versions = versions.unwrap_or_default();
    let impacts = impact::of_versions(&versions, traffic.as_ref().ok());
    let shown = position.cut(&instances, |instance| &instance.id);
    let content = html! {
        (live("state", html! {
            p {
                (badge(problems::state_of(&function.health, !own_problems.is_empty())))
                @if let Some(earlier) = function.fallback_version {
                    " Version " (function.version) " is not ready, so version " (earlier) " serves."
                }
            }
            @for problem in &own_problems { p.problem { (problem.message) } }
            @if let Some(warning) = &function.warning { p.problem { (warning) } }
            @if let Some(reason) = &function.blocked { p.problem { "No more instances can start: " (reason) } }
            @if let Some(failure) = &function.last_failure { pre.problem { (failure) } }
            (unsaved)
            (versions::suspect(&impacts))
            (address::section(&url, &function))
        }))
        @if !may_observe { p.quiet { "Its logs and versions are for those who manage it." (teams::hint(&visitor)) } }
        (live("app-parts", app))
        (live("volumes", volumes))
        (charts::section(&traffic, range, false, log::may_read(&function).then_some(name.as_str())))
        div.heading {
            h2 #versions { "Versions" }
            @if manages_owner || audit::reads_all(&visitor) { a href={ (audit::PATH) "?function=" (name) } { "Who did what" } }
        }
        (live("version-list", versions::list(&visitor, &function, &impacts, range)))
        (live("speed", instances::speed(&function, &usage, &instances)))
        h2 { "Instances" }
        (live("instances", instances::instances_table(&function, &shown.items)))
        (position.links(&path_of(name), &shown))
        h2 { "Scaling" }
        (live("decisions", instances::decisions_table(&decisions.unwrap_or_default())))
        @if let Some(schedules) = schedules.filter(|schedules| !schedules.is_empty()) {
            h2 { "Schedules" }
            (live("schedules", invoke::schedules_table(&visitor, &function, &schedules)))
        }
        (access)
        (invoke)
        @if log::may_read(&function) { h2 { "Log" } (log::view(&function, &log::Filter::default())) }
    };
    Ok(function_page(&visitor, &function, "", content).await)
}

/// `tab`: the end of the page's path.
async fn function_page(visitor: &Visitor, function: &Function, tab: &str, content: Html) -> Html {
    let about = html! {
        (access::exposure(&function.spec)) " "
        @if function.protected { (badge("protected")) " " }
        @if let Some(part) = app::part(function.environment.as_ref(), function.spec.worker_of.as_deref(), function.spec.accessory_of.as_deref()) { (part) (DOT) }
        "version " (function.version) ", " (ago(&function.changed_at)) (DOT) "owned by " (function.owner)
    };
    let tabs = [
        ("", "Monitor", true),
        ("/requests", "Requests", log::may_read(function)),
        ("/logs", "Logs", log::may_read(function)),
        ("/tenants", "Tenants", function.may.change && function.tenants.is_some()),
        ("/code", "Code", function.may.change),
        ("/settings", "Settings", function.may.change),
        ("/routing", "Routing", function.may.observe),
    ];
    let content = html! {
        div.title {
            h1 { (function.name) }
            // The other pages keep showing the version on which their forms are based.
            div.quiet { @if tab.is_empty() { (live("about", about)) } @else { (about) } }
        }
        @if function.may.observe || !tab.is_empty() {
            nav.tabs aria-label="Function" {
                @for (end, text, _) in tabs.into_iter().filter(|(.., is_offered)| *is_offered) {
                    a href={ (path_of(&function.name)) (end) } aria-current=[(end == tab).then_some("page")] { (text) }
                }
            }
        }
        (content)
    };
    page(visitor, "", &function.name, content).await
}

/// A function and its versions, newest first. Fails unless the person may observe it.
async fn observed(visitor: &Visitor, function: &str) -> Result<(Function, Vec<Version>), Failure> {
    let path = api_path(function)?;
    let versions = visitor.get(&format!("{path}/versions")).await?;
    Ok((visitor.get(&path).await?, versions))
}

/// The same for a page that changes the function. Others get only a part of the spec.
async fn changeable(visitor: &Visitor, function: &str) -> Result<(Function, Vec<Version>), Failure> {
    let (function, versions) = observed(visitor, function).await?;
    if !function.may.change {
        let needed = if function.protected { "manager" } else { "developer" };
        let Function { name, owner, .. } = &function;
        return Err(Failure::forbidden(format!(
            "the code and settings of `{name}` need a {needed} of `{owner}`"
        )));
    }
    Ok((function, versions))
}

fn api_path(function: &str) -> Result<String, Failure> {
    Ok(format!("/v1/functions/{}", name(function)?))
}

fn path_of(function: &str) -> String {
    format!("/ui/functions/{function}")
}
