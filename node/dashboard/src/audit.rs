//! The audit log, as far as the visitor may read it.

use axum::extract::Query;
use maud::{Html, html};
use muster_api::{AuditRecord, Role};
use serde::Deserialize;

use crate::failure::Failure;
use crate::forms::encoded;
use crate::layout::{page, table, time};
use crate::paging::{Page, ROWS, links};
use crate::teams::whose;
use crate::visitor::Visitor;

pub(crate) const PATH: &str = "/ui/audit";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Filter {
    function: String,
    /// A date. Only records before it.
    to: String,
    after: String,
}

/// Others read only the records that concern the account that they act as.
pub(crate) fn reads_all(visitor: &Visitor) -> bool {
    matches!(visitor.role(), Role::Admin | Role::Auditor)
}

pub(crate) async fn show(visitor: Visitor, Query(filter): Query<Filter>) -> Result<Html, Failure> {
    let mut query = String::new();
    for (field, value) in [("function", filter.function.trim()), ("to", filter.to.trim())] {
        if !value.is_empty() {
            query.push_str(&format!("{field}={}&", encoded(value)));
        }
    }
    let list = format!("/v1/audit?{query}reverse=true");
    let records: Page<AuditRecord> = visitor.get_page(&list, ROWS, &encoded(&filter.after)).await?;
    let rows = records.items.iter().map(row).collect();
    let columns = ["Time (UTC)", "Who", "Action", "Object", "Detail"];
    let first = format!("{PATH}?{query}");
    let content = html! {
        h1 { "Audit log" }
        @if !reads_all(&visitor) { (whose(&visitor, "These records concern")) }
        form.filter method="get" action=(PATH) {
            label { "Function" input name="function" value=(filter.function); }
            label { "Before (UTC)" input type="date" name="to" value=(filter.to); }
            button { "Show" }
        }
        div.records { (table("Audit log, newest first", &columns, rows, "There are no such records.")) }
        (links(!filter.after.is_empty(), &first, records.next.map(|next| format!("{first}after={next}"))))
    };
    Ok(page(&visitor, PATH, "Audit log", content).await)
}

fn row(record: &AuditRecord) -> Html {
    html! {
        th scope="row" { (time(&record.time)) }
        td {
            (record.account.as_deref().unwrap_or("a node"))
            @if let Some(address) = &record.address { " " small { (address) } }
        }
        td { code { (record.action) } }
        td.text { (record.object) }
        td.text { (record.detail) }
    }
}
