//! How an app and its accessories relate.

use serde::{Deserialize, Serialize};

use crate::spec::printed::{Printed, printed};

/// Makes it one of equal services, as in a Compose file: the others reach it at every TCP port, `env` may have `PORT`, and its
/// image's tag is resolved once. The lists name accessories, and `"."` is the app. An accessory's `stack` has the same keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Stack {
    /// The host names under which accessories reach the app, at most 8.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    /// A new version starts once each of these has been ready, or has completed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<String>,
    /// It cannot reach these.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub apart_from: Vec<String>,
    /// The one to which its volumes belong, which must name itself here. All that name it run on one host, and share the
    /// volumes that have the same name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volumes_of: Option<String>,
    /// For an accessory: whether it starts again before the next deployment when it has exited.
    pub restart: Restart,
}

printed!(Stack; shown: aliases, after, apart_from, volumes_of, restart);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum Restart {
    /// Whatever its exit code.
    #[default]
    Always,
    /// Unless its exit code was 0.
    OnFailure,
    /// It runs once, and those that come after it wait for the exit code 0.
    No,
}

impl Printed for Restart {}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum Publish {
    /// For those who may connect to it.
    Private,
    /// Also for everyone, if the app is `public`.
    AsApp,
}

impl Printed for Publish {}
