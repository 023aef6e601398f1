//! The HTML document around each page.

use maud::{DOCTYPE, Html, html};

use crate::assets::{self, SCRIPTS};

/// Only a person who signed in has a `menu`, and gets the scripts.
pub(crate) fn frame(title: &str, menu: Option<Html>, content: Html) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) " · Muster" }
                link rel="icon" href=(assets::path("icon.svg"));
                link rel="stylesheet" href=(assets::path("dashboard.css"));
                @if menu.is_some() {
                    @for name in SCRIPTS { script type="module" src=(assets::path(name)) {} }
                }
            }
            body {
                a.skip href="#content" { "Skip to the content" }
                header {
                    a.brand href="/ui/" { img src=(assets::path("icon.svg")) alt="" width="22" height="22"; "Muster" }
                    @if let Some(menu) = menu { (menu) }
                }
                main #content { (content) }
            }
        }
    }
}
