//! The app to which a function belongs.
//!
//! The state keeps it as one [`Parent`]. The API's JSON and the commands *spell it out*, as `worker_of`, `accessory_of`, a label
//! or annotations, and so does the state below cluster version 20. Only this file translates between the two.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Environment, Function, Functions, Spec};
use crate::ids::FunctionName;

const WORKER_LABEL: &str = "muster/worker-of";
const SOURCE_LABEL: &str = "com.muster.connector.from";
const ALIAS_LABEL: &str = "com.muster.connector.alias";

/// What a spec claims. [`Functions::app_of`] and [`Functions::environment`] decide whether that counts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parent {
    pub app: FunctionName,
    pub kind: ChildKind,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChildKind {
    Worker,
    Accessory,
    /// With its name, such as `staging`.
    Environment(String),
    /// With the function that it stands in for: the app, or one of its environments.
    Preview(Option<String>),
}

/// Marks a generated function.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// Spells out [`ChildKind::Worker`].
    Worker(FunctionName),
    /// `from`: the broker's URL, without credentials and options. `alias`: that of the target, for people.
    Connector { from: String, alias: Option<String> },
}

impl Parent {
    pub(super) fn texts(&self) -> impl Iterator<Item = &String> {
        let text = match &self.kind {
            ChildKind::Worker | ChildKind::Accessory => None,
            ChildKind::Environment(name) => Some(name),
            ChildKind::Preview(original) => original.as_ref(),
        };
        text.into_iter()
    }
}

impl Purpose {
    /// Release 1.0 has stored it only in labels.
    pub fn from_labels(labels: &BTreeMap<String, String>) -> Option<Purpose> {
        match labels.get(SOURCE_LABEL).cloned() {
            Some(from) => Some(Purpose::Connector { from, alias: labels.get(ALIAS_LABEL).cloned() }),
            None => labels.get(WORKER_LABEL)?.parse().ok().map(Purpose::Worker),
        }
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
    pub fn parent(&self) -> Option<Cow<'_, Parent>> {
        self.app.parent.as_ref().map(Cow::Borrowed).or_else(|| self.spelled_parent().map(Cow::Owned))
    }

    /// The app, if the function is a child of this kind.
    pub fn parent_as(&self, kind: &ChildKind) -> Option<FunctionName> {
        self.parent().filter(|parent| parent.kind == *kind).map(|parent| parent.app.clone())
    }

    /// The URL that a connector reads.
    pub fn connector_source(&self) -> Option<String> {
        let Purpose::Connector { from, .. } = self.purpose()? else { return None };
        Some(from)
    }

    /// Whether it is the spec of a worker or of a connector.
    pub fn is_generated(&self) -> bool {
        self.parent_as(&ChildKind::Worker).is_some() || self.connector_source().is_some()
    }

    /// Makes it the spec of a function that is no environment or preview.
    pub fn detach_from_app(&mut self) {
        self.spell_out_parent();
        for key in [Environment::APP, Environment::NAME, Environment::PREVIEW_OF] {
            self.annotations.remove(key);
        }
    }

    /// The form that the API shows, and that it has deployed.
    #[must_use]
    pub fn spelled_out(&self) -> Spec {
        let mut spec = self.clone();
        spec.spell_out_parent();
        spec
    }

    /// Whether both are equal but for the form of their parent.
    pub fn is_same(&self, other: &Spec) -> bool {
        self.spelled_out() == other.spelled_out()
    }

    /// As [`is_same`](Self::is_same), but the commit may differ too. That is no reason to replace instances.
    pub(crate) fn is_equivalent(&self, other: &Spec) -> bool {
        let essence = |spec: &Spec| {
            let mut spec = spec.spelled_out();
            spec.app.purpose = spec.purpose();
            spec.app.commit = None;
            spec
        };
        essence(self) == essence(other)
    }

    /// Spells out that it is a worker of `app`.
    pub(super) fn mark_as_worker(&mut self, app: &FunctionName) {
        self.labels.insert(WORKER_LABEL.to_owned(), app.to_string());
        self.app.purpose = Some(Purpose::Worker(app.clone()));
    }

    fn purpose(&self) -> Option<Purpose> {
        self.app.purpose.clone().or_else(|| Purpose::from_labels(&self.labels))
    }

    fn spelled_parent(&self) -> Option<Parent> {
        if let Some(app) = self.app.accessory_of.clone() {
            return Some(Parent { app, kind: ChildKind::Accessory });
        }
        // A worker that a CLI has deployed has the annotations of its app.
        if let Some(Purpose::Worker(app)) = self.purpose() {
            return Some(Parent { app, kind: ChildKind::Worker });
        }
        let original = self.annotations.get(Environment::PREVIEW_OF);
        let app = self.annotations.get(Environment::APP).or(original)?.parse().ok()?;
        let name = self.annotations.get(Environment::NAME).cloned();
        let kind = name.map_or_else(|| ChildKind::Preview(original.cloned()), ChildKind::Environment);
        Some(Parent { app, kind })
    }

    fn spell_out_parent(&mut self) {
        let Some(Parent { app, kind }) = self.app.parent.take() else { return };
        let mut annotate = |key: &str, value| self.annotations.insert(key.to_owned(), value);
        match kind {
            ChildKind::Worker => self.app.purpose = Some(Purpose::Worker(app)),
            ChildKind::Accessory => self.app.accessory_of = Some(app),
            ChildKind::Environment(name) => {
                annotate(Environment::APP, app.to_string());
                annotate(Environment::NAME, name);
            }
            ChildKind::Preview(original) => {
                if original.as_deref() != Some(app.as_str()) {
                    annotate(Environment::APP, app.to_string());
                }
                if let Some(original) = original {
                    annotate(Environment::PREVIEW_OF, original);
                }
            }
        }
    }

