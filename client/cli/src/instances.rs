//! `muster instances`: list instances, and stop one.

use muster_client::List;
use muster_client::api::Instance;

use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::{memory, moment};
use super::output::{Table, note};
use super::paging::Paging;
use super::{completion, nouns};

/// List instances and their utilization
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// Only instances of this function
    #[arg(value_name = "NAME", add = completion::functions())]
    name: Option<String>,
    /// Only instances of this tenant of the function
    #[arg(long, value_name = "ID", value_parser = super::tenants::parse, requires = "name")]
    tenant: Option<String>,
    /// Include instances that have ended
    #[arg(long, short)]
    all: bool,
    #[command(flatten)]
    paging: Paging,
}

#[derive(clap::Subcommand)]
pub(super) enum Verb {
    List(Arguments),
    /// Show an instance, also one that has ended recently
    Show {
        /// The id of the instance
        id: String,
    },
    /// Stop an instance within seconds, and break off its requests
    ///
    /// A program that ignores SIGTERM gets its grace period, but at most 30 s. Another one starts if the function needs it. To replace instances without cutting a request, use `muster deploy --restart`.
    Stop {
        /// The id of the instance
        id: String,
    },
    #[command(hide = true)]
    Delete(nouns::Ignored),
}

impl Verb {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Verb::List(arguments) => run(context, arguments).await,
            Verb::Show { id } => {
                let what = format!("instance `{id}`");
                let all = Paging::default().read(&context.client, List::instances(None, None, true)).await;
                let all = all.doing(format_args!("show {what}"))?;
                let instance = nouns::find(all, &what, |instance| instance.id == id)?;
                context.output.show(&instance, || table(std::slice::from_ref(&instance)).only_row())
            }
            Verb::Stop { id } => {
                context.client.stop_instance(&id).await.changing(format_args!("stop instance `{id}`"))?;
                note(&format!("instance `{id}` is stopping"));
                Ok(())
            }
            Verb::Delete(_) => Err(Failure::Usage(
                "`muster instances stop` ends one instance, `muster deploy --restart` replaces those of a function, and \
                 `muster nodes drain` those of a node"
                    .into(),
            )),
        }
    }
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let name = arguments.name.as_deref();
    let of = name.map(|name| format!(" of function `{name}`")).unwrap_or_default();
    let list = List::instances(name, arguments.tenant.as_deref(), arguments.all);
    let listed = arguments.paging.read(&context.client, list).await;
    let instances = listed.doing(format_args!("list instances{of}"))?;
    context.output.list(&instances, &format!("instances{of}"), || table(&instances))
}

fn table(instances: &[Instance]) -> Table {
    let mut table = Table::new(&[
        "ID",
        "FUNCTION",
        "TENANT",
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
            instance.tenant.clone().unwrap_or_default(),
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
    table.omit_if_empty("TENANT");
    table
}
