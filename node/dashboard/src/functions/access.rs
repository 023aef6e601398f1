//! The grants that cover a function.

use http::StatusCode;
use maud::{Markup, html};
use muster_api::{AccountGrant, Action};

use super::api_path;
use crate::failure::Failure;
use crate::layout::table;
use crate::paging::ROWS;
use crate::visitor::Visitor;

/// Empty for a person who may not read the grants.
pub(super) async fn section(visitor: &Visitor, function: &str) -> Result<Markup, Failure> {
    let grants = match visitor.get_page(&format!("{}/grants", api_path(function)?), ROWS, "").await {
        Err(failure) if failure.is(StatusCode::FORBIDDEN) => return Ok(html! {}),
        page => page?,
    };
    let row = |grant: &AccountGrant| {
        html! {
            th scope="row" { (grant.account) }
            td { code { (grant.pattern) } }
            @for action in [Action::Invoke, Action::Manage] {
                td { @if grant.actions.contains(&action) { "yes" } @else { "no" } }
            }
        }
    };
    let rows = grants.items.iter().map(row).collect();
    Ok(html! {
        h2 #grants { "Grants" }
        (table("Grants", &["Account", "Granted on", "May invoke", "May manage"], rows, "No grant covers this function."))
        p.note {
            "The owner and admins need no grant."
            @if grants.next.is_some() { " There are more: " code { "muster grants list --function " (function) } " lists all." }
        }
    })
}
