//! An account's plan, and the scheduled changes that concern it.

use std::collections::BTreeMap;

use axum::extract::Path;
use axum::response::Response;
use http::Method;
use maud::{Html, html};
use muster_api::{Account, AssignedPlan, FunctionPrices, NamedPlan, Plan, PlanChange, Role};
use serde_json::json;

use super::path_of;
use crate::failure::Failure;
use crate::forms::{button_with_question, done, form, select};
use crate::layout::{table, time};
use crate::visitor::{VerifiedForm, Visitor, name, parse};

pub(super) async fn section(
    visitor: &Visitor,
    account: &Account,
    plans: &[NamedPlan],
    role: Role,
) -> Result<Html, Failure> {
    let mut changes: Vec<PlanChange> =
        visitor.get(&format!("/v1/plan-changes?account={}", account.name)).await?;
    changes.sort_by(|one, other| one.from.cmp(&other.from));
    let path = format!("{}/plan", path_of(&account.name));
    let may_change = matches!(role, Role::Admin | Role::Billing);
    let row = |change: &PlanChange| {
        let question = format!("Cancel the change to {}?", change.plan);
        html! {
            th scope="row" { (time(&change.from)) }
            td { (change.plan) }
            td { @if let Some(terms) = &change.terms { "New prices" (prices(terms)) (function_prices(&change.functions, &terms.currency)) } @else { "The account gets this plan" } }
            td {
                @if may_change && change.account.is_some() {
                    (button_with_question(visitor, &format!("{path}/cancel"), &[("from", &change.from)], "Cancel", &question))
                }
            }
        }
    };
    let movable = changes.iter().filter(|change| change.account.is_some());
    let movable: Vec<_> =
        movable.map(|change| (&change.from, format!("{}, {:.10}", change.plan, change.from))).collect();
    let columns = ["From", "Plan", "Change", "Actions"];
    Ok(html! {
        h2 { "Plan" }
        @if let Some(NamedPlan { plan, .. }) = plans.iter().find(|plan| plan.name == account.plan) {
            (prices(plan))
            (function_prices(&plan.functions, &plan.currency))
        }
        (table("Scheduled changes", &columns, changes.iter().map(row).collect(), "No change of its plan or prices is scheduled."))
        @if may_change {
            @if !movable.is_empty() {
                (form(visitor, &format!("{path}/move"), html! {
                    label { "Scheduled change" (select("from", movable, "")) }
                    label { "New date (UTC)" input type="date" name="to" required; }
                    div.actions { button { "Reschedule" } }
                }))
            }
            (form(visitor, &path, html! {
                label { "Plan" (select("plan", plans.iter().map(|plan| (&plan.name, &plan.name)), &account.plan)) }
                label { "From (UTC), if not now" input type="date" name="from"; }
                div.actions { button { "Assign plan" } }
            }))
        }
    })
}

fn prices(Plan { prices, minimum, currency, .. }: &Plan) -> Html {
    let all = [
        (prices.million_invocations.as_str(), "per million invocations"),
        (prices.gib_second.as_str(), "per GiB-second"),
        (prices.sleep_gib_second.as_deref().unwrap_or("0"), "per GiB-second asleep"),
        (prices.burst_startup_gib_second.as_str(), "per GiB-second of burst startup"),
        (prices.package_gib_month.as_str(), "per GiB-month of packages and volumes"),
        (minimum.as_str(), "per month at least"),
    ];
    html! {
        @for (price, unit) in all { @if price != "0" { div.quiet { (price) " " (currency) " " (unit) } } }
    }
}

fn function_prices(functions: &BTreeMap<String, FunctionPrices>, currency: &str) -> Html {
    html! {
        @for (function, prices) in functions {
            @let invocations = prices.million_invocations.iter().map(|price| ("invocations", price));
            @for (unit, price) in invocations.chain(prices.million_units.iter().map(|(unit, price)| (unit.as_str(), price))) {
                div.quiet { (price) " " (currency) " per million " (unit) " of " (function) }
            }
        }
    }
}

pub(super) async fn assign(
    Path(account): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    let path = format!("/v1/accounts/{}/plan", name(&account)?);
    let from = Some(fields.text("from")).filter(|from| !from.is_empty());
    let body = json!({ "plan": fields.text("plan"), "from": from });
    let assigned: AssignedPlan = parse(&visitor.send(Method::PUT, &path, body).await?)?;
    Ok(done(&visitor, &path_of(&account), &format!("The plan is assigned from {:.10}.", assigned.from)))
}

pub(super) async fn move_change(
    Path(account): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    let body = json!({ "account": name(&account)?, "from": fields.text("from"), "to": fields.text("to") });
    visitor.send(Method::POST, "/v1/plan-changes/move", body).await?;
    Ok(done(&visitor, &path_of(&account), "The change is moved."))
}

pub(super) async fn cancel_change(
    Path(account): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    let body = json!({ "account": name(&account)?, "from": fields.text("from") });
    visitor.send(Method::POST, "/v1/plan-changes/cancel", body).await?;
    Ok(done(&visitor, &path_of(&account), "The change is cancelled."))
}
