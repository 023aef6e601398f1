//! Settings of a function, a version or an alias that are in no spec, so that changing them makes no version.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::spec::{SPEC_OVERHEAD, TEXT_OVERHEAD, check, within};
use super::{Alias, Background, Cors, Function, INSTANCES_MAX, InvalidSpec, SPEC_TEXT_MAX, Version};
use crate::calls::CallKind;
use crate::ids::{AliasName, ChangeId};

/// Published versions of one function. Requests search its list of versions, and each change copies it.
pub const PUBLISHED_MAX: usize = 500;
/// No browser remembers a preflight response for longer.
const CORS_MAX_AGE_MAX_S: u64 = 86_400;
const ANNOTATIONS_MAX: u64 = 64;
/// How [`Qualifier::Function`] is written. No alias can have this name.
const WHOLE: &str = "$LATEST";

/// What has [`Settings`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Qualifier {
    /// The function, when it is invoked without a version or an alias.
    Function,
    Version(u64),
    Alias(AliasName),
}

/// A version that has settings, even the default ones, is *published*: it is kept until it is deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    pub description: String,
    /// Of an alias: the version that keeps the requests when a split ends.
    pub primary: Option<u64>,
    /// Of an alias: whether it moves to each new version.
    pub follows_current: bool,
    /// The requests that instances are kept for even when idle. An alias divides them by its weights.
    pub provisioned: u32,
    /// `None`: as the spec says. So for `cors` and `background`.
    pub public: Option<bool>,
    pub cors: Option<Cors>,
    /// How long browsers remember a preflight response. `None`: the gateway's default.
    pub cors_max_age_s: Option<u32>,
    /// Only the retries, the maximum age and the destinations apply.
    pub background: Option<Background>,
    pub annotations: BTreeMap<String, String>,
}

/// All settings of one function.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Qualified {
    pub(super) settings: BTreeMap<Qualifier, Arc<Settings>>,
    /// The number of edits so far.
    pub(super) edits: u64,
    pub(super) last_edit: Option<ChangeId>,
}

impl Qualifier {
    /// Parses `$LATEST`, a number or the name of an alias.
    pub fn parse(text: &str) -> Option<Qualifier> {
        match text.parse() {
            Ok(number) => Some(Qualifier::Version(number)),
            Err(_) if text == WHOLE => Some(Qualifier::Function),
            Err(_) => AliasName::new(text).ok().map(Qualifier::Alias),
        }
    }
}

impl fmt::Display for Qualifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Qualifier::Function => f.write_str(WHOLE),
            Qualifier::Version(number) => write!(f, "{number}"),
            Qualifier::Alias(name) => write!(f, "{name}"),
        }
    }
}

impl Settings {
    pub(super) fn validate(&self, of: &Qualifier) -> Result<(), InvalidSpec> {
        let is_alias = matches!(of, Qualifier::Alias(_));
        check(is_alias || self.primary.is_none(), "primary", "is only for aliases")?;
        check(is_alias || !self.follows_current, "follows_current", "is only for aliases")?;
        let overrides = self.public.is_some() || self.cors.is_some() || self.background.is_some();
        check(
            *of != Qualifier::Function || !overrides && self.provisioned == 0,
            WHOLE,
            "`provisioned`, `public`, `cors` and `background` are only for versions and aliases: change the spec",
        )?;
        within("provisioned", self.provisioned.into(), 0, INSTANCES_MAX.into())?;
        within("cors_max_age_s", self.cors_max_age_s.unwrap_or(0).into(), 0, CORS_MAX_AGE_MAX_S)?;
        within("annotations", self.annotations.len() as u64, 0, ANNOTATIONS_MAX)?;
        self.cors.iter().try_for_each(Cors::validate)?;
        self.background.iter().try_for_each(Background::validate)?;
        check(self.text_bytes() <= SPEC_TEXT_MAX, "settings", "all strings together must have at most 24 KiB")
    }

    fn texts(&self) -> impl Iterator<Item = &String> {
        let annotations = self.annotations.iter().flat_map(|(name, value)| [name, value]);
        self.cors.iter().flat_map(Cors::texts).chain(annotations)
    }

    fn text_bytes(&self) -> usize {
        let background = self.background.as_ref().map_or(0, Background::text_bytes);
        self.description.len() + background + self.texts().map(String::len).sum::<usize>()
    }

    /// As [`Spec::weight`](super::Spec::weight).
    pub(super) fn weight(&self) -> u64 {
        SPEC_OVERHEAD + self.text_bytes() as u64 + self.texts().count() as u64 * TEXT_OVERHEAD
    }
}

