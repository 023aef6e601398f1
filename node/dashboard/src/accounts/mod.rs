//! The accounts, and the page of one.

mod budget;
pub(crate) mod credit;
mod grants;
pub(crate) mod keys;
mod members;
mod notifications;
mod plan;

use axum::Router;
use axum::extract::{Path, Query};
use axum::response::Response;
use http::Method;
use maud::{Html, html};
use muster_api::{Account, MemberRole, NamedPlan, Role};
use muster_in_process::handler::{get, post};
use serde_json::json;

use crate::failure::Failure;
use crate::forms::{button, delete_form, done, form, select};
use crate::layout::{page, table, time};
use crate::paging::{Page, Position};
use crate::state::Dashboard;
use crate::teams::ACT_AS;
use crate::visitor::{VerifiedForm, Visitor, name};

const PATH: &str = "/ui/accounts";
const ROLES: [Role; 7] =
    [Role::User, Role::Developer, Role::Invoker, Role::Operator, Role::Billing, Role::Auditor, Role::Admin];

pub(crate) fn routes() -> Router<Dashboard> {
    Router::new()
        .route(PATH, get(list).merge(post(create)))
        .route("/ui/accounts/{name}", get(show).merge(post(change_role)))
        .route("/ui/accounts/{name}/delete", post(delete))
        .route("/ui/accounts/{name}/keys", post(keys::create))
        .route("/ui/accounts/{name}/keys/{id}/revoke", post(keys::revoke_key))
        .route("/ui/accounts/{name}/keys/{id}/rotate", post(keys::rotate))
        .route("/ui/accounts/{name}/members", post(members::put))
        .route("/ui/accounts/{name}/members/{member}/remove", post(members::remove))
        .route(notifications::PATH, post(notifications::change))
        .route("/ui/accounts/{name}/sessions/{id}/revoke", post(keys::revoke_session))
        .route("/ui/accounts/{name}/grants", post(grants::put))
        .route("/ui/accounts/{name}/grants/delete", post(grants::delete))
        .route("/ui/accounts/{name}/budget", post(budget::set))
        .route("/ui/accounts/{name}/credit", post(credit::add))
        .route("/ui/accounts/{name}/plan", post(plan::assign))
        .route("/ui/accounts/{name}/plan/move", post(plan::move_change))
        .route("/ui/accounts/{name}/plan/cancel", post(plan::cancel_change))
}

async fn list(visitor: Visitor, Query(position): Query<Position>) -> Result<Html, Failure> {
    let accounts: Page<Account> = position.read(&visitor, "/v1/accounts").await?;

    let row = |account: &Account| {
        let last_used = account.keys.iter().filter_map(|key| key.last_used_at.as_deref()).max();
        html! {
            th scope="row" { a href=(path_of(&account.name)) { (account.name) } }
            td { (account.role) }
            td {
                @for grant in &account.grants {
                    div { (grants::actions(&grant.actions)) " " code { (grant.pattern) } }
                }
            }
            td { (account.plan) }
            td.number { (account.keys.len()) }
            td { @if let Some(used) = last_used { (time(used)) } }
        }
    };
    let rows = accounts.items.iter().map(row).collect();
    let columns = ["Account", "Role", "Grants", "Plan", "Keys", "Last key used"];
    let content = html! {
        h1 { "Accounts" }
        p.quiet { "Accounts manage the functions that they own without a grant. Admins may do everything." }
        (table("Accounts", &columns, rows, "You may see no accounts."))
        (position.links(PATH, &accounts))
        @if matches!(visitor.role(), Role::Admin | Role::Billing) {
            h2 { "New account" }
            (form(&visitor, PATH, html! {
                label { "Name" input name="name" required; }
                @if visitor.role() == Role::Admin { (role_field(Role::User)) } @else { input type="hidden" name="role" value=(Role::Invoker); }
                div.actions { button.primary { "Create account" } }
            }))
        }
    };
    Ok(page(&visitor, PATH, "Accounts", content).await)
}

async fn show(visitor: Visitor, Path(account): Path<String>) -> Result<Html, Failure> {
    let account: Account = visitor.get(&format!("/v1/accounts/{}", name(&account)?)).await?;
    let role = visitor.role();
    let name = &account.name;
    let path = path_of(&account.name);
    let keys = keys::section(&visitor, &account).await;
    let sessions = keys::sessions(&visitor, &account).await?;
    let members = members::section(&visitor, &account).await?;
    let is_own = visitor.caller.account == *name;
    let plans: Vec<NamedPlan> = visitor.get_all("/v1/plans").await?;
    let plan = plan::section(&visitor, &account, &plans, role).await?;
    let budget = budget::section(&visitor, &account, &plans, role).await?;
    let credit = credit::section(&visitor, name).await?;
    let content = html! {
        h1 { (name) }
        p.quiet {
            "Role " strong { (account.role) } ", plan " strong { (account.plan) } ", created " (time(&account.created_at)) ". "
            a href={ "/ui/statements/" (name) } { "Statement" }
        }
        @if role == Role::Admin && !is_own { (button(&visitor, ACT_AS, &[("account", name)], "Act as this account")) }
        (members)
        (keys)
        (sessions)
        (grants::section(&visitor, &account))
        @if is_own { (notifications::section(&visitor).await?) }
        (plan)
        (budget)
        (credit)
        // The last admin must stay one.
        @if role == Role::Admin && !is_own {
            h2 { "Role" }
            p { "A role that you choose here is pinned: sign-ins do not change it until you run " code { "muster accounts unpin" } "." }
            (form(&visitor, &path, html! { (role_field(account.role)) div.actions { button { "Change role" } } }))
            h2 { "Delete" }
            (delete_form(&visitor, &format!("{path}/delete"), "account", name, "Its keys and grants are deleted too. It must own no functions. This cannot be undone."))
        }
    };
    Ok(page(&visitor, PATH, name, content).await)
}

/// Whether the visitor is an admin, the account itself, or one of its managers.
fn manages(visitor: &Visitor, account: &Account) -> bool {
    visitor.role() == Role::Admin
        || visitor.caller.account == account.name && visitor.acts_at_least_as(MemberRole::Manager)
}

/// Whether the visitor is an admin, or may have created the account as a customer.
fn serves(visitor: &Visitor, account: &Account) -> bool {
    visitor.role() == Role::Admin || (visitor.role(), account.role) == (Role::Billing, Role::Invoker)
}

fn role_field(chosen: Role) -> Html {
    let roles = ROLES.map(|role| (role.to_string(), role.to_string()));
    html! { label { "Role" (select("role", roles, &chosen.to_string())) } }
}

async fn create(VerifiedForm { visitor, fields }: VerifiedForm) -> Result<Response, Failure> {
    let name = fields.name("name")?;
    visitor.send(Method::POST, "/v1/accounts", json!({ "name": name, "role": fields.text("role") })).await?;
    Ok(done(&visitor, &path_of(name), &format!("The account {name} is created. It has no key yet.")))
}

async fn change_role(
    Path(account): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    let path = format!("/v1/accounts/{}", name(&account)?);
    visitor.send(Method::PATCH, &path, json!({ "role": fields.text("role") })).await?;
    Ok(done(&visitor, &path_of(&account), "The role is changed."))
}

async fn delete(
    Path(account): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    fields.must_confirm(name(&account)?)?;
    visitor.delete(&format!("/v1/accounts/{account}")).await?;
    Ok(done(&visitor, PATH, &format!("The account {account} is deleted.")))
}

fn path_of(account: &str) -> String {
    format!("{PATH}/{account}")
}
