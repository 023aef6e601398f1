//! Forms and buttons that change something: how they are written, read and acknowledged.

use std::collections::BTreeMap;
use std::str::FromStr;

use axum::response::{IntoResponse, Redirect, Response};
use http::header::SET_COOKIE;
use maud::{Html, html};
use muster_api::MemberRole;
use serde::Deserialize;
use url::form_urlencoded::byte_serialize;

use crate::failure::Failure;
use crate::visitor::{Visitor, cookie_name, name};

/// Carries a message to the next page, whose script shows and removes it.
const NOTICE_COOKIE: &str = "muster_notice";
/// Percent-encoded, a notice must fit into a cookie.
const NOTICE_CHARS_MAX: usize = 300;

/// What a form has sent.
#[derive(Debug, Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct Fields(pub(crate) BTreeMap<String, String>);

impl Fields {
    /// Trimmed, and empty if the field is absent.
    pub(crate) fn text(&self, field: &str) -> &str {
        self.0.get(field).map_or("", |text| text.trim())
    }

    /// The content of a `textarea`. Browsers send each of its line ends as CRLF.
    pub(crate) fn lines(&self, field: &str) -> String {
        self.0.get(field).map(|text| text.replace("\r\n", "\n")).unwrap_or_default()
    }

    /// A text that is safe in a path of the API.
    pub(crate) fn name(&self, field: &str) -> Result<&str, Failure> {
        name(self.text(field))
    }

    /// `None` if the field is empty.
    pub(crate) fn number<T: FromStr>(&self, field: &str, label: &str) -> Result<Option<T>, Failure> {
        let text = Some(self.text(field)).filter(|text| !text.is_empty());
        let invalid = |text| Failure::bad_request(format!("{label}: `{text}` is not a valid number"));
        text.map(|text| text.parse().map_err(|_| invalid(text))).transpose()
    }

    pub(crate) fn is_checked(&self, field: &str) -> bool {
        self.0.contains_key(field)
    }

    /// Checks the field of [`delete_form`].
    pub(crate) fn must_confirm(&self, name: &str) -> Result<(), Failure> {
        if self.text("confirm") == name {
            Ok(())
        } else {
            Err(Failure::bad_request(format!("nothing was deleted: type `{name}` to confirm")))
        }
    }
}

/// Leads to a page, which says what was done.
pub(crate) fn done(visitor: &Visitor, path: &str, notice: &str) -> Response {
    let notice = encoded(&notice.chars().take(NOTICE_CHARS_MAX).collect::<String>());
    let name = cookie_name(visitor.is_https, NOTICE_COOKIE);
    let secure = if visitor.is_https { "; Secure" } else { "" };
    let cookie = format!("{name}={notice}; Path=/; SameSite=Strict; Max-Age=30{secure}");
    ([(SET_COOKIE, cookie)], Redirect::to(path)).into_response()
}

/// For a value in a query or a cookie.
pub(crate) fn encoded(text: &str) -> String {
    byte_serialize(text.as_bytes()).collect::<String>().replace('+', "%20")
}

/// A form with fields. If it is refused, the script shows why, and keeps what was typed. A viewer gets none.
pub(crate) fn form(visitor: &Visitor, path: &str, content: Html) -> Html {
    html! {
        @if visitor.acts_at_least_as(MemberRole::Developer) {
            form.fields.panel method="post" action=(path) autocomplete="off" { (token_field(visitor)) (content) }
        } @else {
            p.empty { "This needs a developer of the team." }
        }
    }
}

/// Deletes something once its name was typed.
pub(crate) fn delete_form(visitor: &Visitor, path: &str, kind: &str, name: &str, effect: &str) -> Html {
    form(
        visitor,
        path,
        html! {
            p.wide { (effect) }
            label { span { "Type " strong { (name) } " to confirm" } input name="confirm" required; }
            div.actions { button.danger { "Delete " (kind) } }
        },
    )
}

/// A button that asks before it changes something.
pub(crate) fn button_with_question(
    visitor: &Visitor,
    path: &str,
    fields: &[(&str, &str)],
    text: &str,
    question: &str,
) -> Html {
    html! { span data-question=(question) { (button(visitor, path, fields, text)) } }
}

/// A button that changes something. A viewer gets none.
pub(crate) fn button(visitor: &Visitor, path: &str, fields: &[(&str, &str)], text: &str) -> Html {
    let content = html! {
        @for (name, value) in fields { input type="hidden" name=(name) value=(value); }
        button { (text) }
    };
    html! { @if visitor.acts_at_least_as(MemberRole::Developer) { (inline(visitor, path, content)) } }
}

/// A form within a line.
pub(crate) fn inline(visitor: &Visitor, path: &str, content: Html) -> Html {
    html! { form.inline method="post" action=(path) { (token_field(visitor)) (content) } }
}

/// A choice among values with their texts.
pub(crate) fn select<V: AsRef<str>, T: AsRef<str>>(
    name: &str,
    options: impl IntoIterator<Item = (V, T)>,
    chosen: &str,
) -> Html {
    html! {
        select name=(name) {
            @for (value, text) in options {
                option value=(value.as_ref()) selected[value.as_ref() == chosen] { (text.as_ref()) }
            }
        }
    }
}

/// HTML drops one line end after the tag, so a text that begins with an empty line needs another.
pub(crate) fn textarea(name: &str, rows: usize, text: &str) -> Html {
    html! { textarea.code name=(name) rows=(rows) spellcheck="false" autocapitalize="off" { "\n" (text) } }
}

fn token_field(visitor: &Visitor) -> Html {
    html! { input type="hidden" name="token" value=(visitor.token()) data-account=(visitor.caller.account); }
}
