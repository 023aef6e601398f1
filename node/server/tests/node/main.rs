//! Nodes in this process, reached through their listeners.
#![expect(clippy::unwrap_used, reason = "a failed step ends the test")]

mod admin_api;
mod common;
mod dry_runs;
mod listeners;
mod offers;
mod oidc;
mod openfaas;
mod owners_grants;
mod private_text;
mod requests;
mod rights;
mod transfers;
mod upkeep;
