//! What an account may do with the functions of others.

use axum::extract::Path;
use axum::response::Response;
use http::Method;
use maud::{Html, html};
use muster_api::{Account, Action, Grant};
use serde_json::json;

use super::{path_of, serves};
use crate::failure::Failure;
use crate::forms::{Fields, button_with_question, done, encoded, form, select};
use crate::layout::table;
use crate::visitor::{VerifiedForm, Visitor, name};

const ACTIONS: [(&str, &str); 3] =
    [("invoke", "invoke"), ("invoke manage", "invoke and manage"), ("manage", "manage")];

pub(super) fn section(visitor: &Visitor, account: &Account) -> Html {
    let path = format!("{}/grants", path_of(&account.name));
    let row = |grant: &Grant| {
        let question = format!("Remove the grant on {}?", grant.pattern);
        html! {
            th scope="row" { code { (grant.pattern) } }
            td { (actions(&grant.actions)) }
            td {
                @if serves(visitor, account) {
                    (button_with_question(visitor, &format!("{path}/delete"), &[("pattern", &grant.pattern)], "Remove", &question))
                }
            }
        }
    };
    html! {
        h2 { "Grants" }
        (table("Grants", &["Functions", "May", "Actions"], account.grants.iter().map(row).collect(), "It has no grants."))
        @if serves(visitor, account) {
            (form(visitor, &path, html! {
                label { "Functions" input name="pattern" required placeholder="shop-*"; }
                label { "May" (select("actions", ACTIONS, "invoke")) }
                div.actions { button { "Grant" } }
            }))
        }
    }
}

pub(super) fn actions(actions: &[Action]) -> String {
    let name = |action: &Action| match action {
        Action::Invoke => "invoke",
        Action::Manage => "manage",
    };
    actions.iter().map(name).collect::<Vec<_>>().join(" and ")
}

pub(super) async fn put(
    Path(account): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    let actions: Vec<&str> = fields.text("actions").split_whitespace().collect();
    visitor.send(Method::PUT, &api_path(&account, &fields)?, json!({ "actions": actions })).await?;
    Ok(done(&visitor, &path_of(&account), "The grant is in effect."))
}

pub(super) async fn delete(
    Path(account): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    visitor.delete(&api_path(&account, &fields)?).await?;
    Ok(done(&visitor, &path_of(&account), "The grant is removed on every node."))
}

fn api_path(account: &str, fields: &Fields) -> Result<String, Failure> {
    Ok(format!("/v1/accounts/{}/grants/{}", name(account)?, encoded(fields.text("pattern"))))
}
