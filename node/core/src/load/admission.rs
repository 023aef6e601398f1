//! Whether a request may wait for a slot, and for how long.
//!
//! All points in time are by the node's monotonic clock.

mod backlog;
mod concurrency;
mod durations;

pub use self::backlog::{Backlog, Wait};
pub use self::concurrency::Paces;
pub use self::durations::{Durations, ServiceTime};

#[cfg(test)]
mod tests;
