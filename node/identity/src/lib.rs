//! Who people, nodes and host names are, and what functions keep secret.
//!
//! * [`oidc`] accepts the tokens of identity providers.
//! * [`secrets`] encrypts the secrets of functions, and shares the cluster's key between nodes.
//! * [`acme`] obtains certificates for host names.
//! * [`join_token`] admits a new node.

pub mod acme;
pub mod join_token;
pub mod oidc;
pub mod secrets;
