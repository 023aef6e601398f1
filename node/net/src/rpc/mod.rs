//! Typed RPCs between nodes.
//!
//! A subsystem declares each RPC once, as an [`Endpoint`] constant with its path, size limit and [`Codec`]s. Callers send
//! requests through that constant, and the subsystem adds a handler for it to the node's [`Router`]. The [`Server`] puts
//! the router on the peer listener, and authenticates each caller before it reads the body.
//!
//! ```text
//! const DOUBLE: Endpoint<u32, u32> = Endpoint::new("/peer/example/1/double", 64, Codec::json(), Codec::json());
//!
//! router.add(&DOUBLE, &(), async |(), _caller, number| Ok(2 * number));
//! let four = DOUBLE.call(&peer, &2, limit).await?;
//! ```
//!
//! During a rolling upgrade two releases share a cluster. So the path, the encoding and the status codes of an endpoint
//! never change: a new format gets a new path.

mod codec;
mod endpoint;
mod refusal;
mod router;
mod server;
#[cfg(test)]
mod tests;

pub use codec::Codec;
pub use endpoint::{Endpoint, Streamed};
pub use refusal::Refusal;
pub use router::Router;
pub use server::Server;
