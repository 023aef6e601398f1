//! What is measured about the requests of a run.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use muster_client::{Client, Error};

use super::super::failure::Failure;
use super::load::RequestTemplate;

/// The longest latency that can be recorded, in microseconds. Longer ones count as this long.
const LATENCY_MAX_US: u64 = 3_600_000_000;

pub(super) struct Measurements {
    /// In microseconds, of responses with a status below 400.
    pub(super) latencies: Histogram<u64>,
    pub(super) by_status: BTreeMap<String, u64>,
    pub(super) cold_starts: u64,
    /// Requests that were not sent, because too many others were waiting for an answer.
    pub(super) not_started: u64,
    /// The first error, as an example.
    pub(super) error: Option<Error>,
}

/// One request that has ended.
pub(super) struct Exchange {
    latency: Duration,
    /// The status, and whether it was a cold start.
    result: Result<(u16, bool), Error>,
}

impl Exchange {
    /// Sends one request and reads the whole response. The latency counts from `start`.
    pub(super) async fn run(client: &Client, template: &RequestTemplate, start: Instant) -> Self {
        let result = exchange(client, template).await;
        Exchange { latency: start.elapsed(), result }
    }

    pub(super) fn found_no_node(&self) -> bool {
        matches!(self.result, Err(Error::Unreachable { .. }))
    }
}

async fn exchange(client: &Client, template: &RequestTemplate) -> Result<(u16, bool), Error> {
    let mut answer = client.invoke(&template.function, template.request()).await?;
    while answer.body.chunk().await?.is_some() {}
    Ok((answer.status.as_u16(), answer.cold_start))
}

impl Measurements {
    pub(super) fn new() -> Result<Self, Failure> {
        // Three significant digits: 0.1 %, which is less than the difference between two runs.
        let latencies = Histogram::new_with_bounds(1, LATENCY_MAX_US, 3)
            .map_err(|e| Failure::failed(format!("cannot record latencies: {e}")))?;
        Ok(Measurements {
            latencies,
            by_status: BTreeMap::new(),
            cold_starts: 0,
            not_started: 0,
            error: None,
        })
    }

    pub(super) fn record(&mut self, exchange: Exchange) {
        let status = match exchange.result {
            Ok((status, cold_start)) => {
                self.cold_starts += u64::from(cold_start);
                if status < 400 {
                    let us = u64::try_from(exchange.latency.as_micros()).unwrap_or(u64::MAX);
                    self.latencies.saturating_record(us);
                }
                Some(status)
            }
            Err(error) => {
                let status = error.status();
                self.error.get_or_insert(error);
                status
            }
        };
        let status = status.map_or("none".to_owned(), |status| status.to_string());
        *self.by_status.entry(status).or_default() += 1;
    }

    pub(super) fn add(&mut self, other: Measurements) {
        // Cannot fail: both histograms have the same bounds.
        let _ = self.latencies.add(&other.latencies);
        for (status, count) in other.by_status {
            *self.by_status.entry(status).or_default() += count;
        }
        self.cold_starts += other.cold_starts;
        self.not_started += other.not_started;
        self.error = self.error.take().or(other.error);
    }
}
