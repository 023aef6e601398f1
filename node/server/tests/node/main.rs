//! Nodes in this process, reached through their listeners.

mod admin_api;
mod common;
mod listeners;
mod oidc;
mod rights;
