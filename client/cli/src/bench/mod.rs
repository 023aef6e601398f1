//! `muster bench`: send many requests to a function and measure the latency.
//!
//! [`closed_loop`] measures how fast the function can answer, [`open_loop`] how long its callers wait at a given rate.

mod closed_loop;
mod histogram;
mod load;
mod measurements;
mod open_loop;
mod report;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;

use self::load::{Load, RequestTemplate};
use self::measurements::Measurements;
use self::report::Report;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::parse_duration;
use super::output::note;

const CONNECTIONS_MAX: u32 = 10_000;
/// The default of `--connections` with `--rate`.
const IN_FLIGHT_MAX: u32 = 1_000;
const RATE_MAX: u64 = 1_000_000;
const DEFAULT_DURATION: Duration = Duration::from_secs(10);

/// Send many requests to a function and measure the latency
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The function
    #[arg(value_name = "NAME")]
    name: String,
    /// Concurrent requests. Without --rate, each connection sends its next request after the response to the last one.
    /// With --rate, this is the most at a time [default: 1, or 1000 with --rate]
    #[arg(long, short, value_parser = clap::value_parser!(u32).range(1..=i64::from(CONNECTIONS_MAX)))]
    connections: Option<u32>,
    /// Requests per second. They start on schedule, whether earlier ones have completed or not, and the latency counts
    /// from the scheduled start
    #[arg(long, short, value_parser = clap::value_parser!(u64).range(1..=RATE_MAX))]
    rate: Option<u64>,
    /// Total number of requests
    #[arg(long, short = 'n', value_name = "COUNT", conflicts_with = "duration", value_parser = clap::value_parser!(u64).range(1..))]
    requests: Option<u64>,
    /// How long to measure, such as 30s or 5m [default: 10s, unless --requests is given]
    #[arg(long, alias = "seconds", value_parser = parse_duration)]
    duration: Option<Duration>,
    /// How long to send requests before the measurement begins
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    warm_up: Option<Duration>,
    /// Request body, sent with POST. Without it, the requests are GETs
    #[arg(long, short, value_name = "DATA", allow_hyphen_values = true)]
    data: Option<String>,
    /// Path and query below the function
    #[arg(long, short, default_value = "", hide_default_value = true)]
    path: String,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let load = Arc::new(load(&arguments));
    let connections =
        arguments.connections.unwrap_or(if arguments.rate.is_some() { IN_FLIGHT_MAX } else { 1 });
    let running = async {
        match arguments.rate {
            Some(rate) => open_loop::run(context, load.clone(), rate, connections).await,
            None => closed_loop::run(context, load.clone(), connections).await,
        }
    };
    let measured = tokio::select! {
        measured = running => measured?,
        () = interrupted_twice(&load) => {
            return Err(Failure::failed("interrupted before all requests completed"));
        }
    };
    let elapsed = load.measured_from.elapsed();
    let report = Report::new(&arguments.name, arguments.rate, connections, &measured, elapsed);
    context.output.show(&report, || report.text())?;
    finish(&arguments.name, measured)
}

fn load(arguments: &Arguments) -> Load {
    let began = Instant::now();
    let measured_from = began + arguments.warm_up.unwrap_or_default();
    let span = arguments.duration.or(arguments.requests.is_none().then_some(DEFAULT_DURATION));
    Load {
        template: RequestTemplate {
            function: arguments.name.clone(),
            path: arguments.path.clone(),
            data: arguments.data.clone().map(Bytes::from),
        },
        began,
        measured_from,
        until: span.map(|span| measured_from + span),
        left: arguments.requests.map(AtomicU64::new),
        interrupted: AtomicBool::new(false),
    }
}

/// Resolves at the second Ctrl-C. After the first, no more requests are sent.
async fn interrupted_twice(load: &Load) {
    for _ in 0..2 {
        if tokio::signal::ctrl_c().await.is_err() {
            return std::future::pending().await;
        }
        load.interrupted.store(true, Relaxed);
    }
}

/// Fails if no request succeeded.
fn finish(function: &str, measured: Measurements) -> Result<(), Failure> {
    if measured.not_started > 0 {
        note(&format!(
            "{} requests could not be started on schedule, because the most allowed by --connections were waiting for a \
             response. The latencies do not include them",
            measured.not_started
        ));
    }
    let succeeded = !measured.latencies.is_empty();
    match measured.error {
        Some(error) if !succeeded => Err(error).doing(format_args!("load function `{function}`")),
        Some(error) => {
            note(&format!("some requests failed, for example: {error}"));
            Ok(())
        }
        None if !succeeded => Err(Failure::failed(format!("no request to function `{function}` succeeded"))),
        None => Ok(()),
    }
}
