//! Marks the functions that the CLI generates: the workers of an app, and connectors.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Spec;
use crate::ids::FunctionName;
use crate::version::Version;

/// Below this cluster version, only labels can hold a [`Purpose`].
pub const PURPOSES_SINCE: Version = Version(11);
const WORKER_LABEL: &str = "muster/worker-of";
const SOURCE_LABEL: &str = "com.muster.connector.from";
const ALIAS_LABEL: &str = "com.muster.connector.alias";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// Of this app.
    Worker(FunctionName),
    /// `from`: the broker's URL, without credentials and options. `alias`: that of the target, for people.
    Connector { from: String, alias: Option<String> },
}

impl Purpose {
    /// For the specs of release 1.0 and its clients, which have no field for it.
    pub fn from_labels(labels: &BTreeMap<String, String>) -> Option<Purpose> {
        match labels.get(SOURCE_LABEL).cloned() {
            Some(from) => Some(Purpose::Connector { from, alias: labels.get(ALIAS_LABEL).cloned() }),
            None => labels.get(WORKER_LABEL)?.parse().ok().map(Purpose::Worker),
        }
    }

    /// What the clients and nodes of release 1.0 look for.
    pub fn labels(&self) -> BTreeMap<String, String> {
        let labels = match self.clone() {
            Purpose::Worker(app) => vec![(WORKER_LABEL, Some(app.to_string()))],
            Purpose::Connector { from, alias } => vec![(SOURCE_LABEL, Some(from)), (ALIAS_LABEL, alias)],
        };
        labels.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
    }

    pub(super) fn texts(&self) -> impl Iterator<Item = &String> {
        let texts = match self {
            Purpose::Worker(_) => [None, None],
            Purpose::Connector { from, alias } => [Some(from), alias.as_ref()],
        };
        texts.into_iter().flatten()
    }
}

impl Spec {
    pub fn purpose(&self) -> Option<Purpose> {
        self.app.purpose.clone().or_else(|| Purpose::from_labels(&self.labels))
    }

    /// Whether both are equal but for where they hold their purpose, and for their commit. Neither is a reason to replace instances.
    pub(crate) fn is_equivalent(&self, other: &Spec) -> bool {
        let stored = |spec: &Spec| {
            let mut stored = spec.clone();
            stored.app.purpose = spec.purpose();
            stored.app.commit = None;
            stored
        };
        stored(self) == stored(other)
    }
}

#[cfg(test)]
mod tests {
    use super::super::spec::tests::spec;
    use super::super::tests::put;
    use super::super::{Functions, Protocol, PutOutcome};
    use super::*;

    #[test]
    fn the_field_decides_and_labels_stand_in_for_it() {
        let worker = Purpose::Worker("shop".parse().unwrap());
        let connector = Purpose::Connector { from: "mqtt://a/b".into(), alias: Some("live".into()) };
        assert_eq!(spec().purpose(), None);
        for (own, other) in [(&worker, &connector), (&connector, &worker)] {
            let mut functions = Functions::default();
            let mut spec = Spec { labels: own.labels(), ..spec() };
            spec.protocol = Protocol::None;
            spec.background.events_to = "a".parse().ok();
            assert_eq!(spec.purpose().as_ref(), Some(own));
            put(&mut functions, &spec, "root", 1, None, false);
            spec.app.purpose = Some(own.clone());
            assert_eq!(put(&mut functions, &spec, "root", 2, None, false), (1, PutOutcome::Unchanged));
            spec.labels = other.labels();
            assert_eq!(spec.purpose().as_ref(), Some(own));
            assert_eq!(put(&mut functions, &spec, "root", 3, None, false), (2, PutOutcome::Changed));
        }
    }
}
