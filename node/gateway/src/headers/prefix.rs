//! The path prefixes under which functions are invoked.

pub(crate) const PREFIX: &str = "/function/";

/// The prefix of the route that a request has matched, in the request's extensions.
#[derive(Clone, Debug)]
pub(crate) enum RoutePrefix {
    Route(String),
    /// The function's own host name, which has no prefix.
    App,
}

impl RoutePrefix {
    pub(crate) fn as_str(&self) -> &str {
        match self {
            RoutePrefix::Route(prefix) => prefix,
            RoutePrefix::App => "",
        }
    }
}
