//! The secrets of the account that the visitor acts as.

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Query};
use axum::response::Response;
use http::Method;
use maud::{Html, html};
use muster_api::Secret;
use muster_in_process::handler::{get, post};

use crate::failure::Failure;
use crate::forms::{button_with_question, done, form, textarea};
use crate::layout::{page, table, time};
use crate::paging::{Page, Position};
use crate::state::Dashboard;
use crate::visitor::{VerifiedForm, Visitor, name};

const PATH: &str = "/ui/secrets";

pub(crate) fn routes() -> Router<Dashboard> {
    Router::new().route(PATH, get(show).merge(post(set))).route("/ui/secrets/{name}/delete", post(delete))
}

async fn show(visitor: Visitor, Query(position): Query<Position>) -> Result<Html, Failure> {
    let secrets: Page<Secret> = position.read(&visitor, "/v1/secrets").await?;
    let row = |secret: &Secret| {
        let question = format!("Delete the secret {}? Its value cannot be restored.", secret.name);
        html! {
            th scope="row" { (secret.name) }
            td { (time(&secret.changed_at)) }
            td { @for function in &secret.functions { a href={ "/ui/functions/" (function) } { (function) } " " } }
            td {
                @if secret.functions.is_empty() {
                    (button_with_question(&visitor, &format!("{PATH}/{}/delete", secret.name), &[], "Delete", &question))
                }
            }
        }
    };
    let rows = secrets.items.iter().map(row).collect();
    let content = html! {
        h1 { "Secrets" }
        (crate::teams::whose(&visitor, "These belong to"))
        p.quiet { "Only the functions that this account owns can use them. A value is never shown again. A secret that is in use cannot be deleted." }
        (table("Secrets", &["Secret", "Changed", "Used by", "Actions"], rows, "It has no secrets."))
        (position.links(PATH, &secrets))
        h2 { "Set a secret" }
        (form(&visitor, PATH, html! {
            label { "Name" input name="name" required placeholder="db-password"; }
            label.wide { "Value" (textarea("value", 3, "")) }
            div.actions {
                button.primary { "Set secret" }
                small { "It replaces a secret of the same name, and the functions that use it get a new version. For a protected app, that needs a manager." }
            }
        }))
    };
    Ok(page(&visitor, PATH, "Secrets", content).await)
}

async fn set(VerifiedForm { visitor, fields }: VerifiedForm) -> Result<Response, Failure> {
    let name = fields.name("name")?;
    visitor.send_body(Method::PUT, &format!("/v1/secrets/{name}"), Body::from(fields.lines("value"))).await?;
    Ok(done(&visitor, PATH, &format!("The secret {name} is set.")))
}

async fn delete(
    Path(secret): Path<String>,
    VerifiedForm { visitor, .. }: VerifiedForm,
) -> Result<Response, Failure> {
    visitor.delete(&format!("/v1/secrets/{}", name(&secret)?)).await?;
    Ok(done(&visitor, PATH, &format!("The secret {secret} is deleted.")))
}
