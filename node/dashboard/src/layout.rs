//! What all pages share: the menu, buttons and tables, and how numbers and times are written.

use jiff::{SignedDuration, Timestamp};
use maud::{Markup, PreEscaped, Render, html};

use crate::frame::frame;
use crate::status::banner;
use crate::visitor::Visitor;

const PAGES: [(&str, &str); 5] = [
    ("/ui/", "Functions"),
    ("/ui/calls", "Async invocations"),
    ("/ui/nodes", "Nodes"),
    ("/ui/usage", "Usage"),
    ("/ui/accounts", "Accounts"),
];

/// A page for a person who signed in. `path`: the page in the menu.
pub(crate) async fn page(visitor: &Visitor, path: &str, title: &str, content: Markup) -> Markup {
    let menu = html! {
        nav aria-label="Pages" {
            @for (link, name) in PAGES {
                a href=(link) aria-current=[(link == path).then_some("page")] { (name) }
            }
        }
        @if let Some(account) = &visitor.account { span.quiet { (account) } }
        (button(visitor, "/ui/sign-out", &[], "Sign out"))
    };
    let banner = banner(visitor).await;
    frame(title, Some(menu), html! { (banner) (content) })
}

/// A button that asks before it changes something.
pub(crate) fn button_with_question(
    visitor: &Visitor,
    path: &str,
    fields: &[(&str, &str)],
    text: &str,
    question: &str,
) -> Markup {
    html! { span data-question=(question) { (button(visitor, path, fields, text)) } }
}

/// A button that changes something.
pub(crate) fn button(visitor: &Visitor, path: &str, fields: &[(&str, &str)], text: &str) -> Markup {
    html! {
        form.inline method="post" action=(path) {
            (token_field(visitor))
            @for (name, value) in fields { input type="hidden" name=(name) value=(value); }
            button { (text) }
        }
    }
}

pub(crate) fn token_field(visitor: &Visitor) -> Markup {
    html! { input type="hidden" name="token" value=(visitor.token()); }
}

/// A part of the page that is replaced when it changes. The id must be unique.
pub(crate) fn live(id: &str, content: impl Render) -> Markup {
    html! { div id=(id) data-live { (content) } }
}

/// A table that scrolls by itself on narrow screens.
pub(crate) fn table(caption: &str, columns: &[&str], rows: Vec<Markup>, if_empty: &str) -> Markup {
    html! {
        @if rows.is_empty() {
            p.quiet { (if_empty) }
        } @else {
            div.table role="region" aria-label=(caption) tabindex="0" {
                table {
                    thead { tr { @for column in columns { th scope="col" { (column) } } } }
                    tbody { @for row in &rows { tr { (row) } } }
                }
            }
        }
    }
}

/// A state as a colored label.
pub(crate) fn badge(state: &str) -> Markup {
    let kind = match state {
        "ready" | "ok" | "current" | "succeeded" | "leader" => "good",
        "dead" | "failed" | "failing" | "down" | "silent" | "blocked" | "crash_loop" => "bad",
        _ => "plain",
    };
    html! { span.badge.(kind) { (state.replace('_', " ")) } }
}

/// A time of the API, to the second.
pub(crate) fn time(text: &str) -> Markup {
    let shown = text.get(..19).map_or_else(|| text.to_owned(), |second| second.replace('T', " "));
    html! { time datetime=(text) title="UTC" { (shown) } }
}

pub(crate) fn duration(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..60_000 => format!("{}.{} s", ms / 1_000, ms % 1_000 / 100),
        60_000..3_600_000 => format!("{} min {} s", ms / 60_000, ms / 1_000 % 60),
        _ => format!("{} h {} min", ms / 3_600_000, ms / 60_000 % 60),
    }
}

/// Groups the digits of a number: 1 234 567.
pub(crate) fn number(value: u64) -> String {
    let digits = value.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push('\u{202f}');
        }
        text.push(digit);
    }
    text
}

pub(crate) fn percent(part: u64, whole: u64) -> String {
    match whole {
        0 => "–".to_owned(),
        _ => format!("{:.1} %", part as f64 * 100.0 / whole as f64),
    }
}

/// The time of some hours ago, as the API takes it.
pub(crate) fn hours_ago(hours: i64) -> String {
    (Timestamp::now() - SignedDuration::from_hours(hours)).strftime("%Y-%m-%dT%H:00:00Z").to_string()
}

/// Bars over time. Each has a label, a value, and the value as text.
pub(crate) fn bars(title: &str, values: &[(String, u64, String)]) -> Markup {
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
pub(crate) fn meter(label: &str, part: u64, whole: u64) -> Markup {
    html! { meter min="0" max=(whole.max(1)) value=(part) aria-label=(label) {} }
}

/// Shown between parts of one line.
pub(crate) const DOT: PreEscaped<&str> = PreEscaped(" · ");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_durations_and_percentages_are_formatted() {
        assert_eq!(
            [0, 12, 1_234, 1_234_567].map(number),
            ["0", "12", "1\u{202f}234", "1\u{202f}234\u{202f}567"]
        );
        assert_eq!(
            [999, 1_250, 61_000, 7_260_000].map(duration),
            ["999 ms", "1.2 s", "1 min 1 s", "2 h 1 min"]
        );
        assert_eq!((percent(1, 8), percent(0, 0)), ("12.5 %".to_owned(), "–".to_owned()));
    }
}
