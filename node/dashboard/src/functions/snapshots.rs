//! The page of a volume, which lists, takes and restores snapshots.

use axum::extract::Path;
use axum::response::Response;
use http::Method;
use maud::{Html, html};
use muster_api::{Function, Volume, VolumeSnapshot};
use serde_json::json;

use super::volumes::{page_of, problems};
use super::{api_path, function_page, tenants};
use crate::failure::Failure;
use crate::format::number;
use crate::forms::{button, button_with_question, done};
use crate::layout::{badge, live, table, time};
use crate::visitor::{VerifiedForm, Visitor, name, parse};

pub(super) async fn show(visitor: Visitor, Path(id): Path<String>) -> Result<Html, Failure> {
    let volume: Volume = visitor.get(&volume_path(&id)?).await?;
    if volume.detached {
        return Err(Failure::not_found(format!("no app has volume {id}: use `muster volume`")));
    }
    let function: Function = visitor.get(&api_path(&volume.function)?).await?;
    let may_change = volume.may_change;
    let is_settled = matches!(volume.state.as_str(), "open" | "closed");
    let may_restore = may_change && is_settled && volume.problem.is_none();
    let path = page_of(&id);
    let user = volume
        .tenant
        .as_ref()
        .map_or_else(|| volume.function.clone(), |tenant| format!("the tenant {tenant}"));
    let row = |snapshot: &VolumeSnapshot| {
        let chosen = snapshot.number.to_string();
        let question = format!(
            "Restore snapshot {chosen} of {}? The instances of {user} stop, and the present files become a snapshot first.",
            volume.name
        );
        html! {
            th scope="row" { (chosen) }
            td { (time(&snapshot.taken_at)) }
            td { (snapshot.cause.replace('_', " ")) }
            td.number { (number(snapshot.files)) }
            td.number { (number(snapshot.used_bytes.div_ceil(1 << 20))) }
            td {
                @if snapshot.damaged {
                    span.bad { "damaged" }
                } @else if may_restore {
                    (button_with_question(&visitor, &format!("{path}/restore"), &[("snapshot", &chosen)], &format!("Restore {chosen}"), &question))
                }
            }
        }
    };
    let columns = ["Snapshot", "Taken", "Cause", "Files", "Used (MiB)", "Actions"];
    let content = html! {
        h2 {
            "Volume " (volume.name)
            @if let Some(tenant) = &volume.tenant { " of " (tenants::link(&volume.function, tenant)) }
        }
        (live("snapshots", html! {
            div.heading {
                span { (badge(&volume.state)) " " code { (volume.id) } @if volume.snapshot_due { " A snapshot is being taken." } }
                @if may_change && is_settled { (button(&visitor, &format!("{path}/snapshots"), &[], "Take a snapshot")) }
            }
            (problems(&volume))
            (table("Snapshots", &columns, volume.snapshots.iter().map(row).collect(), "It has no snapshots."))
            @if may_change && volume.problem.is_some() {
                p.note { "To restore it without its present files, use " code { "muster volume restore " (volume.id) " --accept-loss" } "." }
            }
        }))
    };
    Ok(function_page(&visitor, &function, "/volume", content).await)
}

pub(super) async fn take(
    Path(id): Path<String>,
    VerifiedForm { visitor, .. }: VerifiedForm,
) -> Result<Response, Failure> {
    visitor.send(Method::POST, &format!("{}/snapshots", volume_path(&id)?), json!({})).await?;
    Ok(done(&visitor, &page_of(&id), "A snapshot is requested."))
}

pub(super) async fn restore(
    Path(id): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    let snapshot = fields.number::<u64>("snapshot", "Snapshot")?;
    let snapshot = snapshot.ok_or_else(|| Failure::bad_request("`snapshot` is missing"))?;
    let path = format!("{}/restore", volume_path(&id)?);
    let volume: Volume = parse(&visitor.send(Method::POST, &path, json!({ "snapshot": snapshot })).await?)?;
    let progress = if volume.state == "restoring" { "is being restored" } else { "is restored" };
    Ok(done(&visitor, &page_of(&id), &format!("Snapshot {snapshot} {progress}.")))
}

fn volume_path(id: &str) -> Result<String, Failure> {
    Ok(format!("/v1/volumes/{}", name(id)?))
}
