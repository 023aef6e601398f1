//! What all pages share: the menu, tables and labels.

use maud::{Html, ToHtml, html};
use muster_api::MemberRole;

use crate::forms::inline;
use crate::frame::frame;
use crate::status::banner;
use crate::teams::switcher;
use crate::visitor::Visitor;
use crate::{audit, events};

/// A page for a person who signed in. `path`: the page in the menu.
pub(crate) async fn page(visitor: &Visitor, path: &str, title: &str, content: Html) -> Html {
    let pages = [
        ("/ui/", "Overview", true),
        ("/ui/calls", "Async invocations", true),
        (events::PATH, "Events", !visitor.is_customer()),
        ("/ui/nodes", "Nodes", visitor.sees_all()),
        ("/ui/secrets", "Secrets", visitor.caller.may_deploy),
        ("/ui/usage", "Usage", true),
        ("/ui/statements", "Statements", true),
        ("/ui/accounts", "Accounts", !visitor.is_customer()),
        (audit::PATH, "Audit log", !visitor.is_customer() && visitor.acts_at_least_as(MemberRole::Manager)),
    ];
    let menu = html! {
        nav aria-label="Pages" {
            @for (link, name, _) in pages.into_iter().filter(|(.., is_offered)| *is_offered) {
                a href=(link) aria-current=[(link == path).then_some("page")] { (name) }
            }
        }
        (switcher(visitor))
        (inline(visitor, "/ui/sign-out", html! { button { "Sign out" } }))
    };
    let banner = banner(visitor).await;
    frame(title, Some(menu), html! { (banner) (content) })
}

/// A part of the page that is replaced when it changes. The id must be unique. Fields that people fill in belong outside.
pub(crate) fn live(id: &str, content: impl ToHtml) -> Html {
    html! { div id=(id) data-live { (content) } }
}

/// On narrow screens, each row becomes a card.
pub(crate) fn table(caption: &str, columns: &[&str], rows: Vec<Html>, if_empty: &str) -> Html {
    html! {
        @if rows.is_empty() {
            p.empty { (if_empty) }
        } @else {
            div.table role="region" aria-label=(caption) tabindex="0" {
                table {
                    thead { tr { @for column in columns { th scope="col" { (column) } } } }
                    tbody { @for row in &rows { tr { (labeled(row, columns)) } } }
                }
            }
        }
    }
}

/// Gives each `td` of a row the name of its column, which a card shows. Text is escaped, so `<td` always begins a cell.
fn labeled(row: &Html, columns: &[&str]) -> Html {
    let row = row.clone().into_string();
    let mut parts = row.split("<td");
    let mut text = parts.next().unwrap_or_default().to_owned();
    let cells: Vec<&str> = parts.collect();
    for (cell, column) in cells.iter().zip(&columns[columns.len().saturating_sub(cells.len())..]) {
        text.push_str(&format!("<td data-label=\"{}\"{cell}", column.to_html().into_string()));
    }
    Html::from_already_escaped(text)
}

/// A figure in a `dl.cards`.
pub(crate) fn card(title: &str, value: impl ToHtml) -> Html {
    html! { div { dt { (title) } dd { (value) } } }
}

/// A text with a button that copies it.
pub(crate) fn copyable(label: &str, text: &str) -> Html {
    html! { div.copyable { span.quiet { (label) } code { (text) } button type="button" data-copy { "Copy" } } }
}

/// A message, with code in place of its backticks.
pub(crate) fn message(text: &str) -> Html {
    html! {
        @for (at, part) in text.split('`').enumerate() {
            @if at % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

/// A state as a colored label.
pub(crate) fn badge(state: &str) -> Html {
    let kind = match state {
        "ready" | "ok" | "current" | "succeeded" | "leader" | "closed" | "awake" | "resolved" => "good",
        "dead" | "failed" | "failing" | "down" | "silent" | "blocked" | "stranded" => "bad",
        "crash_loop" | "release_failed" | "jobs_failing" | "requests_failing" | "not_running" => "bad",
        "problem" | "failure" => "bad",
        "degraded" | "draining" | "retrying" | "slower" | "public" | "partly_public" | "orphaned" => "warn",
        _ => "plain",
    };
    html! { span.badge.(kind) { (state.replace('_', " ")) } }
}

/// A time of the API, to the second.
pub(crate) fn time(text: &str) -> Html {
    let shown = text.get(..19).map_or_else(|| text.to_owned(), |second| second.replace('T', " "));
    html! { time datetime=(text) title="UTC" { (shown) } }
}

/// Bars over time. Each has a label, a value, and the value as text.
pub(crate) fn bars(title: &str, values: &[(String, u64, String)]) -> Html {
    const HEIGHT: u64 = 60;
    let most = values.iter().map(|(_, value, _)| *value).max().unwrap_or_default().max(1);
    let width = 10 * values.len();
    html! {
        figure {
            figcaption {
                (title)
                @if let Some((.., shown)) = values.iter().find(|(_, value, _)| *value == most) { ", up to " (shown) }
            }
            svg.bars viewBox={ "0 0 " (width) " " (HEIGHT) } preserveAspectRatio="none" role="img" aria-label=(title) {
                @for (index, (label, value, shown)) in values.iter().enumerate() {
                    @let height = (value * HEIGHT).div_ceil(most);
                    rect x=(10 * index + 1) y=(HEIGHT - height) width="8" height=(height) {
                        title { (label) ": " (shown) }
                    }
                }
            }
            div.axis {
                span { (values.first().map_or("", |(label, ..)| label)) }
                span { (values.last().map_or("", |(label, ..)| label)) }
            }
        }
    }
}

/// A share of a whole as a bar.
pub(crate) fn meter(label: &str, part: u64, whole: u64) -> Html {
    html! { meter min="0" max=(whole.max(1)) value=(part) aria-label=(label) {} }
}

/// Shown between parts of one line.
pub(crate) const DOT: &str = " · ";
