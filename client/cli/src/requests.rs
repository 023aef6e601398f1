//! `muster requests`: a function's recent failed, slow and sampled requests.

use std::time::Duration;

use muster_client::RequestFilter;
use muster_client::api::{REQUESTS_LIMIT_MAX, RecentRequest};

use super::completion;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::{latency, moment};
use super::output::{Table, Terminal, note};

/// List a function's recent failed and slow requests, and a sample of the others
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The function
    #[arg(add = completion::functions())]
    name: String,
    /// Only requests that returned 429 or 5xx, or whose response was cut off
    #[arg(long)]
    failed: bool,
    /// Only requests that took at least a second; with --failed, either is enough
    #[arg(long)]
    slow: bool,
    /// Show at most this many, newest first
    #[arg(long, value_name = "N", default_value_t = 50)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(REQUESTS_LIMIT_MAX)))]
    limit: u32,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Arguments { name, failed, slow, limit } = arguments;
    let mut filter = RequestFilter::default();
    filter.failed = failed;
    filter.slow = slow;
    filter.limit = Some(limit);
    let kind = match (failed, slow) {
        (false, false) => "",
        (true, false) => "failed ",
        (false, true) => "slow ",
        (true, true) => "failed or slow ",
    };
    let what = format!("recent {kind}requests of function `{name}`");
    let result = context.client.recent_requests(&name, &filter).await;
    let list = result.doing(format_args!("list the {what}"))?;
    context.output.list(&list.requests, &what, || table(&list.requests))?;
    for missing in &list.missing_nodes {
        note(&format!("node {} {}, so its requests are missing", missing.node, missing.reason));
    }
    if context.output.is_for_people() {
        // Only a request that reached an instance has log lines.
        let served = list.requests.iter().find(|request| request.instance.is_some());
        if let Some(id) = served.and_then(|request| request.invocation_id.as_deref()) {
            note(&format!("to read the log lines of a request:\n  muster logs {name} --invocation {id}"));
        }
    }
    Ok(())
}

fn table(requests: &[RecentRequest]) -> Table {
    let terminal = Terminal::of_stdout();
    let shown = |ms: f64| {
        let duration = Duration::try_from_secs_f64(ms / 1000.0).unwrap_or_default();
        latency(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX), terminal)
    };
    let mut table = Table::new(&[
        "AT",
        "REQUEST",
        "?CALLER",
        "STATUS",
        "?>WAIT",
        ">DURATION",
        "?>VERSION",
        "?INSTANCE",
        "INVOCATION",
    ]);
    table.keep_whole_in_pipes();
    for request in requests {
        let remark = if request.is_async { " (async)" } else { "" };
        table.row([
            moment(&request.time),
            format!("{} {}{remark}", request.method, request.path),
            request.account.clone().unwrap_or_default(),
            match &request.error {
                None => request.status.to_string(),
                Some(code) => format!("{} {code}", request.status),
            },
            request.wait_ms.map(shown).unwrap_or_default(),
            shown(request.duration_ms),
            request.version.map(|number| number.to_string()).unwrap_or_default(),
            request.instance.clone().unwrap_or_default(),
            request.invocation_id.clone().unwrap_or_default(),
        ]);
    }
    table.omit_if_empty("CALLER");
    table
}
