//! The statements of a month: their list, the file for the accounting system, and closing the month.

pub(crate) mod sheet;

use axum::Router;
use axum::body::Body;
use axum::extract::Query;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::Method;
use http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use jiff::ToSpan;
use jiff::civil::Date;
use maud::{Html, html};
use muster_api::{MonthSummary, Role, Statement};
use muster_in_process::handler::{get, post};
use serde::Deserialize;

use crate::failure::Failure;
use crate::format::{counted, grouped};
use crate::forms::{done, encoded, form};
use crate::layout::{badge, card, page, table, time};
use crate::paging::{Page, ROWS, links};
use crate::state::Dashboard;
use crate::visitor::{VerifiedForm, Visitor, name};

const PATH: &str = "/ui/statements";
/// Without it, Excel does not read a file as UTF-8.
const BYTE_ORDER_MARK: &str = "\u{feff}";

pub(crate) fn routes() -> Router<Dashboard> {
    Router::new()
        .route(PATH, get(list).merge(post(close)))
        .route("/ui/statements.csv", get(download))
        .route("/ui/statements/{account}", get(sheet::show))
        .route("/ui/statements/{account}/corrections", post(sheet::correct))
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Filter {
    /// The current month if empty.
    #[serde(alias = "period")]
    month: String,
    account: String,
    after: String,
}

impl Filter {
    async fn summary(&self, visitor: &Visitor) -> Result<MonthSummary, Failure> {
        let month = if self.month.is_empty() { "current" } else { &self.month };
        visitor.get(&format!("/v1/months/{}", encoded(month))).await
    }
}

async fn list(visitor: Visitor, Query(filter): Query<Filter>) -> Result<Html, Failure> {
    let summary = filter.summary(&visitor).await?;
    let role = visitor.role();
    let month = &summary.period;
    let account = encoded(filter.account.trim());
    // An account that is asked for is shown even if it owes nothing, so that it can be corrected.
    let list = format!("/v1/statements?period={month}&account={account}&all={}", !account.is_empty());
    let statements: Page<Statement> = visitor.get_page(&list, ROWS, &encoded(&filter.after)).await?;
    let may_close = summary.ended && !summary.closed && manages_billing(role) && account.is_empty();
    let rows = statements.items.iter().map(row).collect();
    let first = format!("{PATH}?month={month}&account={account}");
    let content = html! {
        div.heading {
            h1 { "Statements for " (month_name(month)) " " (badge(if summary.closed { "closed" } else { "open" })) }
            div.actions {
                @if may_close { a.button href="#close" { "Close month" } }
                a.button.primary href={ "/ui/statements.csv?month=" (month) "&account=" (account) } { "Download CSV" }
            }
        }
        form.filter method="get" action=(PATH) {
            label { "Month" input type="month" name="month" value=(month) placeholder="2026-11"; }
            @if manages_billing(role) || role == Role::Auditor {
                label { "Account" input name="account" value=(filter.account) placeholder="all"; }
            }
            button { "Show" }
            (neighbor(month, -1, "Previous month"))
            @if summary.ended { (neighbor(month, 1, "Next month")) }
        }
        @if account.is_empty() { (totals(&summary)) }
        div.money { (table("Statements", &["Account", "Plan", "Corrections", "Total"], rows, "No statements were found.")) }
        (links(!filter.after.is_empty(), &first, statements.next.map(|next| format!("{first}&after={next}"))))
        @if may_close { (close_form(&visitor, month)) }
    };
    Ok(page(&visitor, PATH, "Statements", content).await)
}

fn totals(summary: &MonthSummary) -> Html {
    html! {
        p.quiet {
            @match &summary.closes_at {
                Some(at) => { "These amounts can change until the month is closed, at the latest on " (time(at)) " UTC." }
                None => "These amounts are final.",
            }
        }
        dl.cards.totals {
            @for sum in &summary.totals {
                (card(&counted(sum.statements, "statement"), html! { (grouped(&sum.total_rounded)) " " (sum.currency) (due(sum.due_rounded.as_deref())) }))
            }
        }
    }
}

fn row(statement: &Statement) -> Html {
    let corrections = statement.lines.iter().filter(|line| line.reason.is_some()).count();
    html! {
        th scope="row" {
            a href=(sheet::path(&statement.account, &statement.period, statement.holder.unwrap_or(1))) { (statement.account) }
            (sheet::holder_badges(statement))
        }
        td { (statement.plan) }
        td.number { @if corrections > 0 { (corrections) } }
        td.number title=(statement.total) { (sheet::total(statement)) (due(statement.credit.as_ref().map(|credit| credit.due_rounded.as_str()))) }
    }
}

/// What remains of a total after credit.
fn due(rounded: Option<&str>) -> Html {
    html! { @if let Some(rounded) = rounded { div { small { (grouped(rounded)) " due" } } } }
}

fn close_form(visitor: &Visitor, month: &str) -> Html {
    html! {
        h2 #close { "Close the month" }
        (form(visitor, PATH, html! {
            p.wide {
                "All statements become final, and can no longer be corrected. Usage that a node reports later goes on the \
                 next statement. This cannot be undone."
            }
            input type="hidden" name="month" value=(month);
            label { span { "Type " strong { (month) } " to confirm" } input name="confirm" required; }
            div.actions { button.danger { "Close month" } }
        }))
    }
}

async fn close(VerifiedForm { visitor, fields }: VerifiedForm) -> Result<Response, Failure> {
    let month = fields.name("month")?;
    if fields.text("confirm") != month {
        return Err(Failure::bad_request(format!("nothing was closed: type `{month}` to confirm")));
    }
    visitor.send_body(Method::POST, &format!("/v1/months/{month}/close"), Body::empty()).await?;
    Ok(done(&visitor, &format!("{PATH}?month={month}"), &format!("{} is closed.", month_name(month))))
}

/// Unlike the pages, the file needs a quorum: invoices must not be written from a stale node.
async fn download(visitor: Visitor, Query(filter): Query<Filter>) -> Result<Response, Failure> {
    let month = match filter.month.as_str() {
        "" => filter.summary(&visitor).await?.period,
        month => name(month)?.to_owned(),
    };
    let account = encoded(filter.account.trim());
    let csv = visitor.open(&format!("/v1/statements?period={month}&account={account}&format=csv")).await?;
    let body = stream::iter([Ok(Bytes::from(BYTE_ORDER_MARK))]).chain(csv.into_body().into_data_stream());
    let headers = [
        (CONTENT_TYPE, "text/csv; charset=utf-8".to_owned()),
        (CONTENT_DISPOSITION, format!("attachment; filename=\"statements-{month}.csv\"")),
    ];
    Ok((headers, Body::from_stream(body)).into_response())
}

fn manages_billing(role: Role) -> bool {
    matches!(role, Role::Admin | Role::Billing)
}

fn first_day(month: &str) -> Option<Date> {
    format!("{month}-01").parse().ok()
}

/// "November 2026".
fn month_name(month: &str) -> String {
    first_day(month).map_or_else(|| month.to_owned(), |day| day.strftime("%B %Y").to_string())
}

fn neighbor(month: &str, distance: i32, text: &str) -> Html {
    let day = first_day(month).and_then(|day| day.checked_add(distance.months()).ok());
    html! { @if let Some(day) = day { a.button href={ (PATH) "?month=" (day.strftime("%Y-%m").to_string()) } { (text) } } }
}
