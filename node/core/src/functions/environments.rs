//! The environments and previews of an app. Each is a function of its own, whose [parent](super::Parent) is the app.
//!
//! The claim counts only between functions of one owner, and gives no rights.

use super::{ChildKind, Functions, Spec};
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
    /// [`Functions::environment`] decides whether it counts.
    pub(crate) fn claimed_environment(&self) -> Option<Environment> {
        let parent = self.parent()?.into_owned();
        match parent.kind {
            ChildKind::Environment(name) => Some(Environment { app: parent.app, name: Some(name) }),
            ChildKind::Preview(_) => Some(Environment { app: parent.app, name: None }),
            ChildKind::Worker | ChildKind::Accessory => None,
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
