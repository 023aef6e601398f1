//! The Rust client of Muster: every endpoint of the HTTP API as a typed method, over a transport
//! that fails over between nodes.
//!
//! ```no_run
//! # async fn example() -> Result<(), muster_client::Error> {
//! use muster_client::{Client, Key, Request};
//!
//! let key = Key::new("mk_…")?;
//! let client = Client::new(["http://10.0.0.1:8081", "http://10.0.0.2:8081"], Some(key))?;
//! let response = client.invoke("alpha", Request::post(r#"{"args":{"prompt":"hello"}}"#)).await?;
//! println!("{} from {:?}", response.status, response.instance);
//! let body = response.body.bytes().await?;
//! # Ok(())
//! # }
//! ```
//!
//! Start with [`Client`], which explains retries, and [`Error`], which tells whether a failed request may
//! have had an effect.
//!
//! `transport.rs` does the failover, and `nodes.rs` finds a node that responds; the endpoints are in one file per resource. The
//! `muster` command line (`client/cli`) is built on this library.

#![allow(
    clippy::field_reassign_with_default,
    clippy::allow_attributes,
    reason = "the types of the API are sealed here, except in a build of the whole workspace"
)]

mod accounts;
mod audit;
mod body;
mod calls;
mod client;
mod cluster;
mod credit;
mod deletions;
mod dry_run;
mod error;
mod events;
mod exec;
mod functions;
mod grants;
mod invoke;
mod key;
mod lists;
mod log_reader;
mod logs;
mod nodes;
mod notifications;
mod packages;
mod plans;
mod probe;
mod protection;
mod proxy;
mod readiness;
mod references;
mod requests;
mod restore;
mod secrets;
mod series;
mod services;
mod sessions;
mod sign_in;
mod statements;
mod teams;
mod tenants;
mod tickets;
mod tls;
mod transport;
mod unknown;
mod usage;
mod uses;
mod versions;
mod volumes;

pub use body::{Body, ResponseBody};
pub use client::{Client, Consistency, Options};
pub use error::{Error, UnreachableNode};
pub use exec::{AttachError, Execution};
pub use functions::PutOptions;
pub use invoke::{Invocation, Request};
pub use key::Key;
pub use lists::{List, Page};
pub use log_reader::{LogFilter, LogReader};
pub use logs::{LogQuery, Logs};
pub use muster_api as api;
pub use muster_archive as archive;
pub use requests::RequestFilter;
pub use restore::RestoreOptions;
pub use statements::StatementQuery;
pub use unknown::Unknown;
pub use usage::UsageQuery;
