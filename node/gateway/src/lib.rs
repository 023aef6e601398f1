//! The invocation path: authenticate, authorize, route, queue, forward, meter.
//!
//! A request enters at any node (the *entry node*) and runs on the node of an instance; often they are the same.
//! Nothing here waits for Raft: the path reads an immutable snapshot of the state through [`ControlPlane`].
//!
//! Start with `invoke` in `invocation/entry.rs`, which lists the stages of a request. Each directory imports only
//! directories that are further down in this table:
//!
//! | directory | job |
//! |---|---|
//! | `invocation` | one invocation on its entry node, from its first byte to its response, including retries |
//! | `remote` | gets slots and runs attempts on other nodes, and does the same for them |
//! | `proxy` | one attempt on an instance of this node: streams the request and the response, and meters the usage |
//! | `admission` | decides whether a request may run, and which function, version and tenant it invokes |
//! | `queue` | this node's slots, and one queue for each *callee*: a function, or one version or tenant of it |
//! | `instance` | one instance on this node, the connections to it, and the jobs that it runs |
//! | `units` | what a function reports about an invocation, such as tokens |
//! | `metrics` | metrics, traces and the log of recent requests |
//! | `headers` | what functions and clients learn from the headers |
//!
//! There is one exception: an `Instance` stores the `Slots` that `queue` counts for it, and never looks into them.
//!
//! `gateway` holds the parts, and `deps` names what they need from the node. `error` has all errors and their HTTP
//! responses, `limits` ends attempts early, and `messages` is the protocol between gateways. `queue_recheck` is the
//! background loop that re-evaluates queued requests. Listeners and connections between nodes are in `muster-net`.
//!
//! **Invariant.** A slot is a value. Its owner may send one request to its instance. When it is dropped, for whatever
//! reason, the slot is free and the oldest request in the queue gets it.
//!
//! **Invariant.** No lock is held across an await, nor while a slot is handed to another task.

mod admission;
mod compression;
mod config;
mod deps;
mod error;
mod gateway;
mod headers;
mod instance;
mod invocation;
mod limits;
mod messages;
mod metrics;
mod proxy;
mod queue;
mod queue_recheck;
mod refusals;
mod remote;
mod running;
mod units;

use http::Request;

pub use admission::admit::called_qualifier;
pub use admission::cors::CorsRequest;
pub use admission::key_uses::KeyUses;
pub use admission::pages::page_if_navigation;
pub use admission::routes::{Routing, host_name};
pub use admission::sign_in::{RETURN_PATH, is_sign_in};
pub use config::{Config, ConfigError};
pub use deps::{
    BoxFuture, CallLimitError, ControlPlane, InstancePauser, LimitedCall, Meter, MeterError, NotReplicated,
    Reservation, WantedCall, WriteBarrier,
};
pub use error::Refusal;
pub use gateway::Gateway;
pub use headers::api_key::{BadCredentials, acting, api_key, bearer_token, no_api_key};
pub use headers::buffering::forbid_buffering;
pub use headers::caching::keep_private;
pub use headers::cookie_scope::{CookieScope, confine_cookies};
pub use headers::forwarded::Network;
pub use instance::health::{Findings, Hearing, Vitals};
pub use instance::jobs::Job;
pub use instance::reuse::Reuse;
pub use instance::runs::Runs;
pub use invocation::background::{AttemptResult, BackgroundAdmission};
pub use invocation::background_request::{BackgroundRequest, MaySend, Waiter};
pub use invocation::connect::ConnectError;
pub use invocation::recipient::Recipient;
pub use metrics::outcomes::{CallerId, OutcomeCounts, Outcomes};
pub use metrics::recent::{CountedFunction, Recent, RecentCounts};
pub use metrics::request_log::{RequestLog, RequestRecord};
pub use metrics::tally::{Durations, Ended, Frequencies, RequestStats};
pub use metrics::traces::{Trace, Tracer};
pub use metrics::unreported::UNITS_UNREPORTED;
pub use metrics::{MetricWriter, Metrics};
pub use proxy::tcp::TcpConnection;
pub use queue::instances::{Instances, ReadyInstance};
pub use refusals::{Refusals, Refused};
pub use running::Work;

/// Whether [`Gateway::handle`] must answer a request of the public listener.
pub fn is_invocation<B>(request: &Request<B>) -> bool {
    request.uri().path().starts_with(headers::prefix::PREFIX)
}

/// Whether a request of the peer listener is a part of an invocation.
pub fn is_for_gateway<B>(request: &Request<B>) -> bool {
    let path = request.uri().path();
    path.starts_with("/peer/gateway/") && path != muster_net::peers::GREETING_PATH
}
