//! Says above the editor whether the current version has started.

use axum::extract::Path;
use maud::{Markup, html};
use muster_api::{FullFunction, FullVersion};

use super::{function_page, managed, path_of};
use crate::failure::Failure;
use crate::layout::{DOT, live};
use crate::visitor::Visitor;

/// The editor polls this page, because its own unpacks the whole package.
pub(super) async fn show(visitor: Visitor, Path(function): Path<String>) -> Result<Markup, Failure> {
    let (function, versions) = managed(&visitor, &function).await?;
    let content = section(&function, &versions);
    Ok(function_page(&visitor, &function, "/code", true, content).await)
}

pub(super) fn section(function: &FullFunction, versions: &[FullVersion]) -> Markup {
    let (path, version) = (path_of(&function.name), function.version);
    let has_started = versions.iter().any(|known| known.version == version && known.worked);
    let serving = function.fallback_version.map(|earlier| format!(" Version {earlier} serves the requests."));
    let serving = serving.unwrap_or_default();
    let state = html! {
        @if function.health != "ok" {
            p.banner.bad {
                strong {
                    @if function.health == "release_failed" {
                        "The release command of version " (version) " has failed."
                    } @else {
                        "Version " (version) " fails to start."
                    }
                }
                (serving) " "
                a href={ (path) "/logs" } { "Read the log" } (DOT) a href={ (path) "#versions" } { "Roll back" }
            }
            @if let Some(failure) = &function.last_failure { pre.problem { (failure) } }
        } @else if has_started {
            p.good { "Version " (version) " has started." }
        } @else if let Some(reason) = &function.blocked {
            p.banner.warn { strong { "Version " (version) " cannot start: " } (reason) "." (serving) }
        } @else {
            p.quiet { "Version " (version) " has not started yet." (serving) }
        }
    };
    html! { div data-poll={ (path) "/rollout" } aria-live="polite" { (live("rollout", state)) } }
}
