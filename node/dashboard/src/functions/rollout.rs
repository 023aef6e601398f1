//! Says above the editor whether the current version has started.

use std::time::Duration;

use axum::extract::Path;
use maud::{Html, html};
use muster_api::{Function, Instance, LogLine, Version, without_escapes};
use tokio::time::timeout;

use super::{api_path, function_page, observed, path_of};
use crate::failure::Failure;
use crate::layout::{DOT, live};
use crate::visitor::{Visitor, parse, read};

/// Enough for Node.js, which names the file and line above its stack trace.
const OUTPUT_LINES_MAX: usize = 30;
/// A log waits for every host, and one that hangs must not hold up the editor.
const OUTPUT_WAIT_MAX: Duration = Duration::from_secs(2);

/// The editor polls this page, because its own unpacks the whole package.
pub(super) async fn show(visitor: Visitor, Path(function): Path<String>) -> Result<Html, Failure> {
    let (function, versions) = observed(&visitor, &function).await?;
    let content = section(&visitor, &function, &versions).await;
    Ok(function_page(&visitor, &function, "/code", content).await)
}

pub(super) async fn section(visitor: &Visitor, function: &Function, versions: &[Version]) -> Html {
    let path = path_of(&function.name);
    let version = function.version;
    let has_started = versions.iter().any(|known| known.version == version && known.worked);
    let work = if function.spec.is_worker() { "runs instead" } else { "serves the requests" };
    let serving = function.fallback_version.map(|earlier| format!(" Version {earlier} {work}."));
    let serving = serving.unwrap_or_default();
    let output = timeout(OUTPUT_WAIT_MAX, failed_output(visitor, function)).await.ok().flatten();
    let state = html! {
        @if function.fails_to_start() {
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
            @if let Some(output) = &output { pre #failed-output tabindex="0" { (output) } }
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

/// The end of the log of the current version's last failed instance, if the visitor can read it. `last_failure` is too short
/// to include the file and line of an error.
async fn failed_output(visitor: &Visitor, function: &Function) -> Option<String> {
    if !function.fails_to_start() {
        return None;
    }
    let instances: Vec<Instance> =
        visitor.get_all(&format!("/v1/instances?function={}&all=true", function.name)).await.ok()?;
    let failed =
        instances.iter().rfind(|known| known.version == function.version && known.phase == "failed")?;
    let path = api_path(&function.name).ok()?;
    let path = format!("{path}/logs?consistency=local&tail={OUTPUT_LINES_MAX}&instance={}", failed.id);
    let log = read(visitor.open(&path).await.ok()?).await.ok()?;
    let lines: Vec<String> = log
        .split(|byte| *byte == b'\n')
        .filter_map(|line| parse::<LogLine>(line).ok())
        .filter(|line| line.stream != "muster")
        .map(|line| without_escapes(&line.text, false))
        .collect();
    (!lines.is_empty()).then(|| lines.join("\n"))
}
