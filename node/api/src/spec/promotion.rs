//! Gives one environment the code that another has run.

use std::collections::BTreeSet;

use crate::{FunctionSpec, Version};

/// The annotation that lists the variables which were left out of the `.env` files in a copy's package.
const WITHHELD: &str = "muster/withheld";

/// Each message follows the name of the function that has the version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum NotPromotable {
    #[error("has never been ready with its current version: deploy it again, or roll it back")]
    NeverReady,
    #[error("and this environment must both have an `image`, or both a `command`")]
    OtherKind,
    #[error(
        "has no package: only a package, or an image with a digest in its name, is sure to be the same code"
    )]
    Unpinned,
    #[error(
        "sets {0} itself, so its package lacks the value in `.env`: move that value to `env` or `secret_env` of this environment"
    )]
    Withheld(String),
}

impl FunctionSpec {
    /// Records the variables that its package lacks, so that no promotion leaves another environment without them.
    #[doc(hidden)]
    pub fn note_withheld(&mut self, variables: &BTreeSet<String>) {
        if !variables.is_empty() {
            let names: Vec<_> = variables.iter().map(String::as_str).collect();
            self.annotations.insert(WITHHELD.to_owned(), names.join(" "));
        }
    }

    fn sets(&self, variable: &str) -> bool {
        let mut accessories = self.accessories.values();
        self.env.contains_key(variable)
            || self.secret_env.contains_key(variable)
            || accessories.any(|accessory| accessory.secret_env.contains_key(variable))
    }
}

impl Version {
    /// Gives `spec` the package, image and commit of this version, and leaves its settings. So for the accessories of both that were
    /// built from the project.
    ///
    /// # Errors
    /// If the result might not be code that has run.
    pub fn promote_into(&self, spec: &mut FunctionSpec) -> Result<(), NotPromotable> {
        let FunctionSpec { package, image, commit, .. } = &self.spec;
        if !self.worked {
            return Err(NotPromotable::NeverReady);
        }
        if image.is_some() != spec.image.is_some() {
            return Err(NotPromotable::OtherKind);
        }
        // A tag may have moved since.
        if package.is_none() && !image.as_ref().is_some_and(|image| image.contains('@')) {
            return Err(NotPromotable::Unpinned);
        }
        spec.annotations.remove(WITHHELD);
        if let Some(withheld) = self.spec.annotations.get(WITHHELD) {
            if let Some(variable) = withheld.split(' ').find(|variable| !spec.sets(variable)) {
                return Err(NotPromotable::Withheld(variable.to_owned()));
            }
            spec.annotations.insert(WITHHELD.to_owned(), withheld.clone());
        }
        spec.package.clone_from(package);
        spec.image.clone_from(image);
        spec.commit.clone_from(commit);
        let take_files = |container: &mut crate::Container, tested: &crate::Container| {
            if container.mounts == tested.mounts {
                container.files.clone_from(&tested.files);
            }
        };
        take_files(&mut spec.container, &self.spec.container);
        for (key, accessory) in &mut spec.accessories {
            let Some(tested) = self.spec.accessories.get(key) else { continue };
            take_files(&mut accessory.container, &tested.container);
            if accessory.package.is_some() && tested.package.is_some() {
                accessory.package.clone_from(&tested.package);
                accessory.image.clone_from(&tested.image);
            } else if accessory.runs_code_of_app() && tested.runs_code_of_app() {
                accessory.revision.clone_from(&tested.revision);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn spec(code: &str, settings: &str) -> Value {
        let accessories = json!({
            "built": {"image": "search", "package": code, "env": {"A": settings}},
            "own": {"command": ["cache"], "revision": code},
            "pulled": {"image": settings},
        });
        json!({"command": ["web"], "package": code, "accessories": accessories})
    }

    #[test]
    fn accessories_that_were_built_from_the_project_are_promoted_with_it() {
        let tested = json!({
            "version": 1, "current": true, "created_at": "", "by": "a", "worked": true, "aliases": {},
            "spec": spec("new", "staging"),
        });
        let mut production: FunctionSpec = from_value(spec("old", "production")).unwrap();
        from_value::<Version>(tested).unwrap().promote_into(&mut production).unwrap();
        assert_eq!(production, from_value::<FunctionSpec>(spec("new", "production")).unwrap());
    }
}
