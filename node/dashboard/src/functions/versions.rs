//! The versions of a function, each with its effect, and rollbacks.

use axum::extract::Path;
use axum::response::Response;
use http::Method;
use maud::{Html, html};
use muster_api::{Function, Rollback};

use super::deployment::deployed;
use super::impact::{Impact, culprit};
use super::{api_path, path_of};
use crate::charts::Range;
use crate::failure::Failure;
use crate::format::{ago, latency, number, percent};
use crate::forms::button;
use crate::layout::{badge, table, time};
use crate::visitor::{VerifiedForm, Visitor};

const VERSIONS_SHOWN: usize = 20;
const CHANGES_SHOWN: usize = 4;

/// Names the deployment since which the function is slow, if there is one.
pub(super) fn suspect(impacts: &[Impact<'_>]) -> Html {
    let Some(impact) = culprit(impacts) else { return html! {} };
    let Some((earlier, before_ms)) = impact.slower_than else { return html! {} };
    let version = impact.version;
    html! {
        p.banner.warn #suspect {
            strong { "Slower since version " (version.version) }
            ", which " (version.author()) " deployed " (ago(&version.created_at)) ": p95 is " (latency(impact.p95_ms))
            ", and was " (latency(Some(before_ms))) " with version " (earlier) ". "
            @if !impact.changes.is_empty() { "Changed: " (changes(impact)) ". " }
            a href="#versions" { "Compare and roll back" }
        }
    }
}

pub(super) fn list(visitor: &Visitor, function: &Function, impacts: &[Impact<'_>], range: Range) -> Html {
    let back = format!("{}/rollback", path_of(&function.name));
    let restored = impacts.first().and_then(|current| current.version.restores);
    let row = |impact: &Impact<'_>| {
        let version = impact.version;
        let to = version.version.to_string();
        html! {
            th scope="row" { (to) }
            td { (time(&version.created_at)) " " small { "by " (version.author()) } }
            td { @if let Some(earlier) = version.restores { "restores version " (earlier) } @else { (changes(impact)) } }
            td.number { (number(impact.requests)) }
            td.number.bad[impact.failures > 0] { (percent(impact.failures, impact.requests)) }
            td.number { (latency(impact.p95_ms)) @if impact.slower_than.is_some() { " " (badge("slower")) } }
            td {
                @if version.current { (badge("current")) } @else if version.worked { "has started" } @else { "never started" }
                @for alias in version.aliases.keys() { " " span.badge.plain { (alias) } }
            }
            td {
                @if function.may.change && !version.current && restored != Some(version.version) {
                    (button(visitor, &back, &[("to", &to)], &format!("Roll back to {to}")))
                }
            }
        }
    };
    let columns = ["Version", "Deployed", "Changed", "Requests", "Failed", "Typical p95", "State", "Actions"];
    html! {
        (table("Versions", &columns, impacts.iter().take(VERSIONS_SHOWN).map(row).collect(), "You may not see the versions."))
        @if !impacts.is_empty() {
            p.note { "Figures cover all requests while a version was current, within the last " (range.text) "." }
        }
    }
}

fn changes(impact: &Impact<'_>) -> String {
    match impact.changes.split_at_checked(CHANGES_SHOWN) {
        Some((shown, rest)) if !rest.is_empty() => format!("{} and {} more", shown.join(", "), rest.len()),
        _ => impact.changes.join(", "),
    }
}

pub(super) async fn rollback(
    Path(function): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    let path = format!("{}/rollback", api_path(&function)?);
    let to = fields.number("to", "Version")?;
    deployed(&visitor, &visitor.send(Method::POST, &path, Rollback { to }).await?, "#versions")
}
