//! Nodes in this process, reached through their listeners.
#![expect(clippy::unwrap_used, reason = "a failed step ends the test")]

mod admin_api;
mod common;
mod listeners;
mod oidc;
mod rights;
