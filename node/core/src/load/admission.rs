//! Whether a request may wait for a slot, and for how long.
//!
//! * A request must start early enough to finish, judged by recent [`Durations`].
//! * A [`Backlog`] that keeps growing although no instance is launched is cut to a short one.
//!
//! All points in time are by the node's monotonic clock.

mod backlog;
mod concurrency;
mod durations;

pub use self::backlog::{Backlog, Departure, Refusal, Situation};
pub use self::concurrency::Paces;
pub use self::durations::{Durations, ServiceTime};

fn admits_all() -> bool {
    crate::mutant!("overload-admitted")
}

#[cfg(test)]
mod tests;
