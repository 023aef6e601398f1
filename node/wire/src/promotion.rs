//! Gives one environment the code that another has run.

use crate::{FunctionSpec, Version};

/// Each message follows the name of the function that has the version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotPromotable {
    #[error("has never been ready with its current version: deploy it again, or roll it back")]
    NeverReady,
    #[error("and this environment must both have an `image`, or both a `command`")]
    OtherKind,
    #[error(
        "has no package: only a package, or an image with a digest in its name, is sure to be the same code"
    )]
    Unpinned,
}

impl Version {
    /// Gives `spec` the package, image and commit of this version, and leaves its settings.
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
        spec.package.clone_from(package);
        spec.image.clone_from(image);
        spec.commit.clone_from(commit);
        Ok(())
    }
}
