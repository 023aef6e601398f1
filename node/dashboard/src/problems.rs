//! Shows the cluster's list of problems. The dashboard has no rules of its own for what is wrong.

use maud::{Html, html};
use muster_api::{Cluster, ClusterProblem, Role};

use crate::format::counted;
use crate::layout::{badge, table};
use crate::visitor::Visitor;

/// Every open tab polls the list, and each of thousands of functions may have problems.
const SHOWN_MAX: usize = 100;

/// The whole list, or that it is empty. `status` is `None` if it cannot be read.
pub(crate) fn section(visitor: &Visitor, status: Option<&Cluster>) -> Html {
    let Some(status) = status else { return html! { p.warn { "The problems cannot be read." } } };
    let problems = &status.problems;
    let row = |problem: &ClusterProblem| {
        html! {
            th scope="row" { (subject(visitor, problem)) }
            td { (badge(level(problem))) }
            td { (problem.message) }
        }
    };
    html! {
        @if !problems.is_empty() {
            h2.bad { (counted(problems.len() as u64, "problem")) }
            (table("Problems", &["Where", "State", "What"], problems.iter().take(SHOWN_MAX).map(row).collect(), ""))
        }
        @if problems.len() > SHOWN_MAX {
            p.quiet { "And " (problems.len() - SHOWN_MAX) " more. " code { "muster cluster status" } " lists all." }
        }
        @if problems.is_empty() && !visitor.is_customer() {
            div.all-clear.panel {
                h2.good { "No problems" }
                p.quiet {
                    @if visitor.sees_all() { "The cluster reports none." } @else { "The cluster reports none that concern your account." }
                }
            }
        }
    }
}

/// The state of a function: its `health` as the API reports it, unless that is `ok` although it has a problem. The list alone
/// is not enough, because it lacks the problems of functions that the visitor uses but does not own.
pub(crate) fn state_of(health: &str, has_problem: bool) -> &str {
    if health == "ok" && has_problem { "degraded" } else { health }
}

pub(crate) fn level(problem: &ClusterProblem) -> &'static str {
    if problem.failing { "failing" } else { "degraded" }
}

/// A link, if the visitor may open the subject's page.
fn subject(visitor: &Visitor, problem: &ClusterProblem) -> Html {
    if let Some(function) = &problem.function {
        return html! { a href={ "/ui/functions/" (function) } { (function) } };
    }
    if let Some(account) = &problem.account {
        let is_own = *account == visitor.caller.account && !visitor.is_customer();
        let may_open = is_own || matches!(visitor.role(), Role::Admin | Role::Auditor);
        return html! {
            @if may_open { a href={ "/ui/accounts/" (account) } { "Account " (account) } } @else { "Account " (account) }
        };
    }
    let name = problem.node.map_or("Cluster".to_owned(), |id| format!("Node {id}"));
    html! { @if visitor.sees_all() { a href="/ui/nodes" { (name) } } @else { (name) } }
}
