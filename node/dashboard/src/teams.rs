//! Shows and switches the account that a person acts as.

use std::collections::BTreeSet;

use maud::{Html, html};
use muster_api::Caller;

use crate::forms::{inline, select};
use crate::visitor::Visitor;

pub(crate) const ACT_AS: &str = "/ui/act-as";

/// For the menu.
pub(crate) fn switcher(visitor: &Visitor) -> Html {
    let Caller { account, person, member_role, teams, .. } = &visitor.caller;
    let own = person.as_ref().unwrap_or(account);
    let others: BTreeSet<_> =
        teams.iter().map(|it| &it.team).chain([account]).filter(|name| *name != own).collect();
    let choices = [own].into_iter().chain(others.iter().copied()).map(|name| (name, name));
    html! {
        a.quiet href={ "/ui/accounts/" (account) } {
            @if let Some(role) = member_role { (own) ", " (role) " of " }
            (account)
        }
        @if !others.is_empty() {
            (inline(visitor, ACT_AS, html! { label { span.unseen { "Act as" } (select("account", choices, account)) } button { "Switch" } }))
        }
    }
}

/// For a member who acts as no team, and so sees little of what the team has.
pub(crate) fn hint(visitor: &Visitor) -> Html {
    html! {
        @if visitor.caller.person.is_none() && !visitor.caller.teams.is_empty() {
            " To see all that your team has, switch to it in the menu."
        }
    }
}

/// Says whose something is, so that a member does not make it their own by mistake.
pub(crate) fn whose(visitor: &Visitor, beginning: &str) -> Html {
    let Caller { account, person, teams, .. } = &visitor.caller;
    html! {
        @if person.is_none() && !teams.is_empty() {
            p.banner.warn { (beginning) " your own account, " strong { (account) } ". For a team, switch to it in the menu first." }
        } @else {
            p.quiet { (beginning) " " strong { (account) } "." }
        }
    }
}
