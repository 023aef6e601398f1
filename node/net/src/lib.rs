//! How bytes travel between clients, nodes and instances.
//!
//! * [`listener`]: accepts connections, over TLS or not, limits what a client can use up, and closes connections
//!   without losing requests.
//! * [`peers`]: [`PeerClient`], the one client for all calls between nodes. Raft, load reports, invocations, logs and
//!   packages share its connections.
//! * [`rpc`]: typed endpoints for those calls, and the router that serves them.
//! * [`simulated`]: what a simulation provides in place of TCP and TLS.
//! * [`tasks`]: supervises background tasks, and schedules their rounds and retries.
//! * [`http1`]: the client's end of HTTP/1.1 connections, and a pool of idle ones.
//! * [`workers`]: the threads that serve busy connections.
//! * `intake`: how many requests such a thread begins at a time.
//! * [`shards`]: state that those threads change without waiting for each other.
//! * [`Body`]: the body of each request and response.
//! * `lingering_close`: answers a request before its body has been read.
//! * [`LogLimiter`]: limits warnings that any client can cause.

mod body;
mod boxed;
mod error;
pub mod http1;
mod intake;
mod lingering_close;
pub mod listener;
mod log_limiter;
pub mod peers;
pub mod rpc;
pub mod shards;
pub mod simulated;
pub mod socket;
pub mod tasks;
pub mod web_client;
mod while_allowed;
pub mod workers;

pub use body::Body;
pub use boxed::boxed;
pub use error::{BoxError, CallError, SendError};
pub use lingering_close::{LingeringBody, linger, with_lingering_close};
pub use listener::client::ClientConnection;
pub use listener::connection_table::{ConnectionLimits, network};
pub use listener::{CONNECTIONS_MAX, Caller, IDLE_TIMEOUT, Limits, ListenerTls, serve};
pub use log_limiter::{LogLimiter, shortened};
pub use peers::{CallAnswer, MESSAGE_MAX_BYTES, PeerClient, Transport, call_without_certificate};
pub use while_allowed::while_allowed;
