//! The protocol `lines`: one line of JSON for each request and answer.
//!
//! * [`message`] has their form.
//! * [`direct`] says how a node exchanges [`frame`]s with a built-in handler instead, without the adapter in between.

pub mod direct;
pub mod frame;
pub mod message;
