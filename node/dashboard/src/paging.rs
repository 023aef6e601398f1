//! Long lists are shown page by page.

use http::HeaderMap;
use http::header::LINK;
use maud::{Html, html};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::failure::Failure;
use crate::visitor::{Visitor, name};

/// The rows of a table.
pub(crate) const ROWS: usize = 200;
/// The items in one request of a list that is read as a whole.
pub(crate) const BATCH: usize = 10_000;

/// Where a page of the dashboard continues its list.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Position {
    after: String,
}

pub(crate) struct Page<T> {
    pub(crate) items: Vec<T>,
    /// The value of `after` for the next page.
    pub(crate) next: Option<String>,
}

impl Position {
    pub(crate) async fn read<T: DeserializeOwned>(
        &self,
        visitor: &Visitor,
        list: &str,
    ) -> Result<Page<T>, Failure> {
        let after = if self.after.is_empty() { "" } else { name(&self.after)? };
        visitor.get_page(list, ROWS, after).await
    }

    /// The page of a list that is in memory. The first one, if the item before it is gone.
    pub(crate) fn cut<'a, T>(&self, all: &'a [T], id: impl Fn(&T) -> &String) -> Page<&'a T> {
        let first = all.iter().position(|item| *id(item) == self.after).map_or(0, |last| last + 1);
        let items: Vec<&T> = all[first..].iter().take(ROWS).collect();
        let next = if first + ROWS < all.len() { items.last().map(|last| id(last).clone()) } else { None };
        Page { items, next }
    }

    /// Links to the first and the next page of the dashboard's `path`, as far as this is not that page.
    pub(crate) fn links<T>(&self, path: &str, page: &Page<T>) -> Html {
        links(!self.after.is_empty(), path, page.next.as_ref().map(|next| format!("{path}?after={next}")))
    }
}

pub(crate) fn links(is_later: bool, first: &str, next: Option<String>) -> Html {
    html! {
        @if is_later || next.is_some() {
            p.pager {
                @if is_later { a href=(first) { "First page" } " " }
                @if let Some(next) = next { a href=(next) rel="next" { "Next page" } }
            }
        }
    }
}

/// The position in the API's link to the next page.
pub(crate) fn next_position(headers: &HeaderMap) -> Option<String> {
    let (_, rest) = headers.get(LINK)?.to_str().ok()?.rsplit_once("&after=")?;
    Some(rest.split_once('>')?.0.to_owned())
}
