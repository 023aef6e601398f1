//! The network of the instances on a host, for the engines in `muster-engine`.
//!
//! The [`firewall`] keeps instances away from the host, the nodes and each other. Sandboxes also get their addresses from a
//! [`network`], and look up [`names`] through the node. A [`gate`] limits one sandbox to its [`Reach`]. [`tools`] runs the
//! host's binaries and enters network namespaces. An [`inlet`] leads to a server on a sandbox's loopback.
//! What the operator must fix is a [`Finding`].

mod finding;
pub mod firewall;
pub mod gate;
pub mod inlet;
pub mod names;
pub mod network;
mod reach;
pub mod tools;

pub use finding::Finding;
pub use reach::{Connector, Reach, Stream};
