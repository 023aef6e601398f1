//! Tickets, which put deployments into the order in which they began.

use serde::{Deserialize, Serialize};

/// `POST /v1/tickets`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Ticket {
    /// The caller.
    pub account: String,
    /// For the header `Muster-Ticket`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<u64>,
}

/// `POST /v1/tickets/claim`: at most 400 names in all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct TicketClaim {
    pub functions: Vec<String>,
    pub plans: Vec<String>,
    pub accounts: Vec<String>,
}
