//! A client for image registries (the OCI distribution specification).
//!
//! [`hosts`] lists the mirrors and the server of a registry. A pull opens a [`Session`] with one of them, which has the `http`
//! client and does the `auth`entication with the operator's [`credentials`]. It finds the [`manifest`] and fetches each
//! [`blob`]. Later pulls get what it has left in the [`Downloads`], and obey the [`Throttles`] that it has met.
//!
//! The crate `oci-client` hides `Retry-After`, and reads a manifest of any size into memory, so a tenant's registry could exhaust
//! a node.
//!
//! **Invariant.** This crate knows no accounts and unpacks nothing. The caller checks that an image may be pulled.

mod auth;
pub mod blob;
pub mod credentials;
mod downloads;
mod error;
pub mod hosts;
mod http;
pub mod manifest;
mod session;
mod throttle;

pub use downloads::{Arrived, Download, Downloads};
pub use error::{PullFailure, RegistryError};
pub use session::Session;
pub use throttle::Throttles;
