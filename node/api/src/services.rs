//! Services: addresses that functions may reach by a name.

use serde::{Deserialize, Serialize};

/// `PUT /v1/services/{name}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct SetService {
    /// `HOST:PORT` of a TCP server. A loopback address means the host of each instance.
    pub address: String,
    /// The accounts whose functions may use the service, at most 500. Functions of admins may use every service.
    #[serde(default)]
    pub accounts: Vec<String>,
}

/// A service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Service {
    pub name: String,
    /// `HOST:PORT`, as the host of an instance reaches it.
    pub address: String,
    /// The accounts whose functions may use it, besides admins.
    pub accounts: Vec<String>,
}
