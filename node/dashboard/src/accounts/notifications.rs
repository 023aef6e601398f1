//! Where the visitor's account is told of trouble.

use axum::body::Body;
use axum::response::Response;
use http::{Method, StatusCode};
use maud::{Html, html};
use muster_api::{MemberRole, Notifications, Role};
use serde_json::json;

use super::path_of;
use crate::failure::Failure;
use crate::forms::{button, button_with_question, done, form};
use crate::layout::{live, time};
use crate::visitor::{VerifiedForm, Visitor};

pub(super) const PATH: &str = "/ui/notifications";
const API: &str = "/v1/notifications";

/// `None` if the account has no URL.
async fn read(visitor: &Visitor) -> Result<Option<Notifications>, Failure> {
    match visitor.get(API).await {
        Err(failure) if failure.is(StatusCode::NOT_FOUND) => Ok(None),
        found => found.map(Some),
    }
}

pub(super) async fn section(visitor: &Visitor) -> Result<Html, Failure> {
    let may_change = visitor.acts_at_least_as(MemberRole::Manager) && visitor.role() != Role::Auditor;
    let state = html! {
        @if let Some(set) = read(visitor).await? {
            p {
                "They go to " code { (set.url) } ". "
                @if let Some(at) = &set.delivered_at { "The last one was delivered at " (time(at)) ". " }
                @if may_change {
                    (button(visitor, PATH, &[("action", "test")], "Send a test")) " "
                    (button_with_question(visitor, PATH, &[("action", "delete")], "Stop", "Stop the notifications?"))
                }
            }
            @if let Some(problem) = &set.problem { p.problem { "The last attempt failed, and is retried: " (problem) "." } }
            @for unsent in &set.unsent { p.quiet { "Not sent yet, " (unsent.count) " ×: " (unsent.text) } }
        } @else {
            p.empty { "Nobody is told of dead letters, failed deployments and other trouble." }
        }
    };
    Ok(html! {
        h2 #notifications { "Notifications" }
        (live("notification-state", state))
        @if may_change {
            (form(visitor, PATH, html! {
                label.wide { "Webhook of Slack, Mattermost or another receiver" input type="url" name="url" required; }
                div.actions { button { "Set URL" } }
            }))
        }
    })
}

pub(super) async fn change(VerifiedForm { visitor, fields }: VerifiedForm) -> Result<Response, Failure> {
    let notice = match fields.text("action") {
        "test" => visitor
            .send_body(Method::POST, &format!("{API}/test"), Body::empty())
            .await
            .map(|_| "A test is on its way."),
        "delete" => visitor.delete(API).await.map(|()| "The notifications have stopped."),
        _ => visitor
            .send(Method::PUT, API, json!({ "url": fields.text("url") }))
            .await
            .map(|_| "The URL is set."),
    };
    Ok(done(&visitor, &format!("{}#notifications", path_of(&visitor.caller.account)), notice?))
}
