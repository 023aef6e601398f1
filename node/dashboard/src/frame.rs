//! The HTML document around each page.

use maud::{DOCTYPE, Markup, html};

/// Only a person who signed in has a `menu`, and gets the script that keeps pages up to date.
pub(crate) fn frame(title: &str, menu: Option<Markup>, content: Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) " · Muster" }
                link rel="icon" href="/ui/icon.svg";
                link rel="stylesheet" href="/ui/dashboard.css";
                @if menu.is_some() {
                    script src="/ui/dashboard.js" defer {}
                }
            }
            body {
                a.skip href="#content" { "Skip to the content" }
                header {
                    a.brand href="/ui/" { "Muster" }
                    @if let Some(menu) = menu { (menu) }
                }
                main #content { (content) }
            }
        }
    }
}
