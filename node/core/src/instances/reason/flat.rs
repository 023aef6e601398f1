//! Splits the reasons that were stored as one string, before [`PARTS_SINCE`](super::PARTS_SINCE).

use super::{ANOTHER_FUNCTION, ReasonPart};
use crate::functions::Callee;
use crate::instances::DecidedAction;

pub(super) fn split(text: &str, action: DecidedAction) -> Vec<ReasonPart> {
    match (action, other_function(text)) {
        (DecidedAction::Hold, _) => of_hold(text),
        (DecidedAction::Launch { .. } | DecidedAction::Drain { .. }, Some(other)) => {
            let name = callee(other).map_or(ReasonPart::Text(ANOTHER_FUNCTION.into()), ReasonPart::Function);
            let quoted = format!("`{other}`");
            let parts = text.split(&quoted).flat_map(|words| [name.clone(), ReasonPart::Text(words.into())]);
            parts.skip(1).collect()
        }
        _ => vec![ReasonPart::Text(text.into())],
    }
}

/// A hold quotes a failure after the word "failed" and the next colon.
fn of_hold(text: &str) -> Vec<ReasonPart> {
    let is_backlog = text.starts_with("a launch waits for the engine");
    let public = if is_backlog { ReasonPart::Backlog } else { ReasonPart::Text };
    let Some(colon) = text.find("failed").and_then(|at| Some(at + text[at..].find(':')?)) else {
        return vec![public(text.into())];
    };
    vec![public(format!("{}: ", &text[..colon])), ReasonPart::Quote(text[colon + 1..].trim_start().into())]
}

/// The function that took or gave the room of an instance.
fn other_function(text: &str) -> Option<&str> {
    let taker = text.split_once("room for `").and_then(|(_, rest)| rest.split('`').next());
    taker.or_else(|| text.split_once("` gave the room")?.0.rsplit('`').next())
}

fn callee(text: &str) -> Option<Callee> {
    let mut words = text.split(':');
    let function = words.next()?.parse().ok()?;
    Some(Callee { function, version: words.next().and_then(|number| number.parse().ok()), tenant: None })
}

#[cfg(test)]
mod tests {
    use super::super::join;
    use super::*;
    use crate::private::{HIDDEN, Private};

    fn without_quote(text: &str) -> String {
        let parts = split(text, DecidedAction::Hold);
        assert_eq!(join(&parts, true, |_| true), text);
        join(&parts, false, |_| true)
    }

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