    /// The form that the state keeps, unless it has that form. Labels stay, because users select functions by them.
    fn with_typed_parent(&self) -> Option<Spec> {
        let parent = self.parent().map(Cow::into_owned);
        let connector = self.purpose().filter(|purpose| matches!(purpose, Purpose::Connector { .. }));
        if parent == self.app.parent && connector == self.app.purpose {
            return None;
        }
        let mut spec = self.clone();
        let replaced: &[&str] = match parent.as_ref().map(|parent| &parent.kind) {
            Some(ChildKind::Environment(_)) => &[Environment::APP, Environment::NAME],
            Some(ChildKind::Preview(_)) => &[Environment::APP, Environment::PREVIEW_OF],
            _ => &[],
        };
        spec.annotations.retain(|key, _| !replaced.contains(&key.as_str()));
        spec.app.accessory_of = None;
        spec.app.purpose = connector;
        spec.app.parent = parent;
        Some(spec)
    }
}

impl Functions {
    /// Replaces what the versions of a function spell out by a [`Parent`].
    pub(crate) fn type_parents(&mut self, name: &FunctionName) {
        let Some(known) = self.by_name.get(name) else { return };
        let mut changed = None;
        for (at, version) in known.versions.iter().enumerate() {
            if let Some(spec) = version.spec.with_typed_parent() {
                changed.get_or_insert_with(|| Function::clone(known)).versions[at].spec = Arc::new(spec);
            }
        }
        if changed.is_some() {
            self.replace(name, changed);
        }
    }

    pub(crate) fn type_all_parents(&mut self) {
        for name in self.by_name.clone().keys() {
            self.type_parents(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::spec::tests::spec;
    use super::super::tests::put;
    use super::super::{Protocol, PutOutcome};
    use super::*;

    fn texts(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn each_spelling_becomes_a_parent_and_is_shown_as_before() {
        let shop = || "shop".parse::<FunctionName>().unwrap();
        let annotated = |pairs: &[(&str, &str)]| Spec { annotations: texts(pairs), ..spec() };
        let staging = [(Environment::APP, "shop"), (Environment::NAME, "staging"), ("own", "kept")];
        let mut worker = annotated(&staging);
        worker.mark_as_worker(&shop());
        let mut accessory = spec();
        accessory.app.accessory_of = Some(shop());
        for (spelled, kind) in [
            (worker, ChildKind::Worker),
            (accessory, ChildKind::Accessory),
            (annotated(&staging), ChildKind::Environment("staging".into())),
            (annotated(&[(Environment::PREVIEW_OF, "shop")]), ChildKind::Preview(Some("shop".into()))),
            (annotated(&[(Environment::APP, "shop")]), ChildKind::Preview(None)),
            (
                annotated(&[(Environment::APP, "shop"), (Environment::PREVIEW_OF, "shop-staging")]),
                ChildKind::Preview(Some("shop-staging".into())),
            ),
        ] {
            let typed = spelled.with_typed_parent().unwrap();
            assert_eq!(typed.app.parent, Some(Parent { app: shop(), kind }));
            assert_eq!(typed.parent(), spelled.parent());
            assert_eq!((&typed.app.purpose, &typed.app.accessory_of), (&None, &None));
            assert_eq!(typed.with_typed_parent(), None);
            assert_eq!(typed.spelled_out(), spelled);
            assert!(typed.is_same(&spelled) && !typed.is_same(&spec()));
        }
        for unrelated in [spec(), annotated(&[(Environment::APP, "no name")])] {
            assert_eq!(unrelated.parent(), None);
            assert_eq!(unrelated.with_typed_parent(), None);
        }
    }

    #[test]
    fn the_field_decides_and_labels_stand_in_for_it() {
        let worker = (Purpose::Worker("shop".parse().unwrap()), texts(&[(WORKER_LABEL, "shop")]));
        let connector = (
            Purpose::Connector { from: "mqtt://a/b".into(), alias: Some("live".into()) },
            texts(&[(SOURCE_LABEL, "mqtt://a/b"), (ALIAS_LABEL, "live")]),
        );
        assert!(!spec().is_generated());
        for ((own, labels), (_, other_labels)) in [(&worker, &connector), (&connector, &worker)] {
            let mut functions = Functions::default();
            let mut spec = Spec { labels: labels.clone(), protocol: Protocol::None, ..spec() };
            spec.background.events_to = "a".parse().ok();
            assert!(spec.is_generated());
            put(&mut functions, &spec, "root", 1, None, false);
            functions.type_all_parents();
            let stored = functions.get("f").unwrap().current().spec.spelled_out();
            assert_eq!((stored.app.purpose.as_ref(), &stored.labels), (Some(own), labels));
            assert_eq!(put(&mut functions, &spec, "root", 2, None, false), (1, PutOutcome::Unchanged));
            spec.app.purpose = Some(own.clone());
            assert_eq!(put(&mut functions, &spec, "root", 3, None, false), (1, PutOutcome::Unchanged));
            spec.labels = other_labels.clone();
            assert_eq!(spec.purpose().as_ref(), Some(own));
            assert_eq!(put(&mut functions, &spec, "root", 4, None, false), (2, PutOutcome::Changed));
        }
    }
}
