//! Reads the reasons that were stored as one string, before [`PARTS_SINCE`](super::PARTS_SINCE).
//!
//! Until a cluster has that version, the planner's wording must stay what these functions find, because nodes of earlier
//! releases search for it too.

use super::ANOTHER_FUNCTION;
use crate::ids::FunctionName;
use crate::instances::DecidedAction;
use crate::private::{Clearance, HIDDEN};

pub(super) fn shown(
    text: &str,
    action: DecidedAction,
    clearance: Option<Clearance>,
    may_know: impl Fn(&FunctionName) -> bool,
) -> String {
    let is_known = |callee: &str| {
        FunctionName::new(callee.split_once(':').map_or(callee, |(name, _)| name))
            .is_ok_and(|name| may_know(&name))
    };
    match action {
        DecidedAction::Hold if clearance.is_none() => without_quote(text),
        DecidedAction::Launch { .. } | DecidedAction::Drain { .. } => match other_function(text) {
            Some(callee) if !is_known(callee) => text.replace(&format!("`{callee}`"), ANOTHER_FUNCTION),
            _ => text.to_owned(),
        },
        _ => text.to_owned(),
    }
}

pub(super) fn is_backlog(text: &str) -> bool {
    text.starts_with("a launch waits for the engine")
}

/// A hold quotes a failure after the word "failed" and the next colon.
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
    use crate::private::Private;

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
