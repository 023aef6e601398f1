//! The functions that a list names. Some may be deleted, or hidden from the visitor.

use std::collections::{BTreeMap, BTreeSet};

use http::StatusCode;
use maud::{Html, html};
use muster_api::Function;

use super::path_of;
use crate::failure::Failure;
use crate::forms::encoded;
use crate::visitor::Visitor;

pub(crate) struct Mentioned(BTreeMap<String, Result<Function, Failure>>);

impl Mentioned {
    /// Asks the API once for each name, so they should be those of one page.
    pub(crate) async fn read(visitor: &Visitor, names: BTreeSet<String>) -> Self {
        let mut functions = BTreeMap::new();
        for name in names {
            let function = visitor.get(&format!("/v1/functions/{}", encoded(&name))).await;
            functions.insert(name, function);
        }
        Mentioned(functions)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Function> {
        self.0.get(name)?.as_ref().ok()
    }

    pub(crate) fn is_deleted(&self, name: &str) -> bool {
        matches!(self.0.get(name), Some(Err(failure)) if failure.is(StatusCode::NOT_FOUND))
    }

    /// Only the name, if the visitor cannot open the function's page.
    pub(crate) fn link(&self, name: &str) -> Html {
        html! { @if self.get(name).is_some() { a href=(path_of(name)) { (name) } } @else { (name) } }
    }
}
