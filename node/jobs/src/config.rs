//! The section `[callbacks]` of a node's configuration.

use muster_core::settings;
use serde::Deserialize;

/// How the results of async invocations and notifications are sent to URLs. A node without this table takes that of the others.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Callbacks {
    /// Whether callbacks may go to addresses that are not public, such as `10.0.0.1` or `localhost`. Any account that
    /// may invoke a function can then send requests to services in the nodes' network.
    pub allow_private: bool,
    /// Whether the proxy in `HTTP_PROXY` or `HTTPS_PROXY` resolves the host names of callbacks. It must then refuse
    /// private addresses itself. Otherwise the node resolves them, and asks the proxy for a tunnel to a public address.
    pub trust_proxy: bool,
}

impl From<Callbacks> for settings::Receivers {
    fn from(Callbacks { allow_private, trust_proxy }: Callbacks) -> Self {
        settings::Receivers { allow_private, trust_proxy }
    }
}

impl From<settings::Receivers> for Callbacks {
    fn from(settings::Receivers { allow_private, trust_proxy }: settings::Receivers) -> Self {
        Callbacks { allow_private, trust_proxy }
    }
}
