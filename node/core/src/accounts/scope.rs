//! What a limited key may do, of all that its account may. `state/scopes.rs` has the rules.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Action, Actions, Pattern};
use crate::ids::FunctionName;
use crate::rejection::Rejection;
use crate::secrets::SecretName;

/// Each request tries all of them.
pub const SCOPE_PATTERNS_MAX: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    pub patterns: Vec<Pattern>,
    pub actions: Actions,
}

impl Scope {
    pub fn matches(&self, function: &FunctionName) -> bool {
        self.patterns.iter().any(|pattern| pattern.matches(function.as_str()))
    }

    /// Whether a secret is named for one of its apps, as `shop.token` and `random.shop.KEY` are.
    pub fn names_secret(&self, secret: &SecretName) -> bool {
        let app = secret.without_origin().split_once('.').and_then(|(app, _)| FunctionName::new(app).ok());
        app.is_some_and(|app| self.matches(&app))
    }

    /// `what` completes "it may not …".
    pub fn refuse(&self, what: impl fmt::Display) -> Rejection {
        Rejection::Forbidden(format!("this key is limited to {self}, so it may not {what}"))
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = |action| if action == Action::Invoke { "invoking" } else { "managing" };
        let verbs: Vec<_> = self.actions.iter().map(verb).collect();
        let patterns: Vec<_> = self.patterns.iter().map(Pattern::as_str).collect();
        write!(f, "{} `{}`", verbs.join(" and "), patterns.join("`, `"))
    }
}
