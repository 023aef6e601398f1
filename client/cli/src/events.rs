//! `muster events`: what happened, and when.

use muster_client::List;
use muster_client::api::ClusterEvent;

use super::completion;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::parse_time;
use super::output::Table;
use super::paging::Paging;

/// List a month of problems, failures, deployments and changes of nodes
///
/// A problem is listed once it has lasted, with the time at which it began, and again when it has ended.
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// Only events about this function
    #[arg(long, value_name = "NAME", add = completion::functions())]
    function: Option<String>,
    /// Only events from this time on: 2026-11-23T10:00:00Z, a date, or a time before now such as 12h
    #[arg(long, value_parser = parse_time, value_name = "TIME")]
    since: Option<String>,
    #[command(flatten)]
    paging: Paging,
}

pub(super) async fn run(
    context: &Context,
    Arguments { function, since, paging }: Arguments,
) -> Result<(), Failure> {
    let list = List::events(function.as_deref(), since.as_deref());
    let events = paging.read(&context.client, list).await.doing("list events")?;
    context.output.list(&events, "events", || table(&events))
}

fn table(events: &[ClusterEvent]) -> Table {
    let mut table = Table::new(&["TIME", "KIND", "?CODE", "WHAT"]);
    for event in events {
        // To the second, as `muster logs --since` takes it.
        let time =
            event.time.split_once('.').map_or(event.time.clone(), |(seconds, _)| format!("{seconds}Z"));
        table.row([time, event.kind.clone(), event.code.clone(), event.text()]);
    }
    table
}
