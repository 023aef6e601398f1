//! The members of an account.

use axum::extract::Path;
use axum::response::Response;
use http::Method;
use maud::{Html, html};
use muster_api::{Account, Member, Role};
use serde_json::json;

use super::{manages, path_of};
use crate::failure::Failure;
use crate::forms::{button_with_question, done, form, select};
use crate::layout::{table, time};
use crate::paging::ROWS;
use crate::visitor::{VerifiedForm, Visitor, name};

const ROLES: [(&str, &str); 3] = [
    ("viewer", "viewer: invokes and reads"),
    ("developer", "developer: also deploys"),
    ("manager", "manager: also changes members and keys"),
];

/// Empty for an account that has none, unless the visitor can make it a team.
pub(super) async fn section(visitor: &Visitor, account: &Account) -> Result<Html, Failure> {
    let members =
        visitor.get_page::<Member>(&format!("/v1/accounts/{}/members", account.name), ROWS, "").await?;
    let may_begin = match account.role {
        Role::Developer => visitor.caller.teams.is_empty() || visitor.caller.account != account.name,
        Role::User | Role::Invoker => visitor.role() == Role::Admin,
        _ => false,
    };
    let may_change = manages(visitor, account) && (may_begin || !members.items.is_empty());
    let path = format!("{}/members", path_of(&account.name));
    let row = |member: &Member| {
        let keys = if member.keys.is_empty() {
            String::new()
        } else {
            format!(" These keys are revoked too: {}.", member.keys.join(", "))
        };
        let question = format!("Remove {} from {}?{keys}", member.account, account.name);
        html! {
            th scope="row" { (member.account) }
            td { (member.role) @if member.from_provider { " " small { "set at each sign-in" } } }
            td { (time(&member.since)) }
            td { @if may_change { (button_with_question(visitor, &format!("{path}/{}/remove", member.account), &[], "Remove", &question)) } }
        }
    };
    Ok(html! {
        @if may_change || !members.items.is_empty() {
            h2 #members { "Members" }
            (table("Members", &["Member", "Role", "Since", "Actions"], members.items.iter().map(row).collect(), "It has no members."))
            @if members.next.is_some() { p.note { "There are more: " code { "muster members list " (account.name) } " lists all." } }
        }
        @if may_change {
            (form(visitor, &path, html! {
                label { "Member" input name="member" required placeholder="an account"; }
                label { "Acts as" (select("member_role", ROLES, "developer")) }
                div.actions { button { "Set member" } }
            }))
        }
    })
}

pub(super) async fn put(
    Path(team): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    let member = fields.name("member")?;
    let role = fields.text("member_role");
    visitor
        .send(
            Method::PUT,
            &format!("/v1/accounts/{}/members/{member}", name(&team)?),
            json!({ "role": role }),
        )
        .await?;
    Ok(done(&visitor, &path_of(&team), &format!("{member} is a {role} of {team}.")))
}

pub(super) async fn remove(
    Path((team, member)): Path<(String, String)>,
    form: VerifiedForm,
) -> Result<Response, Failure> {
    form.visitor.delete(&format!("/v1/accounts/{}/members/{}", name(&team)?, name(&member)?)).await?;
    let has_left = form.visitor.caller.person.as_ref() == Some(&member);
    Ok(done(
        &form.visitor,
        &if has_left { "/ui/".to_owned() } else { path_of(&team) },
        "The member is removed on every node.",
    ))
}
