//! Host names under which the cluster serves functions.

use serde::{Deserialize, Serialize};

/// A host name with its routes and the state of its certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Domain {
    pub host: String,
    /// The functions that the caller may see, by the paths of their routes.
    pub routes: std::collections::BTreeMap<String, String>,
    /// When the certificate expires. Absent if the cluster has not obtained one by ACME.
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub expires_at: Option<String>,
    /// When the next certificate is ordered. Absent without ACME.
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub next_order_at: Option<String>,
    /// Why the last order failed.
    pub problem: Option<String>,
}
