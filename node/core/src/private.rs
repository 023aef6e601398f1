//! Text that only a function's managers may read, and the proof that a reader is one of them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ClusterState;
use crate::accounts::{Action, Right};
use crate::ids::{AccountName, FunctionName};
use crate::instances::{DecidedAction, Decision};
use crate::units::Timestamp;

const HIDDEN: &str = "only accounts that may manage the function can see the reason";

/// A reason that may quote a function's output. It has no `Display`, and is stored like a `String`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Private(String);

/// Proof that a reader may manage a function. Only [`ClusterState::clearance`] makes one.
#[derive(Clone, Copy, Debug)]
pub struct Clearance(());

impl Private {
    pub const EMPTY: Private = Private(String::new());

    pub fn reveal(&self, _: Clearance) -> &str {
        &self.0
    }

    /// The text. Without a clearance, what the node has `observed`, or else who can read it.
    pub fn shown(&self, clearance: Option<Clearance>, observed: Option<&str>) -> String {
        clearance.map(|clearance| self.reveal(clearance)).or(observed).unwrap_or(HIDDEN).to_owned()
    }

    /// What the text adds to `observed`, if anything.
    pub fn beyond(&self, observed: Option<&str>) -> Option<Private> {
        let rest = match observed.and_then(|observed| self.0.split_once(observed)) {
            Some(("", rest)) => rest.trim_start_matches(": "),
            Some(_) => "",
            None => &self.0,
        };
        (!rest.is_empty()).then(|| rest.into())
    }

    /// For the rules of this crate, which have no reader.
    pub(crate) fn text(&self) -> &str {
        &self.0
    }
}

impl From<String> for Private {
    fn from(text: String) -> Self {
        Private(text)
    }
}

impl From<&str> for Private {
    fn from(text: &str) -> Self {
        Private(text.to_owned())
    }
}

impl fmt::Debug for Private {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

impl ClusterState {
    /// For the private text of the function that has this name now.
    pub fn clearance(&self, reader: &AccountName, function: &FunctionName) -> Option<Clearance> {
        self.allows(reader, Action::Manage, function).then_some(Clearance(()))
    }

    /// The last transfer of a function, if it hides the earlier output from this reader.
    pub fn output_hidden_until(&self, reader: &AccountName, function: &FunctionName) -> Option<Timestamp> {
        self.references.transferred_at.get(function).copied().filter(|_| !self.accounts.is_admin(reader))
    }

    /// For text from the time `at`. Only admins may read that of a deleted function, or from before a transfer.
    pub fn clearance_at(
        &self,
        reader: &AccountName,
        function: &FunctionName,
        at: Timestamp,
    ) -> Option<Clearance> {
        let is_present = self.functions.get(function.as_str()).is_some_and(|found| found.created_at <= at);
        let is_own = is_present && self.output_hidden_until(reader, function) < Some(at);
        self.clearance(reader, function).filter(|_| is_own || self.accounts.is_admin(reader))
    }

    /// The reason of a decision, without the output and the names of functions that `reader` may not see.
    pub fn reason_for(&self, reader: Option<&AccountName>, at: Timestamp, decision: &Decision) -> String {
        let text = decision.reason.text();
        let clearance = reader.and_then(|reader| self.clearance_at(reader, &decision.function, at));
        match decision.action {
            DecidedAction::Hold if clearance.is_none() => without_quote(text),
            DecidedAction::Launch { .. } | DecidedAction::Drain { .. } => match other_function(text) {
                Some(callee) if !reader.is_some_and(|reader| self.may_know(reader, callee)) => {
                    text.replace(&format!("`{callee}`"), "another function")
                }
                _ => text.to_owned(),
            },
            _ => text.to_owned(),
        }
    }

    fn may_know(&self, reader: &AccountName, callee: &str) -> bool {
        let name = FunctionName::new(callee.split_once(':').map_or(callee, |(name, _)| name));
        let is_granted =
            |name| [Action::Invoke, Action::Manage].iter().any(|action| self.allows(reader, *action, &name));
        self.accounts.has(reader, Right::ReadFunctions) || name.is_ok_and(is_granted)
    }
}

/// In every release, a hold quotes a failure after the word "failed" and the next colon.
fn without_quote(text: &str) -> String {
    let colon = text.find("failed").and_then(|at| Some(at + text[at..].find(':')?));
    colon.map_or_else(|| text.to_owned(), |colon| format!("{}: {HIDDEN}", &text[..colon]))
}

/// The function that took or gave the room of an instance.
fn other_function(text: &str) -> Option<&str> {
    let taker = text.split_once("room for `").and_then(|(_, rest)| rest.split('`').next());
    taker.or_else(|| text.split_once("` gave the room")?.0.rsplit('`').next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holds_of_all_releases_lose_their_quote() {
        for own in [
            "3 launches in a row failed, waiting before the next",
            "3 launches in a row failed; the next one is delayed",
            "1 node lacks memory: need 128 MB; version 1 continues to serve, because version 2 failed to start",
        ] {
            let stored = format!("{own}: exited with code 1: hunter2 failed: hunter2");
            assert_eq!(without_quote(&stored), format!("{own}: {HIDDEN}"));
            assert_eq!(format!("{:?}", Private::from(stored)), "(hidden)");
        }
        assert_eq!(without_quote("1 node lacks memory: need 128 MB"), "1 node lacks memory: need 128 MB");
    }

    #[test]
    fn the_other_side_of_an_exchange_is_found() {
        for (text, other) in [
            ("idle, stopped to make room for `b:2`", Some("b:2")),
            ("below `min`; `b` gave the room, with a share of 3 against 1", Some("b")),
            ("below `min`; another account gave the room", None),
        ] {
            assert_eq!(other_function(text), other);
        }
    }
}
