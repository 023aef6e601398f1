use serde::{Deserialize, Serialize};

/// A record of the audit log: one change of functions, permissions, money or members, or one read of data or secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct AuditRecord {
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub time: String,
    /// The account that requested the change. If absent, a node did, or an operator on its host.
    pub account: Option<String>,
    /// The id of its API key. All zeros for a token of an identity provider.
    pub key: Option<String>,
    /// The address of the client.
    pub address: Option<String>,
    /// The kind of object and what was done to it, such as `function.put`.
    pub action: String,
    /// The name of the object that was changed.
    pub object: String,
    /// More about the change; may be empty.
    pub detail: String,
    /// `administration` or `users`. Each chain has its own numbers and hashes.
    pub chain: String,
    /// The place in the chain, from 1.
    pub number: u64,
    /// The hash of the previous record in the chain.
    pub previous: String,
    /// The hash of this record. docs/operations/security.md says how it is computed.
    pub hash: String,
}
