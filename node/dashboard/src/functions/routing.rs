//! How requests reach a function's versions: the page, and the routes of custom domains.

use std::collections::BTreeSet;

use axum::extract::Path;
use axum::response::Response;
use maud::{Html, html};
use muster_api::{Alias, Domain, Role, Route};

use super::address::of_route;
use super::deployment::{put, revision, revision_field, unchanged};
use super::mentioned::Mentioned;
use super::{aliases, api_path, function_page, observed, path_of};
use crate::failure::Failure;
use crate::forms::{button_with_question, form, select};
use crate::layout::{table, time};
use crate::paging::ROWS;
use crate::visitor::{VerifiedForm, Visitor};

pub(super) const PAGE: &str = "/routing";

pub(super) async fn show(visitor: Visitor, Path(function): Path<String>) -> Result<Html, Failure> {
    let (function, versions) = observed(&visitor, &function).await?;
    let known: Vec<Alias> = visitor.get(&format!("{}/aliases", api_path(&function.name)?)).await?;
    let domains: Vec<Domain> = visitor.get_if_allowed("/v1/domains").await?.unwrap_or_default();
    let path = format!("{}/routes", path_of(&function.name));
    let may_add = function.may.change && may_add_route(&visitor, &domains).await;
    let revision = revision(&function);
    let row = |route: &Route| {
        let address = of_route(route);
        let domain = domains.iter().find(|domain| domain.host == route.host);
        let fields = [("route", address.as_str()), ("revision", revision.as_str())];
        html! {
            th scope="row" { code { (address) } }
            td { (route.alias.as_deref().unwrap_or("the current version")) }
            td {
                @if let Some(end) = domain.and_then(|domain| domain.expires_at.as_ref()) { "until " (time(end)) " " }
                @if let Some(problem) = domain.and_then(|domain| domain.problem.as_ref()) { span.bad { (problem) } }
            }
            td {
                @if function.may.change {
                    (button_with_question(&visitor, &format!("{path}/delete"), &fields, "Remove", &format!("Stop serving {address}?")))
                }
            }
        }
    };
    let rows = function.spec.routes.iter().map(row).collect();
    let targets = known.iter().map(|alias| (alias.name.as_str(), alias.name.as_str()));
    let content = html! {
        h2 { "Routes" }
        (table("Routes", &["Address", "Goes to", "Certificate", "Actions"], rows, "It has no custom domain."))
        @if may_add {
            (form(&visitor, &path, html! {
                (revision_field(&function))
                label { "Host" input name="host" required placeholder="shop.example.com"; }
                label { "Path" input name="path" required value="/"; }
                label { "Goes to" (select("alias", [("", "the current version")].into_iter().chain(targets), "")) }
                div.actions { button { "Add route" } small { "Only an admin can add a new host name." } }
            }))
        } @else if function.may.change {
            p.note { "Only an admin can add a new host name." }
        }
        (aliases::section(&visitor, &function, &known, &versions))
    };
    Ok(function_page(&visitor, &function, PAGE, content).await)
}

/// Anyone but an admin can only add a route below one of their own.
async fn may_add_route(visitor: &Visitor, domains: &[Domain]) -> bool {
    if visitor.role() == Role::Admin {
        return true;
    }
    let holders: BTreeSet<String> =
        domains.iter().flat_map(|domain| domain.routes.values()).take(ROWS).cloned().collect();
    let functions = Mentioned::read(visitor, holders.clone()).await;
    let mut known = holders.iter().filter_map(|name| functions.get(name));
    known.any(|holder| {
        holder.owner == visitor.caller.account && holder.may.change && !holder.spec.routes.is_empty()
    })
}

pub(super) async fn add(
    Path(function): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    let mut function = unchanged(&visitor, &function, &fields).await?;
    let [host, path, alias] = ["host", "path", "alias"].map(|field| fields.text(field).to_owned());
    function.spec.routes.push(Route { host, path, alias: Some(alias).filter(|alias| !alias.is_empty()) });
    put(&visitor, &function.name, function.version, &function.spec, PAGE).await
}

pub(super) async fn remove(
    Path(function): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    let mut function = unchanged(&visitor, &function, &fields).await?;
    function.spec.routes.retain(|route| of_route(route) != fields.text("route"));
    put(&visitor, &function.name, function.version, &function.spec, PAGE).await
}
