//! `muster rollback`: go back to an earlier version of a function.

use muster_client::api::ScheduleStatus;

use super::changes::changes;
use super::context::Context;
use super::deployment::{Deployment, Flags, Origin, Owners};
use super::failure::{ErrorContext, Failure};
use super::output::note;
use super::ticket::Ticket;

/// Roll back to an earlier version of a function, and wait until it serves
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  muster rollback hello\n  muster rollback hello --to 3")]
pub(super) struct Arguments {
    /// The function
    #[arg(value_name = "NAME")]
    name: String,
    /// The version to restore [default: the last one that worked, except those that were rolled back]
    #[arg(long, value_name = "VERSION")]
    to: Option<u64>,
    #[command(flatten)]
    flags: Flags,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Arguments { name, to, flags } = arguments;
    let present = context.client.function(&name).await.doing(format_args!("roll back function `{name}`"))?;
    let before = present.spec.clone();
    // Nothing is built, so no later deployment can overtake it.
    let ticket = Ticket { client: context.client.clone(), account: None };
    let deployment = Deployment::new(name.clone(), Origin::Earlier(to), Some(present));
    let Some(deployed) = deployment.run(context, &ticket, &flags, &Owners::default()).await? else {
        return Ok(());
    };
    let function = &deployed.function;
    let restored =
        function.restores.map_or("an earlier version".to_owned(), |number| format!("version {number}"));
    note(&format!("function `{name}` goes back: version {} is a copy of {restored}", function.version));
    let changes = changes(&before, &function.spec);
    if !changes.is_empty() {
        note(&format!("  changed: {}", changes.join(", ")));
    }
    let routes = function.spec.routes.iter().map(|route| format!("{}{}", route.host, route.path));
    if !function.spec.routes.is_empty() {
        note(&format!("  routes: {}", routes.into_iter().collect::<Vec<_>>().join(", ")));
    }
    if function.spec.schedules.iter().any(|schedule| !before.schedules.contains(schedule)) {
        let schedules = context.client.schedules(&name).await;
        let schedules = schedules.doing(format_args!("list the schedules of `{name}`"))?;
        for ScheduleStatus { name: schedule, .. } in schedules.iter().filter(|schedule| schedule.paused) {
            note(&format!(
                "schedule `{schedule}` is still paused: `muster schedule resume {name} {schedule}` resumes it"
            ));
        }
    }
    deployed.wait(context).await.map(drop)
}
