//! A fixed number of connections. Each sends its next request after the response to the last one.
//!
//! While a function stalls, no new requests are sent, so the latencies show only one slow request for each connection.

use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_client::Client;
use tokio::task::JoinSet;

use super::super::context::Context;
use super::super::failure::Failure;
use super::load::{Load, client_starting_at};
use super::measurements::{Exchange, Measurements};

/// Pause of a connection after it found no reachable node.
const UNREACHABLE_PAUSE: Duration = Duration::from_millis(100);

/// Runs all connections and adds up their measurements.
pub(super) async fn run(
    context: &Context,
    load: Arc<Load>,
    connections: u32,
) -> Result<Measurements, Failure> {
    let mut running = JoinSet::new();
    for number in 0..connections {
        let client = client_starting_at(context, usize::try_from(number).unwrap_or_default())?;
        let load = Arc::clone(&load);
        running.spawn(async move { connection(&client, &load).await });
    }
    let mut total = Measurements::new()?;
    while let Some(ended) = running.join_next().await {
        total.add(ended.map_err(|error| Failure::failed(format!("a connection crashed: {error}")))??);
    }
    Ok(total)
}

async fn connection(client: &Client, load: &Load) -> Result<Measurements, Failure> {
    let mut measured = Measurements::new()?;
    loop {
        let start = Instant::now();
        if !load.admits(start) {
            return Ok(measured);
        }
        let exchange = Exchange::run(client, &load.template, start).await;
        let found_no_node = exchange.found_no_node();
        if load.counts(start) {
            measured.record(exchange);
        }
        if found_no_node {
            tokio::time::sleep(UNREACHABLE_PAUSE).await;
        }
    }
}
