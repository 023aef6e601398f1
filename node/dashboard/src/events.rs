//! What happened in the last month, as far as the visitor may read it.

use axum::extract::Query;
use maud::{Html, html};
use muster_api::ClusterEvent;
use serde::Deserialize;

use crate::failure::Failure;
use crate::forms::encoded;
use crate::layout::{badge, message, page, table, time};
use crate::paging::{Page, ROWS, links};
use crate::visitor::Visitor;

pub(crate) const PATH: &str = "/ui/events";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Filter {
    function: String,
    after: String,
}

pub(crate) async fn show(visitor: Visitor, Query(filter): Query<Filter>) -> Result<Html, Failure> {
    let function = filter.function.trim();
    let query = if function.is_empty() { String::new() } else { format!("function={}&", encoded(function)) };
    let list = format!("/v1/events?{query}reverse=true");
    let events: Page<ClusterEvent> = visitor.get_page(&list, ROWS, &encoded(&filter.after)).await?;
    let rows = events.items.iter().map(row).collect();
    let columns = ["Time (UTC)", "Kind", "Code", "What"];
    let first = format!("{PATH}?{query}");
    let content = html! {
        h1 { "Events" }
        form.filter method="get" action=(PATH) {
            label { "Function" input name="function" value=(filter.function); }
            button { "Show" }
        }
        div.records { (table("Events of the last month, newest first", &columns, rows, "There are no such events.")) }
        (links(!filter.after.is_empty(), &first, events.next.map(|next| format!("{first}after={next}"))))
    };
    Ok(page(&visitor, PATH, "Events", content).await)
}

fn row(event: &ClusterEvent) -> Html {
    html! {
        th scope="row" { (time(&event.time)) }
        td { (badge(&event.kind)) }
        td { code { (event.code) } }
        td.text { (message(&event.text())) }
    }
}
