//! The protocol `lines`: one line of JSON for each request and answer.
//!
//! * [`message`] has their form.
//! * [`direct`] says how a node exchanges them with a built-in handler, without the adapter in between.

pub mod direct;
pub mod message;
