//! Requests that start on schedule, whether earlier ones were answered or not, as those of independent callers do.
//!
//! The latency counts from the scheduled start. So a stall of the function shows in every request that it delays, and not
//! only in the one that was under way ("coordinated omission").

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use muster_client::Client;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::super::context::Context;
use super::super::failure::Failure;
use super::load::{Load, client_starting_at};
use super::measurements::{Exchange, Measurements};

/// How soon an interrupted run ends while it waits for the next start.
const SLEEP_MAX: Duration = Duration::from_millis(100);

struct Run {
    load: Arc<Load>,
    /// One client per node, which it tries first. Requests use them round-robin.
    clients: Vec<Client>,
    rate: u64,
    /// A permit for each request that may still be sent now.
    free: Arc<Semaphore>,
    measured: Mutex<Measurements>,
}

/// Starts `rate` requests a second, but none while `in_flight_max` are waiting for an answer.
pub(super) async fn run(
    context: &Context,
    load: Arc<Load>,
    rate: u64,
    in_flight_max: u32,
) -> Result<Measurements, Failure> {
    let clients = (0..context.urls.len()).map(|number| client_starting_at(context, number));
    let run = Arc::new(Run {
        load,
        clients: clients.collect::<Result<_, _>>()?,
        rate,
        free: Arc::new(Semaphore::new(usize::try_from(in_flight_max).unwrap_or(usize::MAX))),
        measured: Mutex::new(Measurements::new()?),
    });
    let starting = Arc::clone(&run);
    // On a thread of its own, because tokio's timers are a millisecond late.
    let started = tokio::task::spawn_blocking(move || starting.start_requests(&Handle::current())).await;
    started.map_err(|error| Failure::failed(format!("the schedule crashed: {error}")))?;
    // All permits are free again when the last request has ended.
    let _all = run.free.acquire_many(in_flight_max).await;
    Ok(std::mem::replace(&mut *run.measured(), Measurements::new()?))
}

impl Run {
    fn start_requests(self: &Arc<Self>, runtime: &Handle) {
        for number in 0.. {
            let due = self.load.began + since_start(number, self.rate);
            while let Some(left) = due.checked_duration_since(Instant::now()).filter(|left| !left.is_zero())
                && !self.load.interrupted.load(Relaxed)
            {
                thread::sleep(left.min(SLEEP_MAX));
            }
            if !self.load.admits(due) {
                return;
            }
            match Arc::clone(&self.free).try_acquire_owned() {
                Ok(permit) => {
                    let run = Arc::clone(self);
                    runtime.spawn(async move {
                        run.request(number, due).await;
                        drop(permit);
                    });
                }
                Err(_all_taken) => self.measured().not_started += u64::from(self.load.counts(due)),
            }
        }
    }

    async fn request(&self, number: u64, due: Instant) {
        let turn = usize::try_from(number).unwrap_or_default() % self.clients.len();
        let exchange = Exchange::run(&self.clients[turn], &self.load.template, due).await;
        if self.load.counts(due) {
            self.measured().record(exchange);
        }
    }

    fn measured(&self) -> MutexGuard<'_, Measurements> {
        self.measured.lock()
    }
}

/// When a request is due, computed so that rounding errors do not accumulate.
fn since_start(number: u64, rate: u64) -> Duration {
    Duration::from_secs(number / rate) + Duration::from_nanos(number % rate * 1_000_000_000 / rate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starts_are_spread_evenly() {
        for (number, rate, ns) in [
            (0, 3, 0),
            (1, 3, 333_333_333),
            (3, 3, 1_000_000_000),
            (3_000_000_001, 1_000_000, 3_000_000_001_000),
        ] {
            assert_eq!(since_start(number, rate), Duration::from_nanos(ns), "{number} at {rate}/s");
        }
    }
}
