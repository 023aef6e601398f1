//! Background work: who runs it, and when.
//!
//! * [`Tasks`] supervises named tasks. It stops them when the node stops, and reports if one of them panics.
//! * [`every`], [`repeat`], [`on_change`] and [`while_leader`] run work in rounds. Their pauses end at [shared ticks](tick_within).
//! * [`Retry`] repeats one operation until it succeeds.
//!
//! ```text
//! tasks.spawn("key uses", every(CHECK_EVERY, async move || report(&gateway, &mut used).await));
//! ```
//!
//! A round is an `async move` closure that owns its state. The compiler often cannot prove that the future is `Send` if
//! the closure captures a reference or a trait object directly; a struct around them helps.
//!
//! Everything here waits on tokio's clock and uses no randomness, so the simulation stays deterministic.

mod retry;
mod rounds;
mod supervisor;
#[cfg(test)]
mod tests;
mod ticks;

pub use retry::{Retry, jittered};
pub use rounds::{Leadership, Next, every, on_change, repeat, while_leader};
pub use supervisor::Tasks;
pub use ticks::{start_ticks, tick_within};
