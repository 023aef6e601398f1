//! The volumes of an app, and the data that it has outside of them.

use maud::{Html, html};
use muster_api::{UnsavedFiles, Volume};

use crate::failure::Failure;
use crate::format::{duration, number};
use crate::forms::encoded;
use crate::layout::{badge, table, time};
use crate::visitor::Visitor;

/// Without `tenant`, the app's own volumes.
pub(super) async fn section(
    visitor: &Visitor,
    function: &str,
    tenant: Option<&str>,
) -> Result<Html, Failure> {
    let of_tenant = tenant.map(|tenant| format!("&tenant={}", encoded(tenant))).unwrap_or_default();
    let mut volumes: Vec<Volume> =
        visitor.get_all(&format!("/v1/volumes?function={function}{of_tenant}")).await?;
    volumes.retain(|volume| !volume.detached && volume.tenant.as_deref() == tenant);
    let columns = [
        "Volume",
        "Path",
        "State",
        "Durability",
        "Node",
        "Used (MiB)",
        "Size (MiB)",
        "Unsaved",
        "Latest snapshot",
    ];
    Ok(html! {
        @if !volumes.is_empty() {
            h2 { "Volumes" }
            @for volume in &volumes { (problems(volume)) }
            (table("Volumes", &columns, volumes.iter().map(row).collect(), ""))
        }
    })
}

pub(super) fn problems(volume: &Volume) -> Html {
    html! { @for problem in volume.problem.iter().chain(&volume.not_replaced) { p.problem { (problem) } } }
}

pub(super) fn page_of(id: &str) -> String {
    format!("/ui/volumes/{id}")
}

fn row(volume: &Volume) -> Html {
    let latest = volume.snapshots.iter().find(|snapshot| snapshot.cause != "set_aside");
    html! {
        th scope="row" { a href=(page_of(&volume.id)) title="Show its snapshots" { (volume.name) } }
        td { @if let Some(path) = &volume.path { code { (path) } } @else { "not in use" } }
        td { (badge(&volume.state)) }
        td { (volume.durability.as_deref().unwrap_or("–")) }
        td.number { @if let Some(node) = volume.node { (node) } @else { "–" } }
        td.number { @if latest.is_some() { (number(volume.used_bytes.div_ceil(1 << 20))) } @else { "–" } }
        td.number { (number(volume.size_mb.into())) }
        td.number { @if volume.unsaved_ms > 0 { (duration(volume.unsaved_ms)) } @else { "–" } }
        td { @if let Some(latest) = latest { (time(&latest.taken_at)) } @else { "–" } }
    }
}

/// Empty for a person who does not manage the function.
pub(super) async fn unsaved(visitor: &Visitor, function: &str) -> Result<Html, Failure> {
    let files: Option<UnsavedFiles> =
        visitor.get_if_allowed(&format!("/v1/functions/{function}/unsaved-files")).await?;
    let files = files.unwrap_or_default();
    Ok(html! {
        @if !files.sizes.is_empty() {
            p.problem {
                "Instances have written "
                @for (at, written) in files.sizes.iter().enumerate() {
                    @if at > 0 { ", " }
                    code { (written.path) } " (" (number(written.bytes.div_ceil(1 << 10))) " KiB)"
                }
                " outside of a volume. A crash, a lost host or a deployment would take that. "
                code { "muster up --keep PATH" } " moves such files into a volume."
            }
        }
        @if !files.unknown.is_empty() {
            p { "What " (files.unknown.join(", ")) " may have written outside of a volume is not fully known." }
        }
    })
}
