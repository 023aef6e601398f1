//! The first page of an account that only invokes functions: its problems, its usage, its statement and its keys.

use maud::{Html, html};
use muster_api::{Account, AccountLimits, Credit, Statement, Usage};

use super::Summary;
use crate::accounts::{credit, keys};
use crate::failure::Failure;
use crate::format::{amount, duration, number, percent};
use crate::layout::{card, live, page, table};
use crate::paging::ROWS;
use crate::statements::sheet;
use crate::visitor::Visitor;

pub(super) async fn show(visitor: &Visitor, functions: &[Summary], problems: Html) -> Result<Html, Failure> {
    let name = &visitor.caller.account;
    let account: Account = visitor.get(&format!("/v1/accounts/{name}")).await?;
    let statement: Statement = visitor.get(&format!("/v1/statements/{name}")).await?;
    let prepaid: Credit = visitor.get(&credit::api_path(name)?).await?;
    let limits: AccountLimits = visitor.get(&format!("/v1/accounts/{name}/limits")).await?;
    let usage: Vec<Usage> =
        visitor.get_all(&format!("/v1/usage?by=total&account={name}&from={}-01", statement.period)).await?;
    let unused =
        functions.iter().filter(|function| usage.iter().all(|row| row.function != function.name)).take(ROWS);
    let link = |function: &str| {
        if functions.iter().any(|known| known.name == function) {
            html! { a href={ "/ui/functions/" (function) } { (function) } }
        } else {
            html! { (function) }
        }
    };
    let used = usage.iter().map(|row| {
        html! {
            th scope="row" { (link(&row.function)) }
            td.number { (number(row.invocations)) @for (unit, count) in &row.units { div { small { (number(*count)) " " (unit) } } } }
            td.number { (percent(row.failures + row.errors, row.invocations)) }
            td.number { (duration(row.busy_ms)) }
        }
    });
    let unused = unused.map(|function| html! { th scope="row" { (link(&function.name)) } td.number { "0" } td.number { "–" } td.number { "–" } });
    let columns = ["Function", "Invocations", "Failed", "Busy time"];
    let keys = keys::section(visitor, &account).await;
    let content = html! {
        h1 { "Overview" }
        (problems)
        (live("month", html! {
            (credit::balance(&prepaid))
            dl.cards {
                (card("Invocations this month", number(usage.iter().map(|row| row.invocations).sum())))
                (card("Charges until now", sheet::total(&statement)))
                @if let Some(budget) = &limits.set.budget { (card("Monthly budget", format!("{} {}", amount(&budget.amount), statement.currency))) }
                (card("Plan", &statement.plan))
            }
            h2 { "Usage this month" }
            (table("Usage this month", &columns, used.chain(unused).collect(), "There are no functions that you may use."))
            div.heading { h2 { "Statement" } a href={ "/ui/statements/" (name) } { "Open the statement" } }
            (sheet::lines(&statement))
        }))
        (keys)
    };
    Ok(page(visitor, "/ui/", "Overview", content).await)
}
