//! Goes back to an earlier version: a new version gets its spec and its exact image, so the history stays linear.

use std::iter::successors;
use std::sync::Arc;

use super::{Function, Functions, Release, ReuseEvidence, Spec, Version};
use crate::accounts::Limits;
use crate::ids::{AccountName, ChangeId, FunctionName};
use crate::rejection::Rejection;
use crate::units::Timestamp;
use crate::version::SAFE_DEFAULTS_SINCE;

/// From this cluster version on, a rollback removes no route.
pub const ROUTES_KEPT_SINCE: crate::version::Version = crate::version::Version(9);

impl Function {
    /// A kept version.
    pub fn version(&self, number: u64) -> Option<&Version> {
        self.versions.iter().find(|version| version.number == number)
    }

    /// As [`version`](Self::version), with an error that says which versions there are.
    pub(crate) fn find_version(&self, name: &FunctionName, number: u64) -> Result<&Version, Rejection> {
        self.version(number).ok_or_else(|| {
            let kept = self.versions.iter().map(|version| version.number).collect();
            Rejection::NoVersion { function: name.clone(), version: number, kept }
        })
    }

    /// The version to go back to. `to`: `None` for the [last other one](Self::last_other). `rules`: the cluster version.
    pub fn rollback_target(
        &self,
        name: &FunctionName,
        to: Option<u64>,
        rules: crate::version::Version,
    ) -> Result<&Version, Rejection> {
        let current = self.current().number;
        match to {
            Some(number) if number == current => {
                Err(Rejection::Conflict(format!("`{name}` is at version {number} already")))
            }
            Some(number) => self.find_version(name, number),
            None => self.last_other(rules).ok_or_else(|| {
                let others = self.versions.iter().filter(|version| version.number != current);
                let others: Vec<String> = others.map(|version| version.number.to_string()).collect();
                Rejection::Conflict(if others.is_empty() {
                    format!("`{name}` has no version before the current one, which is {current}")
                } else {
                    format!(
                        "`{name}` has no earlier version, except those from which it was rolled back: choose one of {} with \
                          `muster rollback {name} --to VERSION`",
                        others.join(", ")
                    )
                })
            }),
        }
    }

    /// The last version with another spec or image that has worked, or the last one at all if none has. Versions from which a
    /// rollback went back do not count, so repeated rollbacks go further and further back.
    fn last_other(&self, rules: crate::version::Version) -> Option<&Version> {
        let keeps_routes = rules >= ROUTES_KEPT_SINCE;
        let current = self.current();
        // A copy may have other routes than the version that it restores, and may admit fewer callers.
        let original = current.restores.and_then(|number| self.version(number));
        let is_same = |old: &Spec| {
            if rules >= SAFE_DEFAULTS_SINCE && original.is_some_and(|original| *original.spec == *old) {
                return true;
            }
            let routes =
                if keeps_routes && current.restores.is_some() { &current.spec.routes } else { &old.routes };
            let close_old_versions = old.close_old_versions || current.spec.close_old_versions;
            Spec { routes: routes.clone(), close_old_versions, ..old.clone() } == *current.spec
        };
        // A new value of a secret makes a version that is equal to the one before it.
        let is_other = |old: &Version| !is_same(&old.spec) || old.image != current.image;
        let earlier = successors(self.predecessor(current), |version| self.predecessor(version));
        let others: Vec<&Version> = earlier.filter(|old| is_other(old)).collect();
        others.iter().find(|old| old.has_worked).or(others.first()).copied()
    }

    /// The version that a version restores, or else the one before it.
    fn predecessor(&self, version: &Version) -> Option<&Version> {
        let newest = version.restores.unwrap_or(version.number - 1);
        self.versions.iter().rev().find(|known| known.number <= newest)
    }
}

