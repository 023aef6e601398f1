//! Who people, nodes and host names are, and what functions keep secret.
//!
//! * [`oidc`] accepts the tokens of identity providers.
//! * [`secrets`] encrypts the secrets of functions, and shares the cluster's key between nodes.
//! * [`acme`] obtains certificates for host names.
//! * [`peer_keys`] keeps what a node identifies itself with to the others.
//! * [`rotation`] replaces the peer secret and the key for secrets.
//! * [`join_token`] admits a new node.

pub mod acme;
pub mod join_token;
pub mod oidc;
pub mod peer_keys;
pub mod rotation;
pub mod secrets;
