//! `muster instances`: list instances.

use muster_client::List;
use muster_client::api::Instance;

use super::completion;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::{memory, moment};
use super::output::Table;
use super::paging::Paging;

/// List instances and their utilization
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// Only instances of this function
    #[arg(value_name = "NAME", add = completion::functions())]
    name: Option<String>,
    /// Include instances that have ended
    #[arg(long, short)]
    all: bool,
    #[command(flatten)]
    paging: Paging,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let name = arguments.name.as_deref();
    let of = name.map(|name| format!(" of function `{name}`")).unwrap_or_default();
    let listed = arguments.paging.read(&context.client, List::instances(name, arguments.all)).await;
    let instances = listed.doing(format_args!("list instances{of}"))?;
    context.output.list(&instances, &format!("instances{of}"), || table(&instances))
}

fn table(instances: &[Instance]) -> Table {
    let mut table = Table::new(&[
        "ID",
        "FUNCTION",
        ">VERSION",
        ">NODE",
        "PHASE",
        "?>UTILIZATION",
        "?>IN FLIGHT",
        "?>MEMORY",
        "?CAUSE",
        "LAUNCHED",
        "WHY",
    ]);
    for instance in instances {
        table.row([
            instance.id.clone(),
            instance.function.clone(),
            instance.version.to_string(),
            instance.node.to_string(),
            if instance.sleeping { format!("{}, sleeping", instance.phase) } else { instance.phase.clone() },
            instance.utilization.map(|u| format!("{:.0} %", u * 100.0)).unwrap_or_default(),
            instance.in_flight.map(|n| n.to_string()).unwrap_or_default(),
            memory(instance.memory_mb),
            instance.cause.clone(),
            moment(&instance.launched_at),
            instance.reason.clone().unwrap_or_default(),
        ]);
    }
    table
}
