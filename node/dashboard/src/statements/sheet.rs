//! One statement, for the screen and for paper. Its numbers are exact, so that a reader can check each product and the sum.

use axum::extract::{Path, Query};
use axum::response::Response;
use http::Method;
use maud::{Html, html};
use muster_api::{Statement, StatementLine};
use serde::Deserialize;
use serde_json::json;

use super::{PATH, manages_billing, month_name};
use crate::failure::Failure;
use crate::format::{exact_amount, grouped};
use crate::forms::{done, encoded, form};
use crate::layout::{badge, page, table, time};
use crate::visitor::{VerifiedForm, Visitor, name};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Choice {
    /// The current month if empty.
    #[serde(alias = "period")]
    month: String,
    /// The last one in that month if absent.
    holder: Option<usize>,
}

pub(super) async fn show(
    visitor: Visitor,
    Path(account): Path<String>,
    Query(choice): Query<Choice>,
) -> Result<Html, Failure> {
    let list =
        format!("/v1/statements?account={}&period={}&all=true", name(&account)?, encoded(&choice.month));
    let holders: Vec<Statement> = visitor.get(&list).await?;
    let one = holders.iter().rfind(|one| choice.holder.is_none() || choice.holder == one.holder);
    let one =
        one.ok_or_else(|| Failure::not_found(format!("`{account}` has no statement for this month")))?;
    let Statement { period, plan, closed, .. } = one;
    let may_correct = !closed && manages_billing(visitor.role());
    let content = html! {
        div.heading {
            h1 { "Statement for " (month_name(period)) }
            div.actions.screen {
                a.button href={ (PATH) "?month=" (period) } { "Back to the month" }
                button.primary type="button" data-print { "Print" }
            }
        }
        @if holders.len() > 1 {
            p.banner.screen {
                "Several accounts had this name, and " a href={ (PATH) "?month=" (period) "&account=" (account) } { "each has its own statement" } "."
            }
        }
        dl.facts {
            dt { "Account" } dd { strong { (account) } (holder_badges(one)) }
            dt { "Period" } dd { (period) ", in UTC" }
            dt { "Plan" } dd { (plan) }
            dt { "Status" } dd { @if *closed { "Final" } @else { strong.warn { "Provisional" } ": the month is still open" } }
        }
        (lines(one))
        p.note { "This statement is not an invoice, and no tax has been added." }
        @if may_correct { div.screen { (correction_form(&visitor, one)) } }
    };
    // Browsers name a PDF after the title.
    Ok(page(&visitor, PATH, &format!("Statement {period} {account}"), content).await)
}

/// The lines, their total, and what is due after credit.
pub(crate) fn lines(statement: &Statement) -> Html {
    let Statement { currency, lines, total: exact, credit, .. } = statement;
    let row = |line: &StatementLine| {
        let is_metered = !matches!(line.item.as_str(), "minimum" | "correction");
        html! {
            th scope="row" { (line.item.replace('_', " ")) }
            td.text { (details(line)) }
            td.number { @if is_metered { (grouped(&line.quantity)) " " small { (line.unit) @if line.quantity != "1" && line.item != "units" { "s" } } } }
            td.number { @if is_metered { (exact_amount(&line.price)) } }
            td.number { (exact_amount(&line.amount)) }
        }
    };
    let amount = format!("Amount ({currency})");
    let columns = ["Item", "Details", "Quantity", "Unit price", &amount];
    html! {
        div.money { (table("Statement", &columns, lines.iter().map(row).collect(), "Nothing was charged.")) }
        dl.facts.sum {
            dt { "Sum of the lines" } dd { (exact_amount(exact)) " " (currency) }
            dt { "Total, rounded" } dd #total { strong { (total(statement)) } }
            @if let Some(credit) = credit {
                dt { "Covered by credit" } dd { (exact_amount(&credit.covered)) " " (currency) }
                dt { "Due, rounded" } dd { strong { (grouped(&credit.due_rounded)) " " (currency) } }
            }
        }
    }
}

fn details(line: &StatementLine) -> Html {
    let tenant = &line.tenant;
    html! {
        (line.function.as_deref().or(line.reason.as_deref()).unwrap_or_default())
        @if let Some(tenant) = tenant { div { "tenant " code { (tenant) } } }
        @if let (Some(from), Some(to)) = (&line.from, &line.to) { div { (time(from)) " to " (time(to)) } }
        @if let Some(month) = &line.used_in { div.quiet { "used in " (month_name(month)) } }
        @if let Some(plan) = &line.plan { div.quiet { "plan " (plan) } }
    }
}

pub(crate) fn total(statement: &Statement) -> String {
    format!(
        "{} {}",
        grouped(statement.total_rounded.as_ref().unwrap_or(&statement.total)),
        statement.currency
    )
}

pub(super) fn holder_badges(one: &Statement) -> Html {
    html! {
        @if let Some(holder @ 2..) = one.holder { " " span title="Another account had this name before" { (badge(&format!("holder {holder}"))) } }
        @if one.deleted { " " (badge("deleted")) }
    }
}

pub(super) fn path(account: &str, month: &str, holder: usize) -> String {
    format!("{PATH}/{account}?month={month}&holder={holder}")
}

fn correction_form(visitor: &Visitor, one: &Statement) -> Html {
    let Statement { account, period, currency, .. } = one;
    html! {
        h2 { "Correct this statement" }
        (form(visitor, &format!("{PATH}/{account}/corrections"), html! {
            input type="hidden" name="month" value=(period);
            input type="hidden" name="holder" value=[one.holder];
            label { "Amount in " (currency) ", negative for a credit" input name="amount" placeholder="-12.50" required; }
            label.wide { "Reason, which the account sees" input name="reason" maxlength="200" required; }
            div.actions { button { "Add correction" } small { "To undo a correction, add the opposite amount." } }
        }))
    }
}

pub(super) async fn correct(
    Path(account): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    let month = fields.name("month")?;
    let holder: usize =
        fields.number("holder", "Holder")?.ok_or_else(|| Failure::bad_request("`holder` is missing"))?;
    let amount = fields.text("amount");
    let reason = fields.text("reason");
    let body = json!({ "amount": amount, "reason": reason, "period": month, "holder": holder });
    visitor.send(Method::POST, &format!("/v1/statements/{}/corrections", name(&account)?), body).await?;
    Ok(done(&visitor, &path(&account, month, holder), "The correction is added."))
}
