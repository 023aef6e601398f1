//! The invocation path: authenticate, authorize, route, queue, forward, meter.
//!
//! A request enters at any node (the *entry node*) and runs on the node of an instance; often they are the same.
//! Nothing here waits for Raft: the path reads an immutable snapshot of the state through [`ControlPlane`].
//!
//! Read in this order:
//! * `entry`: serves an invocation from its first byte to its response, including retries. `admit` decides whether it
//!   is permitted; `api_key` finds the caller's key, and `anonymous` limits callers without one, and `webhook` checks
//!   the signatures of services. `error` has all errors and their HTTP responses. `aliases` chooses the version for a
//!   call to an alias.
//! * `headers`, `forwarded` and `trace_context`: what functions get to know about a request. `cors` answers browsers.
//! * `pool`: one callee's instances on this node (a callee is a function, or one version of it), their slots, and one
//!   queue for requests of this and other nodes. `instances` owns the pools and is what the agent uses.
//! * `forward`: one attempt on an instance of this node, over one of its `connections`, or over HTTP/2 (`h2c`).
//!   `instance_call` holds the slot until the function has finished, and records the usage (`metering`).
//!   `response_body` passes the answer on within the `limits` of the attempt. `tunnel` carries WebSocket and other
//!   protocols.
//! * `routes`: finds the function for a host name and path.
//! * `traces`: records the times of sampled invocations.
//! * `remote`: slots and attempts on other nodes.
//! * `background`: invocations that no client waits for.
//! * `queue_recheck`: re-evaluates queued requests when the cluster state changes.
//! * `pause`: pauses idle instances until the next request.
//! * `simulation`: reserves slots without sending requests.
//!
//! Listeners and connections between nodes are in `muster-net`.
//!
//! **Invariant.** A slot is a value. Its owner may send one request to its instance. When it is dropped, for whatever
//! reason, the slot is free and the oldest request in the queue gets it.
//!
//! **Invariant.** No lock is held across an await, nor while a slot is handed to another task.

mod admit;
mod aliases;
mod anonymous;
mod api_key;
mod attempt;
mod background;
mod background_request;
mod coalesce;
mod config;
mod connections;
mod cors;
mod deps;
mod entry;
mod error;
mod forward;
mod forwarded;
mod gateway;
mod h2c;
mod h2c_response;
mod header_value;
mod headers;
mod incoming;
mod instance;
mod instance_call;
mod instances;
mod key_uses;
mod lease;
mod limits;
mod metering;
mod metrics;
mod pause;
mod pool;
mod prefix;
mod promised_slots;
mod queue_recheck;
mod remote;
mod request_body;
mod response_body;
mod routes;
mod simulation;
mod trace_context;
mod traces;
mod tunnel;
mod unserved;
mod webhook;

use http::Request;

pub use api_key::{BadCredentials, api_key, bearer_token, no_api_key};
pub use background::{AttemptResult, BackgroundAdmission, retry_after};
pub use background_request::{BackgroundRequest, MaySend};
pub use config::{Config, ConfigError};
pub use cors::CorsRequest;
pub use deps::{BoxFuture, CallLimitError, ControlPlane, InstancePauser, LimitedCall, Meter, MeterError};
pub use error::Refusal;
pub use forwarded::Network;
pub use gateway::Gateway;
pub use instances::{Instances, ReadyInstance};
pub use key_uses::KeyUses;
pub use metrics::{MetricWriter, Metrics};
pub use routes::{Routing, host_name};
pub use simulation::{Reservation, SlotRefusal};
pub use traces::{Trace, Tracer};

/// Whether [`Gateway::handle`] must answer a request of the public listener.
pub fn is_invocation<B>(request: &Request<B>) -> bool {
    request.uri().path().starts_with(prefix::PREFIX)
}