impl Functions {
    /// Adds a copy of `old`, and returns its number. `limits`: those of the function's owner.
    pub(crate) fn roll_back(
        &mut self,
        name: &FunctionName,
        old: &Version,
        (by, change): (&AccountName, ChangeId),
        limits: &Limits,
        now: Timestamp,
    ) -> Result<u64, Rejection> {
        let mut function = self.copy_of(name)?;
        let number = function.next_number();
        let restored = Version {
            number,
            change,
            spec: Arc::clone(&old.spec),
            created_at: now,
            image: old.image,
            source_by: old.source_by.clone(),
            by: by.clone(),
            restores: Some(old.number),
            has_worked: false,
            passed_probe: false,
            reuse: ReuseEvidence::default(),
            // An old migration may fail on a newer schema, and would block the way back.
            release: Release::after_accessories(
                &old.spec,
                old.spec.app.release.is_some() && !old.release.has_passed(),
            ),
            author: None,
        };
        function.add_version(restored);
        self.fit_and_replace(name, function, limits)?;
        Ok(number)
    }
}

#[cfg(test)]
mod tests {
    use super::super::spec::tests::spec;
    use super::super::tests::{ONE, put};
    use super::super::{ALIASED_VERSIONS_MAX, Alias, VERSIONS_MAX};
    use super::*;
    use crate::ids::AliasName;

    fn with_versions(count: u32) -> Functions {
        let mut functions = Functions::default();
        for memory_mb in 1..=count {
            deploy(&mut functions, memory_mb, true);
        }
        functions
    }

    /// `works`: whether the version becomes ready.
    fn deploy(functions: &mut Functions, memory_mb: u32, works: bool) {
        let spec = Spec { memory_mb: 100 + memory_mb, ..spec() };
        let (version, _) = put(functions, &spec, "root", memory_mb.into(), Some(ONE), false);
        if works {
            functions.has_worked(&"f".parse().unwrap(), version);
        }
    }

    fn roll_back(functions: &mut Functions, to: Option<u64>, change: u64) -> Result<u64, Rejection> {
        let name = "f".parse().unwrap();
        let by = "alice".parse().unwrap();
        let old = functions.get("f").unwrap().rollback_target(&name, to, SAFE_DEFAULTS_SINCE)?.clone();
        functions.roll_back(&name, &old, (&by, ChangeId(change)), &Limits::default(), Timestamp(change))
    }

    fn set_alias(functions: &mut Functions, alias: &str, versions: &[u64]) -> Result<(), Rejection> {
        let weights = versions.iter().map(|version| (*version, 1)).collect();
        let setting = Alias { weights, sticky: false, rollback_above_ppm: None, change: ChangeId(1) };
        functions.set_alias(&"f".parse().unwrap(), &AliasName::new(alias).unwrap(), &setting)
    }

    #[test]
    fn a_rollback_makes_a_new_version_with_the_old_spec_and_image() {
        let mut functions = with_versions(3);
        // The change, the version to restore, the new version, and the memory that tells which spec it has.
        for (change, to, version, memory_mb) in
            [(10, None, 4, 102), (11, Some(3), 5, 103), (12, Some(1), 6, 101)]
        {
            assert_eq!(roll_back(&mut functions, to, change), Ok(version));
            let current = functions.get("f").unwrap().current();
            assert_eq!((current.number, current.spec.memory_mb), (version, memory_mb), "change {change}");
            assert_eq!((current.image, current.by.as_str()), (Some(ONE), "alice"));
            assert_eq!(current.source_by.as_str(), "root");
        }
        assert_eq!(functions.get("f").unwrap().current().restores, Some(1));
    }

