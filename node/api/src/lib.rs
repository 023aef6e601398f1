//! The JSON types of the HTTP API, used by the node and its clients.
//!
//! Times are RFC 3339 in UTC. Durations are numbers with the unit in the name. Unknown fields in requests are refused,
//! so that a misspelled field is an error. The client reads responses with a deserializer that skips what these types do not
//! know.
//!
//! Types may gain fields and variants, so they are `#[non_exhaustive]`. To make a request, begin with `default()` or `new`, and
//! assign to its fields.

#![cfg_attr(not(feature = "internal"), warn(clippy::exhaustive_structs, clippy::exhaustive_enums))]

#[doc(hidden)]
pub mod ahead;
#[doc(hidden)]
pub mod view;

mod accounts;
mod audit;
mod batches;
mod cluster;
mod consequences;
mod credit;
mod deletions;
mod domains;
mod dry_run;
mod error_code;
mod exec;
mod functions;
mod grants;
mod health;
mod history;
mod image;
mod instances;
mod invocations;
mod limits;
mod logs;
mod margin;
mod months;
mod notifications;
mod packages;
mod plan_changes;
mod plans;
mod platform;
mod problem;
mod requests;
mod restore;
mod rotation;
mod secrets;
mod series;
mod services;
mod settings;
mod sign_in;
mod spec;
mod statements;
mod teams;
mod tenants;
mod tickets;
mod usage;
mod uses;
mod versions;
mod volumes;

pub use accounts::*;
pub use audit::*;
pub use batches::*;
pub use cluster::*;
pub use consequences::*;
pub use credit::*;
pub use deletions::*;
pub use domains::*;
pub use dry_run::*;
pub use error_code::*;
pub use exec::*;
pub use functions::*;
pub use grants::*;
pub use health::*;
pub use history::*;
pub use image::*;
pub use instances::*;
pub use invocations::*;
pub use limits::*;
pub use logs::*;
pub use margin::*;
pub use months::*;
pub use notifications::*;
pub use packages::*;
pub use plan_changes::*;
pub use plans::*;
pub use platform::*;
pub use problem::*;
pub use requests::*;
pub use restore::*;
pub use rotation::*;
pub use secrets::*;
pub use series::*;
pub use services::*;
pub use settings::*;
pub use sign_in::*;
pub use spec::*;
pub use statements::*;
pub use teams::*;
pub use tenants::*;
pub use tickets::*;
pub use usage::*;
pub use uses::*;
pub use versions::*;
pub use volumes::*;

/// The only namespace that clients of OpenFaaS see. They append it to the names of functions, after a dot.
pub const OPENFAAS_NAMESPACE: &str = "openfaas-fn";

/// Headers of responses, and headers that functions receive.
pub mod headers {
    pub const INVOCATION_ID: &str = "muster-invocation-id";
    pub const NODE: &str = "muster-node";
    pub const INSTANCE: &str = "muster-instance";
    /// The version of the function that responded.
    pub const VERSION: &str = "muster-version";
    pub const COLD_START: &str = "muster-cold-start";
    /// `true` if the request woke a sleeping instance. Absent otherwise.
    pub const WAKE: &str = "muster-wake";
    /// The value of `Upgrade` that asks for a connection to a function with `protocol = "tcp"`.
    pub const TCP_UPGRADE: &str = "muster-tcp";
    /// The caller's account. The function receives it instead of the caller's credentials.
    pub const ACCOUNT: &str = "muster-account";
    /// Makes a request with the rights of another account: a team of the caller, or any account for an admin.
    pub const AS: &str = "muster-as";
    /// Names the tenant of a request to a function with `tenants`.
    pub const TENANT: &str = "muster-tenant";
    /// The [code](crate::ErrorCode) of an error of Muster. A function cannot set it.
    pub const ERROR_CODE: &str = "muster-error-code";
    /// `true` if the body describes a handler's exception. Only callers that manage the function get it.
    pub const EXCEPTION: &str = "muster-exception";
    /// Marks an error of the gateway, unlike one of the function. Clients of OpenFaaS know this name.
    pub const INTERNAL: &str = "x-openfaas-internal";
    /// The API key, for requests whose `Authorization` header belongs to the function.
    pub const KEY: &str = "x-muster-key";
    /// Sent by a function with the value of `MUSTER_CONNECTION_TOKEN`, to declare that its server reads and writes
    /// messages completely, so that connections to it can be reused. It is not passed to callers.
    pub const KEEP_ALIVE: &str = "muster-keep-alive";
    /// A header or trailer in which a function reports its units, such as `pages=2, words=40`. It is not passed to callers.
    pub const USAGE: &str = "muster-usage";
    /// Starts an async invocation after a duration, such as `90s`.
    pub const DELAY: &str = "muster-delay";
    /// Starts an async invocation at an RFC 3339 time.
    pub const NOT_BEFORE: &str = "muster-not-before";
    /// With a change: the id of a [`Ticket`](crate::Ticket), optionally followed by `;force`.
    pub const TICKET: &str = "muster-ticket";
    /// In responses under `/v1`: the index of the last log entry that the responding node had applied.
    pub const APPLIED: &str = "muster-applied";
}