impl Function {
    /// Rises with each new version and each edit, and when writes were lost.
    pub fn revision(&self) -> u64 {
        let edits = self.qualified.as_ref().map_or(0, |qualified| qualified.edits);
        self.current().number + self.skipped_numbers + edits
    }

    pub fn all_settings(&self) -> impl Iterator<Item = (&Qualifier, &Settings)> {
        let all = self.qualified.iter().flat_map(|qualified| &qualified.settings);
        all.map(|(qualifier, settings)| (qualifier, &**settings))
    }

    pub fn settings(&self, of: &Qualifier) -> Option<&Settings> {
        self.qualified.as_ref()?.settings.get(of).map(|settings| &**settings)
    }

    /// The settings for the text after the colon in a request's path. `None`: there is no colon.
    pub fn settings_named(&self, qualifier: Option<&str>) -> Option<&Settings> {
        // Most functions have none, and parsing allocates.
        self.qualified.as_ref()?;
        match qualifier {
            Some(text) => self.settings(&Qualifier::parse(text)?),
            None => self.settings(&Qualifier::Function),
        }
    }

    pub fn is_published(&self, version: u64) -> bool {
        self.settings(&Qualifier::Version(version)).is_some()
    }

    /// Whether anyone may invoke the version by its own setting, or through an alias with such a setting.
    pub fn has_public_qualifier(&self, version: u64) -> bool {
        self.settings(&Qualifier::Version(version)).is_some_and(|own| own.public == Some(true))
            || self.alias_settings().any(|(alias, settings)| {
                settings.public == Some(true) && alias.weights.contains_key(&version)
            })
    }

    /// The retries, maximum age and destinations for an async invocation.
    pub fn background_for(&self, kind: &CallKind) -> &Background {
        let own = match kind {
            CallKind::Qualified(qualifier) | CallKind::Message(Some(qualifier)) => {
                self.settings(qualifier).and_then(|own| own.background.as_ref())
            }
            _ => None,
        };
        own.unwrap_or(&self.current().spec.background)
    }

    /// The instances of a version that are kept for its own provisioned requests and for those of aliases.
    pub fn provisioned_instances(&self, version: &Version) -> u32 {
        let own = self.settings(&Qualifier::Version(version.number)).map_or(0, |own| own.provisioned);
        let shares =
            self.alias_settings().map(|(alias, own)| alias.share_of(own.provisioned, version.number));
        (own + shares.sum::<u32>()).div_ceil(version.spec.concurrency).min(INSTANCES_MAX)
    }

    /// The versions that have provisioned requests of their own.
    pub(crate) fn provisioned_versions(&self) -> impl Iterator<Item = u64> {
        self.all_settings().filter_map(|(qualifier, settings)| match qualifier {
            Qualifier::Version(number) if settings.provisioned > 0 => Some(*number),
            _ => None,
        })
    }

    /// Moves the aliases that follow the current version to it.
    pub(super) fn follow_current(&mut self) {
        let current = self.current().number;
        let Some(qualified) = &self.qualified else { return };
        for (name, alias) in &mut self.aliases {
            if qualified.settings.get(&Qualifier::Alias(name.clone())).is_some_and(|own| own.follows_current)
            {
                alias.weights = BTreeMap::from([(current, 1)]);
            }
        }
    }

    /// After new weights, the alias has no primary version until its settings name one again.
    pub(super) fn forget_primary(&mut self, alias: &AliasName) {
        let qualifier = Qualifier::Alias(alias.clone());
        if let Some(settings) = self.settings(&qualifier) {
            let settings = Settings { primary: None, follows_current: false, ..settings.clone() };
            self.qualified_mut().settings.insert(qualifier, Arc::new(settings));
        }
    }

    pub(super) fn remove_settings(&mut self, of: &Qualifier) {
        if self.settings(of).is_some() {
            self.qualified_mut().settings.remove(of);
            self.qualified_mut().edits += 1;
        }
    }

    /// Only from cluster version 7 on, because the function is then stored with a field of that version.
    pub(super) fn qualified_mut(&mut self) -> &mut Qualified {
        Arc::make_mut(self.qualified.get_or_insert_default())
    }

    fn alias_settings(&self) -> impl Iterator<Item = (&Alias, &Settings)> {
        // Aliases sort after the versions, of which there may be hundreds.
        let last_first = self.qualified.iter().flat_map(|qualified| qualified.settings.iter().rev());
        last_first.map_while(|(qualifier, settings)| match qualifier {
            Qualifier::Alias(name) => Some((self.aliases.get(name)?, &**settings)),
            _ => None,
        })
    }
}
