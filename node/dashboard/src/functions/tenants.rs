//! The tenants of an app: their list, and the page of one. An id may be `..` or contain `/`, so it is only ever in a query.

use axum::extract::{Path, Query};
use axum::response::Response;
use maud::{Html, html};
use muster_api::{Function, Tenant};
use serde::Deserialize;

use super::{api_path, function_page, path_of, volumes};
use crate::failure::Failure;
use crate::format::number;
use crate::forms::{delete_form, done, encoded};
use crate::layout::{DOT, badge, live, table, time};
use crate::paging::{self, Page, ROWS};
use crate::visitor::{VerifiedForm, Visitor};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Filter {
    search: String,
    after: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Chosen {
    tenant: String,
}

pub(super) async fn list(
    visitor: Visitor,
    Path(function): Path<String>,
    Query(Filter { search, after }): Query<Filter>,
) -> Result<Html, Failure> {
    let function = managed(&visitor, &function).await?;
    let name = &function.name;
    let query = format!("?search={}", encoded(search.trim()));
    let list = format!("{}/tenants{query}", api_path(name)?);
    let page: Page<Tenant> = visitor.get_page(&list, ROWS, &encoded(&after)).await?;
    let row = |tenant: &Tenant| {
        html! {
            th scope="row" { (link(name, &tenant.tenant)) }
            td { (state(tenant)) }
            td { (time(&tenant.used_at)) }
            td.number { (number(tenant.used_bytes.div_ceil(1 << 10))) }
            td { a href=(log_of(name, &tenant.tenant)) { "Log" } (DOT) a href={ (page_of(name, &tenant.tenant)) "#volumes" } { "Volumes" } }
        }
    };
    let columns = ["Tenant", "State", "Last used", "Used (KiB)", "Links"];
    let if_empty = if search.is_empty() {
        "There are none. A tenant's first request creates it."
    } else {
        "No tenant matches."
    };
    let path = format!("{}/tenants", path_of(name));
    let first = format!("{path}{query}");
    // The API has encoded the position.
    let next = page.next.as_ref().map(|next| format!("{first}&after={next}"));
    let content = html! {
        form.filter method="get" action=(path) role="search" data-filter {
            input type="search" name="search" value=(search) aria-label="Search the tenants" placeholder="Search by id";
            noscript { button { "Show" } }
        }
        (live("tenants", html! {
            (table("Tenants", &columns, page.items.iter().map(row).collect(), if_empty))
            (paging::links(!after.is_empty(), &first, next))
        }))
    };
    Ok(function_page(&visitor, &function, "/tenants", content).await)
}

pub(super) async fn show(
    visitor: Visitor,
    Path(function): Path<String>,
    Query(Chosen { tenant: id }): Query<Chosen>,
) -> Result<Html, Failure> {
    let function = managed(&visitor, &function).await?;
    let name = &function.name;
    let tenant: Tenant = visitor.get(&tenant_path(name, &id)?).await?;
    let volumes = volumes::section(&visitor, name, Some(&id)).await?;
    let deletion = format!("{}/tenant/delete?tenant={}", path_of(name), encoded(&id));
    let effect = "Its instance stops, its jobs are cancelled, and its files and snapshots are deleted. For seven days, \
                  muster undelete brings it back.";
    let content = html! {
        div.heading {
            h2 { "Tenant " code { (id) } }
            span {
                a href=(log_of(name, &id)) { "Its log" } (DOT)
                a href={ "/ui/calls?function=" (name) "&tenant=" (encoded(&id)) } { "Its async invocations" }
            }
        }
        (live("tenant", html! {
            p {
                (state(&tenant))
                @if let Some(node) = tenant.node { " on node " (node) }
                (DOT) "created " (time(&tenant.created_at)) (DOT) "last used " (time(&tenant.used_at))
            }
            @if tenant.orphaned { p.note { "Its account was deleted. A later account with this name does not get it." } }
            @if let Some(failure) = &tenant.last_failure { pre.problem { (failure) } }
        }))
        (live("volumes", volumes))
        h2 { "Delete" }
        (delete_form(&visitor, &deletion, "tenant", &id, effect))
    };
    Ok(function_page(&visitor, &function, "/tenants", content).await)
}

pub(super) async fn delete(
    Path(function): Path<String>,
    Query(Chosen { tenant }): Query<Chosen>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    fields.must_confirm(&tenant)?;
    visitor.delete(&tenant_path(&function, &tenant)?).await?;
    let list = format!("{}/tenants", path_of(&function));
    Ok(done(&visitor, &list, &format!("The tenant {tenant} is being deleted.")))
}

pub(super) fn link(function: &str, tenant: &str) -> Html {
    html! { a href=(page_of(function, tenant)) { code { (tenant) } } }
}

fn state(tenant: &Tenant) -> Html {
    html! { (badge(&tenant.state)) @if tenant.orphaned { " " (badge("orphaned")) } }
}

async fn managed(visitor: &Visitor, function: &str) -> Result<Function, Failure> {
    let function: Function = visitor.get(&api_path(function)?).await?;
    if !function.may.change {
        return Err(Failure::forbidden(format!(
            "the tenants of `{}` are for those who may change it",
            function.name
        )));
    }
    Ok(function)
}

fn tenant_path(function: &str, tenant: &str) -> Result<String, Failure> {
    Ok(format!("{}/tenant?tenant={}", api_path(function)?, encoded(tenant)))
}

fn page_of(function: &str, tenant: &str) -> String {
    format!("{}/tenant?tenant={}", path_of(function), encoded(tenant))
}

fn log_of(function: &str, tenant: &str) -> String {
    format!("{}/logs?tenant={}", path_of(function), encoded(tenant))
}
