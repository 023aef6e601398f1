//! An account's budget.

use axum::extract::Path;
use axum::response::Response;
use http::Method;
use maud::{Html, html};
use muster_api::{Account, AccountLimits, AtEnd, NamedPlan, Role};
use serde_json::json;

use super::path_of;
use crate::failure::Failure;
use crate::format::amount;
use crate::forms::{done, form, select};
use crate::visitor::{VerifiedForm, Visitor, name};

const AT_END: [(&str, &str); 3] =
    [("stop", "refuse invocations"), ("throttle", "admit one a second"), ("warn", "only warn")];

pub(super) async fn section(
    visitor: &Visitor,
    account: &Account,
    plans: &[NamedPlan],
    role: Role,
) -> Result<Html, Failure> {
    let limits: AccountLimits = visitor.get(&format!("/v1/accounts/{}/limits", account.name)).await?;
    let own = plans.iter().find(|plan| plan.name == account.plan);
    let currency = own.map_or("", |plan| plan.plan.currency.as_str());
    let path = path_of(&account.name);
    let budget = limits.set.budget.as_ref();
    let at_end = match budget.map(|budget| &budget.at_end) {
        Some(AtEnd::Throttle) => "throttle",
        Some(AtEnd::Warn) => "warn",
        Some(AtEnd::Stop) | None => "stop",
    };
    Ok(html! {
        h2 { "Budget" }
        @if let Some(budget) = budget {
            @let spent = limits.used.budget.as_ref().map_or("0", |used| used.amount.as_str());
            p {
                meter min="0" max=(budget.amount) value=(spent) aria-label="Spent" {}
                " " (amount(spent)) " of " (amount(&budget.amount)) " " (currency) " spent this month."
            }
        } @else {
            p.empty { "It has no budget." }
        }
        @if let Some(warning) = &limits.warning { p.warn { (warning) } }
        @if matches!(role, Role::Admin | Role::Billing) {
            (form(visitor, &format!("{path}/budget"), html! {
                label {
                    "Monthly budget in " (currency)
                    input name="amount" inputmode="decimal" placeholder="none" value=[budget.map(|budget| &budget.amount)];
                }
                label { "When it is used up" (select("at_end", AT_END, at_end)) }
                div.actions { button { "Set budget" } }
            }))
        }
    })
}

/// The API replaces all limits at once, so the others are read and sent back.
pub(super) async fn set(
    Path(account): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    let path = format!("/v1/accounts/{}/limits", name(&account)?);
    let limits: AccountLimits = visitor.get_latest(&path).await?;
    let mut body = json!(limits.set);
    let (budget, notice) = match fields.text("amount") {
        "" => (json!(null), "The account has no budget now."),
        amount => (json!({ "amount": amount, "at_end": fields.text("at_end") }), "The budget is set."),
    };
    body["budget"] = budget;
    // An empty field says outright that the budget goes.
    visitor.send(Method::PUT, &format!("{path}?allow=money"), body).await?;
    Ok(done(&visitor, &path_of(&account), notice))
}
