//! The accounts, with their roles and grants.

use axum::extract::Query;
use maud::{Markup, html};
use muster_api::{Account, Action};

use crate::failure::Failure;
use crate::layout::{page, table, time};
use crate::paging::{Page, Position};
use crate::visitor::Visitor;

pub(crate) async fn show(visitor: Visitor, Query(position): Query<Position>) -> Result<Markup, Failure> {
    let accounts: Page<Account> = position.read(&visitor, "/v1/accounts").await?;
    let row = |account: &Account| {
        let last_used = account.keys.iter().filter_map(|key| key.last_used_at.as_deref()).max();
        html! {
            th scope="row" { (account.name) }
            td { (account.role) }
            td {
                @for grant in &account.grants {
                    div { (actions(&grant.actions)) " " code { (grant.pattern) } }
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
        (table("Accounts", &columns, rows, "You may see no accounts."))
        (position.links("/ui/accounts", &accounts))
        p.quiet { "Accounts manage the functions that they own without a grant. Admins may do everything." }
    };
    Ok(page(&visitor, "/ui/accounts", "Accounts", content).await)
}

fn actions(actions: &[Action]) -> String {
    let name = |action: &Action| match action {
        Action::Invoke => "invoke",
        Action::Manage => "manage",
    };
    actions.iter().map(name).collect::<Vec<_>>().join(" and ")
}
