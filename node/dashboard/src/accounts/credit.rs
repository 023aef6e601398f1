//! An account's prepaid credit.

use axum::extract::Path;
use axum::response::Response;
use http::Method;
use maud::{Html, html};
use muster_api::Credit;
use serde_json::json;

use super::path_of;
use crate::failure::Failure;
use crate::format::amount;
use crate::forms::{done, form};
use crate::visitor::{VerifiedForm, Visitor, name, parse};

/// Empty for an account that pays by invoice.
pub(crate) fn balance(credit: &Credit) -> Html {
    html! {
        @if credit.prepaid {
            p.banner.warn[credit.low].bad[credit.used_up] {
                "Prepaid credit: " strong { (amount(&credit.balance)) " " (credit.currency) } ". "
                @if credit.used_up { "It is used up, so invocations are refused." } @else if credit.low { "It is running low." }
            }
        }
    }
}

pub(super) async fn section(visitor: &Visitor, account: &str) -> Result<Html, Failure> {
    let Some(credit) = visitor.get_if_allowed::<Credit>(&api_path(account)?).await? else {
        return Ok(html! {});
    };
    // It belongs to this copy of the form, so submitting that twice adds the amount once.
    let reference = format!("dashboard-{:016x}", getrandom::u64().map_err(Failure::unexpected)?);
    Ok(html! {
        h2 { "Credit" }
        (balance(&credit))
        @if !credit.prepaid { p { "It pays by invoice. A top-up makes it prepaid." } }
        @if credit.may_top_up {
            (form(visitor, &format!("{}/credit", path_of(account)), html! {
                input type="hidden" name="reference" value=(reference);
                label { "Top-up in " (credit.currency) ", negative to undo one" input name="amount" required; }
                div.actions { button { "Add credit" } }
            }))
        }
    })
}

pub(super) async fn add(
    Path(account): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    let body = json!({ "amount": fields.text("amount"), "reference": fields.text("reference") });
    let credit: Credit = parse(&visitor.send(Method::POST, &api_path(&account)?, body).await?)?;
    let notice = if credit.repeated { "This top-up was added before." } else { "The top-up is added." };
    Ok(done(&visitor, &path_of(&account), notice))
}

pub(crate) fn api_path(account: &str) -> Result<String, Failure> {
    Ok(format!("/v1/accounts/{}/credit", name(account)?))
}
