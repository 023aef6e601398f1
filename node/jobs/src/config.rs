//! The section `[callbacks]` of a node's configuration.

use serde::Deserialize;

/// How the results of async invocations are sent to URLs. Use the same settings on all nodes.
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
