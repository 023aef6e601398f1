//! `muster rollback`: go back to an earlier version of a function.

use muster_client::api::ScheduleStatus;

use super::changes::changes;
use super::consent::Consent;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::output::note;
use super::plan::{self, Plan};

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
    consent: Consent,
    #[command(flatten)]
    plan: Plan,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Arguments { name, to, consent, plan } = arguments;
    let doing = format!("roll back function `{name}`");
    if plan.is_asked {
        let planned = context.client.plan_rollback(&name, to).await.doing(&doing)?;
        return plan::show(context, planned, &consent, None);
    }
    let before = context.client.function(&name).await.doing(&doing)?.spec;
    let rolled_back = consent.send(&context.client, async |client| client.roll_back(&name, to).await).await;
    let function = rolled_back.changing(&doing)?;
    let restored =
        function.restores.map_or("an earlier version".to_owned(), |number| format!("version {number}"));
    note(&format!("function `{name}` goes back: version {} is a copy of {restored}", function.version));
    let changes = changes(&before, &function.spec);
    if !changes.is_empty() {
        note(&format!("  changed: {}", changes.join(", ")));
    }
    super::up::guarantees::note_weaker(&name, &before, &function.spec);
    let routes = function.spec.routes.iter().map(|route| format!("{}{}", route.host, route.path));
    if !function.spec.routes.is_empty() {
        note(&format!("  routes: {}", routes.into_iter().collect::<Vec<_>>().join(", ")));
    }
    if let Some(warning) = &function.warning {
        note(&format!("warning: {warning}"));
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
    super::deploy::wait(context, &function).await.map(drop)
}
