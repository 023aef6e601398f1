//! Changes a function's spec, aliases and settings in one step, and deletes versions.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::spec::check;
use super::{
    Alias, Background, Function, Functions, PUBLISHED_MAX, PinnedImage, Qualifier, ScalingPolicy, Settings,
    Spec,
};
use crate::accounts::{self, Limits};
use crate::ids::{AccountName, AliasName, ChangeId, FunctionName};
use crate::rejection::{Rejection, ResourceKind};
use crate::units::Timestamp;

/// Changes that are made together or not at all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edit {
    /// The [revision](Function::revision) that the sender has read.
    pub if_revision: u64,
    pub spec: Option<SpecEdit>,
    /// Created or replaced.
    pub aliases: BTreeMap<AliasName, Alias>,
    /// Created or replaced.
    pub settings: BTreeMap<Qualifier, Settings>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpecEdit {
    /// As [`Command::Put`](super::Command::Put).
    Deploy { spec: Box<Spec>, image: Option<PinnedImage> },
    /// Changes the current version itself, in fields that its instances do not depend on.
    Amend { spec: Box<Spec> },
}

impl Function {
    pub(crate) fn was_last_edited_by(&self, change: ChangeId) -> bool {
        self.qualified.as_ref().is_some_and(|qualified| qualified.last_edit == Some(change))
    }

    /// Whether someone may have lost access that was public in `before`.
    pub(crate) fn is_less_public_than(&self, before: &Function) -> bool {
        let is_public = |function: &Function, qualifier: &Qualifier| {
            let own = function.settings(qualifier).and_then(|settings| settings.public);
            own.unwrap_or(function.current().spec.public)
        };
        let qualifiers = self.all_settings().chain(before.all_settings()).map(|(qualifier, _)| qualifier);
        qualifiers
            .chain([&Qualifier::Function])
            .any(|qualifier| is_public(before, qualifier) && !is_public(self, qualifier))
            || self.has_closed_access()
            || !before.current().spec.traffic.public_paths.is_empty()
    }

    fn settings_weight(&self) -> u64 {
        self.all_settings().map(|(_, settings)| settings.weight()).sum()
    }

    /// The size of all kept versions and their settings, as limits count it.
    pub(super) fn weight(&self) -> u64 {
        self.versions.iter().map(|version| version.spec.weight()).sum::<u64>() + self.settings_weight()
    }

    fn amend(&mut self, spec: &Spec) -> Result<(), Rejection> {
        spec.validate().map_err(Rejection::Invalid)?;
        let spec = &spec.spelled_out();
        let current = self.versions.last_mut().expect("a function has at least one version");
        let Background { retry, max_age, on_success, on_failure, .. } = (*spec.background).clone();
        let background =
            Background { retry, max_age, on_success, on_failure, ..(*current.spec.background).clone() };
        let amended = Spec {
            labels: spec.labels.clone(),
            annotations: spec.annotations.clone(),
            rate: spec.rate,
            public: spec.public,
            cors: spec.cors.clone(),
            background: Box::new(background),
            scaling: ScalingPolicy {
                min: spec.scaling.min,
                max: spec.scaling.max,
                ..current.spec.scaling.clone()
            },
            ..current.spec.spelled_out()
        };
        let problem = "without a new version, only `labels`, `annotations`, `rate`, `public`, `cors`, `retry`, `on_success`, \
                       `on_failure`, `background.max_age_ms`, `scaling.min` and `scaling.max` can change";
        check(amended == *spec, "spec", problem).map_err(Rejection::Invalid)?;
        current.spec = Arc::new(amended);
        Ok(())
    }

    fn set_settings(
        &mut self,
        name: &FunctionName,
        of: &Qualifier,
        settings: &Settings,
    ) -> Result<(), Rejection> {
        settings.validate(of).map_err(Rejection::Invalid)?;
        match of {
            Qualifier::Function => {}
            Qualifier::Version(number) => self.find_version(name, *number).map(drop)?,
            Qualifier::Alias(alias) => {
                let missing = || Rejection::missing(ResourceKind::Alias, format_args!("{name}:{alias}"));
                let weights = &self.aliases.get(alias).ok_or_else(missing)?.weights;
                let is_named = settings.primary.is_none_or(|version| weights.contains_key(&version));
                check(is_named, "primary", "must be a version of the alias").map_err(Rejection::Invalid)?;
            }
        }
        self.qualified_mut().settings.insert(of.clone(), Arc::new(settings.clone()));
        Ok(())
    }
}

impl Functions {
    /// Applies all of an edit but [`SpecEdit::Deploy`]. `accountable`: the account that replaces the deployer of the current
    /// version. `limits`: those of the function's owner.
    pub(crate) fn edit(
        &mut self,
        name: &FunctionName,
        edit: &Edit,
        change: ChangeId,
        accountable: Option<&AccountName>,
        limits: &Limits,
    ) -> Result<(), Rejection> {
        let mut function = self.copy_of(name)?;
        let weight_before = function.settings_weight();
        if let Some(SpecEdit::Amend { spec }) = &edit.spec {
            function.amend(spec)?;
        }
        if let Some((account, current)) = accountable.zip(function.versions.last_mut()) {
            current.by = account.clone();
        }
        // Versions come first, because published ones do not count towards the limit of aliased versions.
        let (of_aliases, others): (Vec<_>, Vec<_>) =
            edit.settings.iter().partition(|(of, _)| matches!(of, Qualifier::Alias(_)));
        others.into_iter().try_for_each(|(of, settings)| function.set_settings(name, of, settings))?;
        edit.aliases.iter().try_for_each(|(alias, setting)| function.set_alias(name, alias, setting))?;
        of_aliases.into_iter().try_for_each(|(of, settings)| function.set_settings(name, of, settings))?;
        function.follow_current();
        if function.versions.iter().filter(|version| function.is_published(version.number)).count()
            > PUBLISHED_MAX
        {
            let what = format!("published versions of `{name}`: delete some");
            return Err(Rejection::Limit { what, max: PUBLISHED_MAX as u64 });
        }
        let qualified = function.qualified_mut();
        qualified.edits += 1;
        qualified.last_edit = Some(change);
        let grows = function.settings_weight() > weight_before;
        let owner = function.owner.clone();
        self.fit_and_replace(name, function, limits)?;
        // Published versions cannot be dropped to make room.
        let max = if grows { limits.spec_bytes } else { None };
        accounts::check_limit("bytes of function specs", self.owned(&owner).spec_bytes, max)
    }

    /// A function always has a current version, so that one is first repeated under a new number.
    pub(crate) fn delete_version(
        &mut self,
        name: &FunctionName,
        number: u64,
        change: ChangeId,
        limits: &Limits,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        let function = self.copy_of(name)?;
        function.find_version(name, number)?;
        if number == function.current().number {
            self.renew(name, change, limits, now);
        }
        let mut function = self.copy_of(name)?;
        if let Some((alias, _)) =
            function.aliases.iter().find(|(_, alias)| alias.weights.contains_key(&number))
        {
            return Err(Rejection::Conflict(format!(
                "the alias `{alias}` names version {number} of `{name}`: change or delete the alias first"
            )));
        }
        function.versions.retain(|version| version.number != number);
        function.health_by_version.remove(&number);
        function.remove_settings(&Qualifier::Version(number));
        self.replace(name, Some(function));
        Ok(())
    }
}
