//! An account's keys and sessions.

use axum::extract::Path;
use axum::response::Response;
use http::Method;
use maud::{Html, html};
use muster_api::{Account, CreatedKey, Key, Session};
use serde_json::{Value, json};

use super::{PATH, manages, path_of, serves};
use crate::failure::Failure;
use crate::format::unix_seconds;
use crate::forms::{button_with_question, done, form, select};
use crate::layout::{copyable, page, table, time};
use crate::visitor::{VerifiedForm, Visitor, name, parse};

const DAY_MS: u64 = 86_400_000;
const LIFETIMES: [(&str, &str); 5] =
    [("1", "in a day"), ("30", "in 30 days"), ("90", "in 90 days"), ("365", "in a year"), ("", "never")];

pub(crate) async fn section(visitor: &Visitor, account: &Account) -> Html {
    let path = format!("{}/keys", path_of(&account.name));
    let may_create = serves(visitor, account) || manages(visitor, account) && visitor.caller.person.is_some();
    let own = if may_create { None } else { key_of_session(visitor, account).await };
    let end = |key: &Key| key.expires_at.as_deref().map_or(u64::MAX, unix_seconds);
    let key = |key: &Key| {
        // The API lets no key replace one that outlasts it.
        let may_rotate = own.is_none_or(|own| end(own) >= end(key));
        let rotation = format!("Replace the key {}? It still works for 24 hours.", key.id);
        html! {
            th scope="row" { code { (key.id) } }
            td {
                (key.name.as_deref().unwrap_or_default())
                @if !key.only.is_empty() { " (only for " (key.only.join(", ")) ")" }
            }
            td { (time(&key.created_at)) }
            td { (or_never(key.expires_at.as_deref())) }
            td { (or_never(key.last_used_at.as_deref())) }
            td {
                @if may_create || manages(visitor, account) {
                    @if may_rotate { (button_with_question(visitor, &format!("{path}/{}/rotate", key.id), &[], "Rotate", &rotation)) " " }
                    (revoke_button(visitor, account, "key", &key.id))
                }
            }
        }
    };
    let columns = ["Key", "Purpose", "Created", "Expires", "Last used", "Actions"];
    html! {
        h2 { "Keys" }
        (table("Keys", &columns, account.keys.iter().map(key).collect(), "It has no keys."))
        @if may_create {
            (form(visitor, &path, html! {
                label { "Purpose" input name="name" maxlength="100" placeholder="build server"; }
                label { "Expires" (select("days", LIFETIMES, "90")) }
                div.actions { button { "Create key" } }
            }))
        }
    }
}

/// The key with which the visitor has signed in, if it is one of this account.
async fn key_of_session<'a>(visitor: &Visitor, account: &'a Account) -> Option<&'a Key> {
    let id = visitor.get::<Session>("/v1/sessions/current").await.ok()?.key_id?;
    account.keys.iter().find(|key| key.id == id)
}

pub(super) async fn sessions(visitor: &Visitor, account: &Account) -> Result<Html, Failure> {
    let sessions: Vec<Session> = visitor.get(&format!("/v1/accounts/{}/sessions", account.name)).await?;
    let own = visitor.get::<Session>("/v1/sessions/current").await.ok().map(|session| session.id);
    let session = |session: &Session| {
        html! {
            th scope="row" { code { (session.id) } @if own.as_ref() == Some(&session.id) { " " small { "this browser" } } }
            td { @if let Some(key) = &session.key_id { code { (key) } } @else { "identity provider" } }
            td { (time(&session.created_at)) }
            td { (time(&session.expires_at)) }
            td { @if manages(visitor, account) { (revoke_button(visitor, account, "session", &session.id)) } }
        }
    };
    Ok(html! {
        @if !sessions.is_empty() {
            h2 { "Sessions" }
            (table("Sessions", &["Session", "Signed in with", "Created", "Expires", "Actions"], sessions.iter().map(session).collect(), ""))
        }
    })
}

fn or_never(at: Option<&str>) -> Html {
    at.map_or_else(|| html! { "never" }, time)
}

fn revoke_button(visitor: &Visitor, account: &Account, kind: &str, id: &str) -> Html {
    let question = format!("Revoke the {kind} {id}? It stops working at once.");
    button_with_question(
        visitor,
        &format!("{}/{kind}s/{id}/revoke", path_of(&account.name)),
        &[],
        "Revoke",
        &question,
    )
}

pub(super) async fn create(
    Path(account): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Html, Failure> {
    let expires_in_ms = fields.number::<u32>("days", "Expires")?.map(|days| u64::from(days) * DAY_MS);
    let purpose = Some(fields.text("name")).filter(|purpose| !purpose.is_empty());
    let body = json!({ "name": purpose, "expires_in_ms": expires_in_ms });
    let path = format!("/v1/accounts/{}/keys", name(&account)?);
    new_key(&visitor, &account, &path, body).await
}

pub(super) async fn rotate(
    Path((account, id)): Path<(String, String)>,
    form: VerifiedForm,
) -> Result<Html, Failure> {
    let path = format!("/v1/accounts/{}/keys/{}/rotate", name(&account)?, name(&id)?);
    new_key(&form.visitor, &account, &path, json!({})).await
}

/// Responds with a page, because the key must not pass through a URL or a cookie.
async fn new_key(visitor: &Visitor, account: &str, path: &str, body: Value) -> Result<Html, Failure> {
    let created: CreatedKey = parse(&visitor.send(Method::POST, path, body).await?)?;
    let content = html! {
        h1 { "New key of " (account) }
        p { "Copy it now. It is never shown again." }
        div.panel { (copyable("Key", &created.key)) }
        p { a.button href=(path_of(account)) { "Back to " (account) } }
    };
    Ok(page(visitor, PATH, "New key", content).await)
}

pub(super) async fn revoke_key(
    Path(ids): Path<(String, String)>,
    form: VerifiedForm,
) -> Result<Response, Failure> {
    revoke(&form.visitor, "key", ids).await
}

pub(super) async fn revoke_session(
    Path(ids): Path<(String, String)>,
    form: VerifiedForm,
) -> Result<Response, Failure> {
    revoke(&form.visitor, "session", ids).await
}

async fn revoke(visitor: &Visitor, kind: &str, (account, id): (String, String)) -> Result<Response, Failure> {
    visitor.delete(&format!("/v1/accounts/{}/{kind}s/{}", name(&account)?, name(&id)?)).await?;
    Ok(done(visitor, &path_of(&account), &format!("The {kind} is revoked on every node.")))
}
