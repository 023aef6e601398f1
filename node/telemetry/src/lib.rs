//! Sends traces of invocations and the output of functions to the operator's services.
//!
//! [`spans`] and [`output`] each fill a queue. [`export`] sends it in batches, as [`otlp`] or in one of the [`log_formats`].
//! [`config`] completes the file with the [`variables`] of OpenTelemetry, of which most are for one signal's [`exporter`].
//!
//! OpenTelemetry's SDK has one resource for each provider, where each function needs its own. It also ignores the variables for
//! certificates and for turning exports off.
//!
//! **Invariant.** A receiver that is slow or down delays no invocation. What cannot be sent is dropped and counted.

mod config;
mod export;
mod exporter;
mod log_formats;
pub mod log_output;
mod loki;
mod otlp;
mod output;
mod spans;
mod variables;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

pub use self::config::TelemetryConfig;
pub use self::output::forward_output;
pub use self::spans::export_traces;

/// Counts what was not delivered. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Telemetry {
    pub dropped_traces: Arc<AtomicU64>,
    pub dropped_lines: Arc<AtomicU64>,
    /// For each export, when it began the first batch after its last success.
    unconfirmed: Arc<Mutex<BTreeMap<String, Instant>>>,
}

impl Telemetry {
    /// An export that has delivered no batch whole for `patience`, such as "traces to collector:4318".
    pub fn failing(&self, patience: Duration) -> Option<String> {
        let unconfirmed = self.unconfirmed.lock();
        unconfirmed.iter().find(|(_, since)| since.elapsed() >= patience).map(|(export, _)| export.clone())
    }
}
