//! How requests are passed to the instances of a function.

use serde::{Deserialize, Serialize};

/// When a connection to an instance is used again after a request with a body or an anonymous request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum ReuseConnections {
    /// If a probe or `Muster-Keep-Alive` shows that the server never takes an unread body for a request.
    Auto,
    /// Without such evidence. If the server does take a body for a request, callers can forge requests and receive the
    /// responses of others.
    Always,
    /// Not even with such evidence.
    Never,
}

/// Keeps a session on one instance: requests with the same value in a header or a cookie go to the same instance while it
/// lives. Set exactly one of the two.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, expecting = "a table with `header` or `cookie`")]
pub struct Affinity {
    /// The name of a header, such as `Mcp-Session-Id`, in any case. Hop-by-hop headers and `Muster-…` are refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub header: Option<String>,
    /// The name of a cookie, such as `io`. It is case-sensitive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cookie: Option<String>,
}
