//! The section `[callbacks]` of a node's configuration.

use serde::Deserialize;

/// How answers of calls in the background are sent to URLs.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Callbacks {
    /// Whether callbacks may go to addresses that are not public. Then each account that may invoke a function can send
    /// requests to services in the nodes' network.
    pub allow_private: bool,
}
