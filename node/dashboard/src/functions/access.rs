//! Who may invoke and change a function: whether it is public or protected, its grants, and sharing it.

use axum::body::Body;
use axum::extract::Path;
use axum::response::Response;
use http::{Method, StatusCode};
use maud::{Html, html};
use muster_api::{AccountGrant, Action, Function, FunctionSpec};
use serde_json::json;

use super::{api_path, path_of};
use crate::failure::Failure;
use crate::forms::{button_with_question, done, form};
use crate::layout::{badge, live, table};
use crate::paging::ROWS;
use crate::visitor::{VerifiedForm, Visitor, name};

/// Whether callers need a key, as a label. A worker has no callers.
pub(crate) fn exposure(spec: &FunctionSpec) -> Html {
    html! {
        @if spec.is_worker() {
            (badge("worker"))
        } @else if spec.is_open() {
            (badge("public"))
        } @else if spec.public_paths.is_empty() {
            (badge("private"))
        } @else {
            (badge("partly_public"))
        }
    }
}

pub(super) async fn section(visitor: &Visitor, function: &Function) -> Result<Html, Failure> {
    let grants = grants(visitor, function).await?;
    Ok(html! {
        h2 #access { "Access" }
        (live("access-rules", html! {
            @if !function.spec.is_worker() { (callers(&function.spec)) }
            (protection(visitor, function))
            (grants)
        }))
        @if function.may.share && !function.spec.is_worker() {
            (form(visitor, &format!("{}/share", path_of(&function.name)), html! {
                label { "Share with" input name="account" required placeholder="an account or a team"; }
                div.actions { button { "Share" } small { @if function.spec.is_tcp() { "It may then connect to it." } @else { "It may then invoke the function, and open it in a browser." } } }
            }))
        }
    })
}

fn callers(spec: &FunctionSpec) -> Html {
    let list = |paths: &[String]| {
        html! { @for (at, path) in paths.iter().enumerate() { @if at > 0 { ", " } code { (path) } } }
    };
    html! {
        p {
            @if spec.is_open() {
                "It is public: anyone may invoke it without a key."
            } @else if spec.public_paths.is_empty() {
                "It is private."
            } @else {
                "It is private, except that anyone may request " (list(&spec.public_paths)) "."
            }
            @if let Some(webhook) = &spec.webhook {
                " Requests "
                @if let Some(paths) = &webhook.paths { "to " (list(paths)) " " }
                "that have no key need the signature of its webhook."
            }
        }
    }
}

fn protection(visitor: &Visitor, function: &Function) -> Html {
    let Function { name, owner, .. } = function;
    let path = format!("{}/protection", path_of(name));
    let may_switch =
        function.may.protect && function.spec.worker_of.is_none() && function.spec.accessory_of.is_none();
    html! {
        @if function.protected {
            div.heading {
                span { "It is protected: only the managers of " (owner) " and admins may change it or read its data." }
                @if may_switch {
                    @let question = format!("End the protection of {name}? Developers can then change it and read its secrets.");
                    (button_with_question(visitor, &path, &[("protected", "false")], "End protection", &question))
                }
            }
        } @else if may_switch {
            @let question = format!("Protect {name}? Developers can then no longer change it or read its data.");
            div.heading {
                span { "It is not protected: developers may change it and read its data." }
                (button_with_question(visitor, &path, &[("protected", "true")], "Protect", &question))
            }
        }
    }
}

/// Empty for a person who may not read the grants.
async fn grants(visitor: &Visitor, function: &Function) -> Result<Html, Failure> {
    let name = &function.name;
    let grants = match visitor.get_page(&format!("{}/grants", api_path(name)?), ROWS, "").await {
        Err(failure) if failure.is(StatusCode::FORBIDDEN) => return Ok(html! {}),
        page => page?,
    };
    let path = format!("{}/unshare", path_of(name));
    let row = |grant: &AccountGrant| {
        let question = format!("Remove the grant of {} on {name}?", grant.account);
        html! {
            th scope="row" { (grant.account) }
            td { code { (grant.pattern) } }
            @for action in [Action::Invoke, Action::Manage] {
                td { @if grant.actions.contains(&action) { "yes" } @else { "no" } }
            }
            td {
                @if grant.may_revoke && grant.pattern == *name {
                    (button_with_question(visitor, &path, &[("account", &grant.account)], "Remove", &question))
                }
            }
        }
    };
    let rows = grants.items.iter().map(row).collect();
    let columns = ["Account", "Granted on", "May invoke", "May manage", "Actions"];
    Ok(html! {
        div #grants { (table("Grants", &columns, rows, "No grant covers this function.")) }
        p.note {
            "The owner, its members and admins need no grant."
            @if grants.next.is_some() { " There are more: " code { "muster grants list --function " (name) } " lists all." }
        }
    })
}

pub(super) async fn share(
    Path(function): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    let account = fields.name("account")?;
    // A new grant replaces the earlier one, which may also allow managing.
    let grants: Vec<AccountGrant> = visitor.get_all(&format!("{}/grants", api_path(&function)?)).await?;
    let held = grants.into_iter().find(|grant| grant.account == account && grant.pattern == function);
    let mut actions = held.map(|grant| grant.actions).unwrap_or_default();
    if !actions.contains(&Action::Invoke) {
        actions.push(Action::Invoke);
        visitor.send(Method::PUT, &grant_path(account, &function)?, json!({ "actions": actions })).await?;
    }
    Ok(back(&visitor, &function, &format!("{function} is shared with {account}.")))
}

pub(super) async fn unshare(
    Path(function): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    visitor.delete(&grant_path(fields.name("account")?, &function)?).await?;
    Ok(back(&visitor, &function, "The grant is removed on every node."))
}

pub(super) async fn set_protection(
    Path(function): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    let (method, state) = match fields.text("protected") {
        "true" => (Method::PUT, "protected"),
        "false" => (Method::DELETE, "no longer protected"),
        _ => return Err(Failure::bad_request("`protected` must be `true` or `false`")),
    };
    visitor.send_body(method, &format!("{}/protection", api_path(&function)?), Body::empty()).await?;
    Ok(back(&visitor, &function, &format!("{function} is {state}.")))
}

fn grant_path(account: &str, function: &str) -> Result<String, Failure> {
    Ok(format!("/v1/accounts/{account}/grants/{}", name(function)?))
}

fn back(visitor: &Visitor, function: &str, notice: &str) -> Response {
    done(visitor, &format!("{}#access", path_of(function)), notice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_label_and_the_text_say_who_needs_no_key() {
        let signed = json!({"scheme": "github", "secret": "s"});
        let hook = json!({"scheme": "github", "secret": "s", "paths": ["/hook"]});
        for (spec, label, text) in [
            (json!({}), "private", "It is private."),
            (json!({"public": true}), "public", "anyone may invoke it"),
            (json!({"public": true, "webhook": signed}), "private", "Requests that have no key"),
            (json!({"public": true, "webhook": hook}), "public", "Requests to <code>/hook</code> that"),
            (json!({"public_paths": ["/a", "/<b>"]}), "partly public", "/a</code>, <code>/&lt;b&gt;"),
        ] {
            let spec: FunctionSpec = serde_json::from_value(spec).unwrap();
            assert!(exposure(&spec).into_string().contains(&format!(">{label}<")), "{label}: {text}");
            assert!(callers(&spec).into_string().contains(text), "{text}");
        }
    }
}
