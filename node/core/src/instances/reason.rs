//! The reason of a [decision](super::Decision), in parts whose types say who may read them.

mod flat;

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use super::DecidedAction;
use crate::functions::Callee;
use crate::ids::FunctionName;
use crate::layout::Since;
use crate::private::{Clearance, HIDDEN, Private};
use crate::version::Version;

/// From this cluster version on, a reason is stored in parts.
const PARTS_SINCE: Version = Version(11);
const ANOTHER_FUNCTION: &str = "another function";

/// A reason that is being put together. One that is made from a string is public.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reason(Vec<ReasonPart>);

/// A reason as the cluster stores it. Read it through [`reason_for`](crate::ClusterState::reason_for).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredReason {
    /// The whole text, if there are no parts.
    reason: Private,
    #[serde(with = "Since::<11>")]
    parts: Vec<ReasonPart>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ReasonPart {
    Text(String),
    /// Why a launch failed. For a reader without a clearance, the reason ends here.
    Quote(Private),
    /// The function that took or gave the room of an instance.
    Function(Callee),
    /// Public text about the [backlog](crate::load::launches) of a host.
    Backlog(String),
}

impl Reason {
    /// The form that all members of a cluster at this version can read.
    pub fn stored(self, version: Version) -> StoredReason {
        if version >= PARTS_SINCE {
            return StoredReason { reason: Private::EMPTY, parts: self.0 };
        }
        StoredReason { reason: join(&self.0, true, |_| true).into(), parts: Vec::new() }
    }

    #[must_use]
    pub(crate) fn and(mut self, rest: impl Into<Reason>) -> Reason {
        self.0.extend(rest.into().0);
        self
    }
}

impl From<ReasonPart> for Reason {
    fn from(part: ReasonPart) -> Self {
        Reason(vec![part])
    }
}

impl From<String> for Reason {
    fn from(text: String) -> Self {
        ReasonPart::Text(text).into()
    }
}

impl From<&str> for Reason {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl StoredReason {
    pub(crate) fn shown(
        &self,
        action: DecidedAction,
        clearance: Option<Clearance>,
        may_know: impl Fn(&FunctionName) -> bool,
    ) -> String {
        join(&self.parts(action), clearance.is_some(), may_know)
    }

    pub(crate) fn is_backlog(&self) -> bool {
        matches!(self.parts(DecidedAction::Hold).first(), Some(ReasonPart::Backlog(_)))
    }

    /// Stores a reason of release 1.0 in parts.
    pub(super) fn split(&mut self, action: DecidedAction) {
        self.parts = self.parts(action).into_owned();
        self.reason = Private::EMPTY;
    }

    fn parts(&self, action: DecidedAction) -> Cow<'_, [ReasonPart]> {
        match self.parts.as_slice() {
            [] => flat::split(self.reason.text(), action).into(),
            parts => parts.into(),
        }
    }

    #[cfg(test)]
    pub(crate) fn text(&self) -> String {
        self.reason.text().to_owned() + &join(&self.parts, true, |_| true)
    }
}

fn join(parts: &[ReasonPart], with_quotes: bool, may_know: impl Fn(&FunctionName) -> bool) -> String {
    let mut text = String::new();
    for part in parts {
        match part {
            ReasonPart::Text(words) | ReasonPart::Backlog(words) => text += words,
            ReasonPart::Quote(quote) if with_quotes => text += quote.text(),
            ReasonPart::Quote(_) => return text + HIDDEN,
            ReasonPart::Function(callee) if may_know(&callee.function) => text += &format!("`{callee}`"),
            ReasonPart::Function(_) => text += ANOTHER_FUNCTION,
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout;

    #[test]
    fn parts_are_hidden_by_their_type_and_not_by_their_words() {
        let other = Callee { function: "b".parse().unwrap(), version: Some(2), tenant: None };
        let quote = ReasonPart::Quote("hunter2".into());
        for (reason, whole, public) in [
            (
                Reason::from("crashed: ").and(quote).and("."),
                "crashed: hunter2.",
                &*format!("crashed: {HIDDEN}"),
            ),
            (Reason::from("for ").and(ReasonPart::Function(other)), "for `b:2`", "for another function"),
            (Reason::from("`failed-jobs`: no room"), "`failed-jobs`: no room", "`failed-jobs`: no room"),
        ] {
            let [old, new] = [Version(10), Version(11)].map(|version| reason.clone().stored(version));
            assert_eq!(new.shown(DecidedAction::Hold, None, |_| false), public);
            assert_eq!([old.text(), new.text()], [whole; 2]);
            assert_eq!([&old, &new].map(layout::needed_for), [Version(1), Version(11)]);
            assert!(!format!("{reason:?} {old:?} {new:?}").contains("hunter2"));
        }
    }

    #[test]
    fn only_old_backlogs_are_recognized_by_their_words() {
        let words = || "a launch waits for the engine of node 1".to_owned();
        for (part, version, is_backlog) in [
            (ReasonPart::Backlog(words()), 10, true),
            (ReasonPart::Text("no room".into()), 10, false),
            (ReasonPart::Backlog("other words".into()), 11, true),
            (ReasonPart::Text(words()), 11, false),
        ] {
            let stored = Reason::from(part).stored(Version(version));
            assert_eq!(stored.is_backlog(), is_backlog, "{stored:?}");
        }
    }
}
