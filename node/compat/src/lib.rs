//! The APIs of AWS Lambda and OpenFaaS, for the clients that people already have.
//!
//! Both translate each request into requests to Muster's own API, which `client` sends with the caller's key.
//!
//! **Invariant.** This crate keeps no state about functions and decides no permission. Rights, limits, metering and the
//! audit log are those of the API.

mod backend;
mod client;
mod lambda;
mod openfaas;

use std::sync::Arc;

use axum::Router;

pub use backend::{Backend, DryRun, Unavailable};

/// The paths of both APIs. None of them is a path of Muster's API.
pub fn router(backend: Arc<dyn Backend>) -> Router {
    lambda::router(Arc::clone(&backend)).merge(openfaas::router(backend))
}