    #[test]
    fn repeated_rollbacks_go_further_back_to_versions_that_worked() {
        let mut functions = with_versions(2);
        deploy(&mut functions, 3, false);
        deploy(&mut functions, 4, true);
        let back = |functions: &mut Functions, change| {
            roll_back(functions, None, change).map(|_| functions.get("f").unwrap().current().restores)
        };
        assert_eq!(back(&mut functions, 10), Ok(Some(2)), "version 3 has never worked");
        assert_eq!(back(&mut functions, 11), Ok(Some(1)), "version 4 is the one that was left");
        let refused = back(&mut functions, 12).unwrap_err().to_string();
        assert!(refused.contains("choose one of 1, 2, 3, 4, 5 with `muster rollback f --to"), "{refused}");
        // The version that the last rollback made has not been ready yet, but the one that it restores has.
        deploy(&mut functions, 13, false);
        assert_eq!(back(&mut functions, 14), Ok(Some(1)));
        // A new value of a secret changes nothing in this.
        functions.renew(&"f".parse().unwrap(), ChangeId(15), &Limits::default(), Timestamp(15));
        back(&mut functions, 16).unwrap_err();
    }

    #[test]
    fn functions_that_were_never_called_can_be_rolled_back() {
        let mut functions = Functions::default();
        (1..=3).for_each(|memory_mb| deploy(&mut functions, memory_mb, false));
        roll_back(&mut functions, None, 10).unwrap();
        assert_eq!(functions.get("f").unwrap().current().restores, Some(2));
    }

    #[test]
    fn secret_changes_do_not_evict_other_versions() {
        let mut functions = with_versions(1);
        deploy(&mut functions, 2, true);
        for change in 10..40 {
            functions.renew(&"f".parse().unwrap(), ChangeId(change), &Limits::default(), Timestamp(change));
        }
        assert_eq!(functions.get("f").unwrap().versions().len(), VERSIONS_MAX);
        roll_back(&mut functions, None, 50).unwrap();
        assert_eq!(functions.get("f").unwrap().current().restores, Some(1));
    }

    #[test]
    fn packages_are_kept_for_a_rollback() {
        let mut functions = with_versions(1);
        for memory_mb in 2..5 {
            deploy(&mut functions, memory_mb, memory_mb == 4);
        }
        let needed = functions.get("f").unwrap().needed_versions().map(|version| version.number);
        assert_eq!(needed.collect::<Vec<_>>(), [1, 3, 4]);
    }

    #[test]
    fn a_refused_rollback_names_the_existing_versions() {
        let mut functions = with_versions(1);
        for (to, text) in [
            (None, "`f` has no version before the current one, which is 1"),
            (Some(1), "`f` is at version 1 already"),
            (Some(7), "function `f` has no version 7: it has 1"),
        ] {
            assert_eq!(roll_back(&mut functions, to, 9).unwrap_err().to_string(), text);
        }
    }

    #[test]
    fn versions_with_an_alias_are_kept() {
        let mut functions = with_versions(3);
        set_alias(&mut functions, "live", &[1, 3]).unwrap();
        for change in 0..20 {
            roll_back(&mut functions, Some(1), 100 + change).unwrap();
        }
        let numbers = |functions: &Functions| -> Vec<u64> {
            functions.get("f").unwrap().versions().iter().map(|version| version.number).collect()
        };
        // Equal versions made room, so version 2 is still there.
        assert_eq!(numbers(&functions), [1, 2, 3, 17, 18, 19, 20, 21, 22, 23]);
        let needed: Vec<u64> =
            functions.get("f").unwrap().needed_versions().map(|version| version.number).collect();
        assert_eq!(needed, [1, 2, 3, 22, 23]);
        // However many have an alias, there is room for the current and the previous version.
        let all = numbers(&functions);
        set_alias(&mut functions, "all", &all[..ALIASED_VERSIONS_MAX]).unwrap();
        assert!(set_alias(&mut functions, "more", &all[ALIASED_VERSIONS_MAX..]).is_err());
        for change in 0..3 {
            roll_back(&mut functions, Some(1), 200 + change).unwrap();
        }
        assert_eq!(numbers(&functions)[..ALIASED_VERSIONS_MAX], all[..ALIASED_VERSIONS_MAX]);
        assert_eq!(numbers(&functions).len(), VERSIONS_MAX);
    }
}
