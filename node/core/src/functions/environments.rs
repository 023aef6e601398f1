//! The environments and previews of an app. Each is a function of its own, whose annotations name the app.
//!
//! Anyone can write annotations, so they count only between functions of one owner. They give no rights.

use super::{Functions, Purpose, Spec};
use crate::ids::FunctionName;
use crate::version::Version;

/// The cluster version from which only an app's managers attach environments to it, and these move with it.
pub const ENVIRONMENTS_SINCE: Version = Version(19);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Environment {
    /// Production, which may not be deployed.
    pub app: FunctionName,
    /// Such as `staging`. `None` for a preview.
    pub name: Option<String>,
}

impl Environment {
    /// The annotation with the app of an environment, or of an environment's preview.
    pub const APP: &str = "muster/environment-of";
    /// The annotation with the name of an environment.
    pub const NAME: &str = "muster/environment";
    /// The annotation with the function that a preview stands in for.
    pub const PREVIEW_OF: &str = "muster/preview-of";
}

impl Spec {
    /// What the annotations say. [`Functions::environment`] decides whether it counts.
    pub(crate) fn claimed_environment(&self) -> Option<Environment> {
        let annotation = |key: &str| self.annotations.get(key);
        let app = annotation(Environment::APP).or(annotation(Environment::PREVIEW_OF))?.parse().ok()?;
        // A worker that the CLI has deployed has the annotations of its function.
        if matches!(self.purpose(), Some(Purpose::Worker(_))) {
            return None;
        }
        Some(Environment { app, name: annotation(Environment::NAME).cloned() })
    }

    /// Makes it the spec of a function that is no environment or preview.
    pub fn detach_from_app(&mut self) {
        for key in [Environment::APP, Environment::NAME, Environment::PREVIEW_OF] {
            self.annotations.remove(key);
        }
    }
}

impl Functions {
    /// Which environment of which app a function is. An environment has none of its own.
    pub fn environment(&self, name: &FunctionName) -> Option<Environment> {
        let function = self.by_name.get(name)?;
        let claimed = function.current().spec.claimed_environment()?;
        let counts = self.by_name.get(&claimed.app).is_none_or(|app| {
            app.owner == function.owner && app.current().spec.claimed_environment().is_none()
        });
        counts.then_some(claimed)
    }

    /// The environments and previews of an app. They may have any name, so this reads all functions.
    pub fn environments_of(&self, app: &FunctionName) -> Vec<FunctionName> {
        let belongs = |name: &&FunctionName| self.environment(name).is_some_and(|it| it.app == *app);
        self.by_name.keys().filter(belongs).cloned().collect()
    }
}
