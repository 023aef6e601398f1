//! The tables of a spec that say which requests reach a function, and how.

use serde::{Deserialize, Serialize};

use crate::spec::printed::{Printed, printed};

/// Serves the function under a custom domain. Callers need the same permissions as at `/function/NAME`. Only an admin
/// can add a new host name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Route {
    /// A host name without a port or wildcard, such as `shop.example.com`.
    pub host: String,
    /// A path prefix in whole segments, such as `/api/v2`: at most 200 letters, digits and `-._~`. The longest match
    /// wins. The function receives the rest of the path, and the prefix in `X-Forwarded-Prefix`.
    #[serde(default = "root")]
    #[cfg_attr(feature = "openapi", schema(default = root))]
    pub path: String,
    /// The alias that receives the requests, which must exist. If absent, the current version does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alias: Option<String>,
}

printed!(Route; shown: host, path, alias);

/// Lets a service that signs its requests invoke the function without an API key. On its `paths`, every request without
/// a key then needs a valid signature, even if the function is `public`; any other returns 401 and starts no instance. A
/// signed timestamp may be at most five minutes old. The owner pays.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Webhook {
    /// How the service signs its requests.
    pub scheme: WebhookScheme,
    /// The name of the owner's secret that holds the signing key. During a rotation it may hold several keys, one per
    /// line.
    pub secret: String,
    /// The paths that the service requests, each with everything below it: 1 to 64. On other paths, a signature is neither
    /// needed nor accepted. If absent, every path except those in `public_paths`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paths: Option<Vec<String>>,
}

impl Webhook {
    pub fn new(scheme: WebhookScheme, secret: impl Into<String>) -> Self {
        Webhook { scheme, secret: secret.into(), paths: None }
    }
}

printed!(Webhook; shown: scheme, secret, paths);

/// How a service signs its requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum WebhookScheme {
    /// `X-Hub-Signature-256`. It has no timestamp, so the function must detect replays by `X-GitHub-Delivery`.
    GitHub,
    /// `Stripe-Signature`.
    Stripe,
    /// `X-Slack-Signature`.
    Slack,
    /// Standard Webhooks (<https://www.standardwebhooks.com>), which Muster's own callbacks use too.
    Standard,
}

impl Printed for WebhookScheme {}

/// Rate limits on the function's invocations, across all accounts and nodes. A request above a limit returns 429; an
/// async invocation waits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Rate {
    /// Invocations per second: 1 to 1,000,000,000. If absent, there is no limit.
    pub requests_per_second: Option<u64>,
    /// Invocations that run or wait at the same time: 0 to 1,000,000,000. If absent, there is no limit.
    pub in_flight: Option<u64>,
}

printed!(Rate; shown: requests_per_second, in_flight);

/// Cross-origin resource sharing (CORS): which web pages may invoke the function from a browser. Muster responds to
/// preflight requests without a key and without starting an instance, and replaces the function's `Access-Control-…`
/// headers. If `origins` is empty, the function handles CORS itself, which works only if it is public. Each list may
/// have 100 entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Cors {
    /// The allowed origins, such as `https://app.example`, or `*` for all.
    pub origins: Vec<String>,
    /// The methods that pages may use besides GET, HEAD and POST, or `*` for all.
    pub methods: Vec<String>,
    /// The request headers that pages may send, for example `content-type` for JSON, or `*` for all.
    pub headers: Vec<String>,
    /// The function's response headers that pages may read. Muster's own headers are always exposed.
    pub exposed_headers: Vec<String>,
    /// Whether browsers may send cookies. Not allowed with `*` in `origins`.
    pub credentials: bool,
}

printed!(Cors; shown: origins, methods, headers, exposed_headers, credentials);

/// When a connection to an instance is used again after a request with a body or an anonymous request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum ReuseConnections {
    /// If a probe or `Muster-Keep-Alive` shows that the server never takes an unread body for a request.
    Auto,
    /// Without such evidence. If the server does take a body for a request, callers can forge requests and receive the
    /// responses of others.
    Always,
    /// Not even with such evidence.
    Never,
}

impl Printed for ReuseConnections {}

/// Keeps a session on one instance: requests with the same value in a header or a cookie go to the same instance while it
/// lives. Set exactly one of the two.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, expecting = "a table with `header` or `cookie`")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Affinity {
    /// The name of a header, such as `Mcp-Session-Id`, in any case. Hop-by-hop headers and `Muster-…` are refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub header: Option<String>,
    /// The name of a cookie, such as `io`. It is case-sensitive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cookie: Option<String>,
}

printed!(Affinity; shown: header, cookie);

fn root() -> String {
    "/".to_owned()
}
