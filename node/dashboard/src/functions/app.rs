//! An app as a whole: production, its environments and previews, and their workers and accessories. It promotes code to production.

use axum::extract::Path;
use axum::response::Response;
use maud::{Html, html};
use muster_api::{Environment, Function, Version};

use super::access::exposure;
use super::deployment::{adopt, put_at};
use super::{api_path, path_of};
use crate::failure::Failure;
use crate::format::ago;
use crate::forms::button_with_question;
use crate::layout::{badge, table};
use crate::paging::ROWS;
use crate::visitor::{VerifiedForm, Visitor};

/// "staging of shop", or `None` for an app.
pub(crate) fn part(
    environment: Option<&Environment>,
    worker_of: Option<&str>,
    accessory_of: Option<&str>,
) -> Option<String> {
    match (environment, accessory_of) {
        (_, Some(app)) => Some(format!("accessory of {app}")),
        (Some(Environment { app, name }), None) => {
            Some(format!("{} of {app}", name.as_deref().unwrap_or("preview")))
        }
        (None, None) => worker_of.map(|app| format!("worker of {app}")),
    }
}

/// Empty for a function that stands alone.
pub(super) async fn section(visitor: &Visitor, function: &Function) -> Result<Html, Failure> {
    let environment_of = function.environment.as_ref().map(|environment| &environment.app);
    let part_of = function.spec.worker_of.as_ref().or(function.spec.accessory_of.as_ref());
    let app = environment_of.or(part_of).unwrap_or(&function.name);
    let parts = visitor.get_page::<Function>(&format!("/v1/functions?app={app}"), ROWS, "").await?;
    if parts.items.len() < 2 || parts.items.iter().all(|part| part.name != function.name) {
        return Ok(html! {});
    }
    let production = parts.items.iter().find(|part| part.name == *app);
    let mut rows = Vec::new();
    for shown in &parts.items {
        let promotion = match production {
            Some(production) => promotion(visitor, shown, production).await,
            None => html! {},
        };
        rows.push(row(shown, promotion));
    }
    let columns = ["Function", "Part", "State", "Access", "Version", "Instances", "Volumes", "Actions"];
    Ok(html! {
        h2 #app { "The app " (app) }
        (table("Parts of the app", &columns, rows, ""))
        @if parts.next.is_some() { p.note { "There are more: " code { "muster functions" } " lists all." } }
    })
}

fn row(function: &Function, promotion: Html) -> Html {
    let spec = &function.spec;
    let part = part(function.environment.as_ref(), spec.worker_of.as_deref(), spec.accessory_of.as_deref());
    let volumes: Vec<&str> = spec.volumes.iter().map(|volume| volume.name.as_str()).collect();
    html! {
        th scope="row" { a href=(path_of(&function.name)) { (function.name) } }
        td { (part.as_deref().unwrap_or("production")) }
        td { (badge(&function.health)) }
        td { (exposure(spec)) @if function.protected { " " (badge("protected")) } }
        td {
            (function.version) " "
            @if let Some(commit) = &spec.commit { code title=(commit) { (format!("{commit:.7}")) } " " }
            small { (ago(&function.changed_at)) }
        }
        td { (function.instances.ready) " ready" }
        td { (volumes.join(", ")) }
        td { (promotion) }
    }
}

/// The button, or why the code of a named environment cannot be promoted.
async fn promotion(visitor: &Visitor, source: &Function, production: &Function) -> Html {
    let is_source = source.name != production.name
        && source.environment.as_ref().is_some_and(|environment| environment.name.is_some());
    if !is_source || !source.may.change || !production.may.change {
        return html! {};
    }
    let path = format!("/v1/functions/{}/versions", source.name);
    let versions = visitor.get_page::<Version>(&path, 1, "").await;
    let Some(current) = versions.ok().and_then(|mut page| page.items.pop()) else { return html! {} };
    let mut spec = production.spec.clone();
    if let Err(why) = current.promote_into(&mut spec) {
        return html! { small { (source.name) " " (why.to_string()) "." } };
    }
    if spec == production.spec {
        return html! { small { "Production has this code." } };
    }
    let version = current.version.to_string();
    let question = format!(
        "Deploy the code of {}, version {version}, to {}? Its present settings stay.",
        source.name, production.name
    );
    let fields = [("from", source.name.as_str()), ("version", version.as_str())];
    button_with_question(
        visitor,
        &format!("{}/promote", path_of(&production.name)),
        &fields,
        "Promote",
        &question,
    )
}

pub(super) async fn promote(
    Path(function): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    let source = fields.name("from")?;
    let confirmed = fields.number::<u64>("version", "Version")?;
    let versions: Vec<Version> = visitor.get_latest(&format!("{}/versions", api_path(source)?)).await?;
    let Some(current) = versions.first().filter(|current| Some(current.version) == confirmed) else {
        return Err(Failure::conflict(format!(
            "nothing was promoted, because `{source}` was deployed after this page was loaded: go back and reload"
        )));
    };
    let mut target: Function = visitor.get_latest(&api_path(&function)?).await?;
    current
        .promote_into(&mut target.spec)
        .map_err(|why| Failure::conflict(format!("nothing was promoted: `{source}` {why}")))?;
    if let Some(digest) = &target.spec.package {
        adopt(&visitor, digest).await?;
    }
    // The present spec may be that of a failed deployment, which would have opened the app.
    let path = format!("{}?if_version={}&keep_access=true", api_path(&target.name)?, target.version);
    put_at(&visitor, &path, target.version, &target.spec, "").await
}
