//! Which events a function gets.

use serde::{Deserialize, Serialize};

use super::spec::check;
use crate::rejection::InvalidSpec;

/// Filters of one function.
pub(super) const FILTERS_MAX: usize = 20;
/// At the end of a pattern, it matches any suffix.
const ANY: char = '*';

/// Selects events whose attributes all match. An attribute without a text matches every event. A text that ends with `*`
/// matches all that begin like it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventFilter {
    pub source: Option<String>,
    pub kind: Option<String>,
    pub subject: Option<String>,
}

impl EventFilter {
    pub fn matches(&self, source: &str, kind: &str, subject: Option<&str>) -> bool {
        let is_match = |pattern: &Option<String>, text: Option<&str>| match (pattern, text) {
            (None, _) => true,
            (Some(pattern), text) => {
                let text = text.unwrap_or_default();
                pattern.strip_suffix(ANY).map_or(pattern == text, |start| text.starts_with(start))
            }
        };
        is_match(&self.source, Some(source))
            && is_match(&self.kind, Some(kind))
            && is_match(&self.subject, subject)
    }

    pub(super) fn validate(&self) -> Result<(), InvalidSpec> {
        check(
            self.texts().next().is_some(),
            "events",
            "each entry must have a `source`, a `type` or a `subject`",
        )?;
        let has_inner = self.texts().any(|text| text.trim_end_matches(ANY).contains(ANY));
        check(!has_inner, "events", "`*` is allowed only at the end of a string")
    }

    pub(super) fn texts(&self) -> impl Iterator<Item = &String> {
        [&self.source, &self.kind, &self.subject].into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_given_attributes_must_match() {
        let filter = |source: &str, kind: &str, subject: &str| {
            let given = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
            EventFilter { source: given(source), kind: given(kind), subject: given(subject) }
        };
        for (filter, subject, matches) in [
            (filter("/shop", "", ""), None, true),
            (filter("/shop", "order.created", ""), None, true),
            (filter("/shop", "order.*", ""), None, true),
            (filter("*", "", ""), None, true),
            (filter("/sho", "", ""), None, false),
            (filter("/shop", "order.deleted", ""), None, false),
            (filter("", "", "42"), None, false),
            (filter("", "", "42"), Some("42"), true),
            (filter("", "", "4*"), Some("42"), true),
        ] {
            assert_eq!(filter.matches("/shop", "order.created", subject), matches, "{filter:?}");
        }
        assert!(EventFilter::default().validate().is_err() && filter("a*b", "", "").validate().is_err());
    }
}
