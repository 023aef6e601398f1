//! Aliases, which split requests among versions.

use std::collections::BTreeMap;

use axum::extract::Path;
use axum::response::Response;
use http::Method;
use maud::{Html, html};
use muster_api::{Alias, Function, Version};
use serde_json::json;

use super::routing::PAGE;
use super::{api_path, path_of};
use crate::failure::Failure;
use crate::format::percent;
use crate::forms::{button_with_question, done, form, select};
use crate::layout::table;
use crate::visitor::{VerifiedForm, Visitor, name};

pub(super) fn section(
    visitor: &Visitor,
    function: &Function,
    aliases: &[Alias],
    versions: &[Version],
) -> Html {
    let path = format!("{}/aliases", path_of(&function.name));
    let row = |alias: &Alias| {
        let sum = alias.weights.values().map(|weight| u64::from(*weight)).sum();
        let question = format!("Delete the alias {}? Requests for it will fail.", alias.name);
        html! {
            th scope="row" { (alias.name) }
            td { code { "/function/" (function.name) ":" (alias.name) } }
            td { @for (version, weight) in &alias.weights { div { (percent(u64::from(*weight), sum)) " to version " (version) } } }
            td { @if function.may.change { (button_with_question(visitor, &format!("{path}/{}/delete", alias.name), &[], "Delete", &question)) } }
        }
    };
    html! {
        h2 { "Aliases" }
        (table("Aliases", &["Alias", "Path", "Requests", "Actions"], aliases.iter().map(row).collect(), "It has no aliases."))
        @if function.may.change {
            @for alias in aliases {
                details { summary { "Change " (alias.name) } (form(visitor, &path, fields(Some(alias), versions))) }
            }
            details open[aliases.is_empty()] { summary { "New alias" } (form(visitor, &path, fields(None, versions))) }
        }
    }
}

fn fields(alias: Option<&Alias>, versions: &[Version]) -> Html {
    let numbers: Vec<String> = versions.iter().map(|version| version.version.to_string()).collect();
    let newest = numbers.first().map_or("", String::as_str);
    let mut shares: Vec<(&str, Option<u32>)> = match alias {
        Some(alias) => {
            alias.weights.iter().map(|(version, weight)| (version.as_str(), Some(*weight))).collect()
        }
        None => vec![(newest, Some(100))],
    };
    shares.push((newest, None));
    html! {
        @if let Some(alias) = alias {
            input type="hidden" name="name" value=(alias.name);
            input type="hidden" name="before" value=(json!(alias));
        } @else {
            label { "Alias" input name="name" required placeholder="live"; }
        }
        fieldset.wide.pairs {
            legend { "Versions and their weights. One without a weight is left out" }
            @for (index, (version, weight)) in shares.into_iter().enumerate() {
                label {
                    span.unseen { "Version " (index + 1) }
                    (select(&format!("version.{index}"), numbers.iter().map(|number| (number, format!("version {number}"))), version))
                }
                label { span.unseen { "Weight " (index + 1) } input type="number" min="0" name={ "weight." (index) } value=[weight]; }
            }
        }
        label.wide.check {
            input type="checkbox" name="sticky" checked[alias.is_some_and(|alias| alias.sticky)];
            "Sticky: each caller stays with one version"
        }
        label {
            "Drop the newest version if its error rate is higher by"
            input name="rollback_above" inputmode="decimal" placeholder="never, or such as 0.01" value=[alias.and_then(|alias| alias.rollback_above)];
        }
        div.actions { button { "Save alias" } }
    }
}

pub(super) async fn put(
    Path(function): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    let list = format!("{}/aliases", api_path(&function)?);
    let alias = fields.name("name")?;
    let mut weights = BTreeMap::<&str, u64>::new();
    for index in fields.0.keys().filter_map(|field| field.strip_prefix("version.")) {
        if let Some(weight) = fields.number::<u32>(&format!("weight.{index}"), "Weight")? {
            *weights.entry(fields.text(&format!("version.{index}"))).or_default() += u64::from(weight);
        }
    }
    // A pipeline or an automatic rollback may have moved it. The API has no condition for this, so a short gap remains.
    let known: Vec<Alias> = visitor.get_latest(&list).await?;
    let now = known.iter().find(|known| known.name == alias).map(|known| json!(known).to_string());
    if now.as_deref().unwrap_or_default() != fields.text("before") {
        return Err(Failure::conflict(format!(
            "the alias `{alias}` exists already, or was changed after this page was loaded: reload the page"
        )));
    }
    let rollback_above = fields.number::<f64>("rollback_above", "Error rate")?;
    let body = json!({ "weights": weights, "sticky": fields.is_checked("sticky"), "rollback_above": rollback_above });
    visitor.send(Method::PUT, &format!("{list}/{alias}"), body).await?;
    Ok(done(&visitor, &format!("{}{PAGE}", path_of(&function)), &format!("The alias {alias} is saved.")))
}

pub(super) async fn delete(
    Path((function, alias)): Path<(String, String)>,
    VerifiedForm { visitor, .. }: VerifiedForm,
) -> Result<Response, Failure> {
    visitor.delete(&format!("{}/aliases/{}", api_path(&function)?, name(&alias)?)).await?;
    Ok(done(&visitor, &format!("{}{PAGE}", path_of(&function)), &format!("The alias {alias} is deleted.")))
}
