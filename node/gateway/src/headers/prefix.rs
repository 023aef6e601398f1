//! The path prefixes under which functions are invoked.

pub(crate) const PREFIX: &str = "/function/";

/// The prefix of the route that a request has matched, in the request's extensions.
#[derive(Clone, Debug)]
pub(crate) struct RoutePrefix(pub(crate) String);
