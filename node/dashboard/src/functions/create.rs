//! A new function from a template.

use axum::response::Response;
use http::StatusCode;
use maud::{Html, html};
use muster_api::{Function, FunctionSpec, KeepAlive, Protocol, Scaling};

use super::api_path;
use super::archive::Archive;
use super::deployment::{put, upload};
use crate::failure::Failure;
use crate::forms::form;
use crate::layout::page;
use crate::visitor::{VerifiedForm, Visitor};

struct Template {
    title: &'static str,
    /// Its last word is the file.
    command: &'static [&'static str],
    protocol: Protocol,
    text: &'static str,
}

/// Those of `muster new` that need no build.
const TEMPLATES: &[Template] = &[
    Template {
        title: "Python",
        command: &["python3", "-m", "muster_handler", "handler.py"],
        protocol: Protocol::Lines,
        text: include_str!("../../../../client/cli/templates/python/handler.py"),
    },
    Template {
        title: "Node.js",
        command: &["node", "-r", "muster_handler", "handler.js"],
        protocol: Protocol::Lines,
        text: include_str!("../../../../client/cli/templates/node/handler.js"),
    },
    Template {
        title: "Shell",
        command: &["sh", "handler.sh"],
        protocol: Protocol::Stdio,
        text: include_str!("../../../../client/cli/templates/shell/handler.sh"),
    },
];

pub(super) async fn show(visitor: Visitor) -> Result<Html, Failure> {
    let content = html! {
        h1 { "New function" }
        (crate::teams::whose(&visitor, "It will belong to"))
        (form(&visitor, "/ui/new", html! {
            label { "Name" input name="name" required autofocus maxlength="64" placeholder="hello"; }
            fieldset.wide.templates {
                legend { "Template" }
                @for (index, template) in TEMPLATES.iter().enumerate() {
                    div {
                        label.check { input type="radio" name="template" value=(template.title) checked[index == 0]; (template.title) }
                        pre { (template.text) }
                    }
                }
            }
            div.actions {
                button.primary { "Create function" }
                small { "The hosts need the interpreter. For dependencies, other languages and images, use " code { "muster new" } "." }
            }
        }))
    };
    Ok(page(&visitor, "", "New function", content).await)
}

pub(super) async fn create(VerifiedForm { visitor, fields }: VerifiedForm) -> Result<Response, Failure> {
    let name = fields.name("name")?;
    let template = TEMPLATES.iter().find(|template| template.title == fields.text("template"));
    let template = template.ok_or_else(|| Failure::bad_request("choose a template"))?;
    match visitor.get_latest::<Function>(&api_path(name)?).await {
        Ok(_) => return Err(Failure::conflict(format!("the function `{name}` already exists"))),
        Err(failure) if failure.is(StatusCode::NOT_FOUND) => {}
        Err(failure) => return Err(failure),
    }
    let file = template.command.last().copied().unwrap_or_default();
    let package = Archive::default().with_text(file, template.text).map_err(Failure::unexpected)?;
    let adaptive = KeepAlive::ADAPTIVE;
    let spec = FunctionSpec {
        command: Some(template.command.iter().map(ToString::to_string).collect()),
        package: Some(upload(&visitor, package).await?),
        protocol: template.protocol,
        scaling: Scaling { keep_alive_ms: adaptive, sleep_after_ms: Some(adaptive), ..Scaling::default() },
        ..FunctionSpec::default()
    };
    put(&visitor, name, 0, &spec, "/code").await
}
