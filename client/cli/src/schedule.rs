//! `muster schedule`: the schedules of functions.

use clap::Subcommand;
use muster_client::List;
use muster_client::api::ScheduleStatus;
use muster_outbound::redact::tokens;

use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::moment;
use super::nouns;
use super::output::{Table, escaped, note};
use super::paging::Paging;

/// Show, run, pause and resume schedules
#[derive(clap::Args)]
#[command(after_help = "Schedules are created in the function's file, in `[[schedules]]`.")]
pub(super) struct Arguments {
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Subcommand)]
enum Action {
    /// List schedules with their next due time and last run
    List {
        /// Only the schedules of this function
        #[arg(value_name = "FUNCTION")]
        function: Option<String>,
        #[command(flatten)]
        paging: Paging,
    },
    /// Show the next due times and last runs of a schedule
    Show(ScheduleArguments),
    /// Run a schedule now, or after its unfinished runs unless they may overlap
    Run(ScheduleArguments),
    /// Pause a schedule
    Pause(ScheduleArguments),
    /// Resume a paused schedule
    Resume(ScheduleArguments),
    /// Remove a schedule from its function, which gets a new version
    Delete(ScheduleArguments),
}

#[derive(clap::Args)]
struct ScheduleArguments {
    /// The function
    #[arg(value_name = "FUNCTION")]
    function: String,
    /// The name of the schedule
    #[arg(value_name = "SCHEDULE")]
    schedule: String,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Context { client, output, .. } = context;
    match arguments.action.unwrap_or(Action::List { function: None, paging: Paging::default() }) {
        Action::List { function, paging } => {
            let of = function.as_ref().map(|function| format!(" of `{function}`")).unwrap_or_default();
            let found = paging.read(client, List::schedules(function.as_deref())).await;
            let found = found.doing(format_args!("list the schedules{of}"))?;
            output.list(&found, &format!("schedules{of}"), || table(&found, function.is_none()))
        }
        Action::Show(ScheduleArguments { function, schedule }) => {
            let doing = format!("show the schedule `{schedule}` of `{function}`");
            let found = client.schedules(&function).await.doing(&doing)?;
            let found = found.into_iter().find(|known| known.name == schedule).ok_or_else(|| {
                Failure::failed(format!("cannot {doing}: the function has no schedule with this name"))
            })?;
            let spec = client.function(&function).await.ok().map(|function| function.spec);
            let command =
                spec.into_iter().flat_map(|spec| spec.schedules).find(|known| known.name == schedule);
            let command = command
                .and_then(|known| known.command)
                .map(|line| format!("Command  {}\n\n", escaped(&tokens(&line))));
            output.show(&found, || command.unwrap_or_default() + &details(&found))
        }
        Action::Run(ScheduleArguments { function, schedule }) => {
            let doing = format!("run the schedule `{schedule}` of `{function}`");
            let started = client.run_schedule(&function, &schedule).await.changing(&doing)?;
            output.show(&started, || started.id.clone())
        }
        Action::Delete(ScheduleArguments { function, schedule }) => {
            let what = format!("schedule `{schedule}` of `{function}`");
            let all = client.schedules(&function).await.doing(format_args!("delete the {what}"))?;
            nouns::find(all, &what, |known| known.name == schedule)?;
            let updated = client
                .update_function(&function, |spec| spec.schedules.retain(|known| known.name != schedule));
            updated.await.changing(format_args!("delete the {what}"))?;
            note(&format!("{what} deleted: remove it from the function's file too"));
            Ok(())
        }
        Action::Pause(chosen) => pause(context, chosen, true).await,
        Action::Resume(chosen) => pause(context, chosen, false).await,
    }
}

async fn pause(context: &Context, chosen: ScheduleArguments, pause: bool) -> Result<(), Failure> {
    let ScheduleArguments { function, schedule } = chosen;
    let verb = if pause { "pause" } else { "resume" };
    let changed = context.client.pause_schedule(&function, &schedule, pause).await;
    changed.changing(format_args!("{verb} the schedule `{schedule}` of `{function}`"))?;
    note(&format!("schedule `{schedule}` of `{function}` is {verb}d"));
    Ok(())
}

fn table(schedules: &[ScheduleStatus], with_function: bool) -> Table {
    let headers = ["FUNCTION", "SCHEDULE", "CRON", "TIME ZONE", "NEXT", "LAST", "RESULT"];
    let mut table = Table::new(&headers[usize::from(!with_function)..]);
    for schedule in schedules {
        let next = if schedule.paused { "paused".to_owned() } else { first(schedule.next.first()) };
        let last = schedule.runs.first();
        let cells = [
            schedule.function.clone().unwrap_or_default(),
            schedule.name.clone(),
            schedule.cron.clone(),
            schedule.time_zone.clone(),
            next,
            first(last.map(|run| &run.due)),
            last.map(result).unwrap_or_default(),
        ];
        table.row(cells.into_iter().skip(usize::from(!with_function)));
    }
    table
}

fn first(time: Option<&String>) -> String {
    time.map(|time| moment(time)).unwrap_or_default()
}

fn result(run: &muster_client::api::ScheduleRun) -> String {
    match (&run.invocation, run.state) {
        (None, _) => "skipped".to_owned(),
        (_, Some(state)) => format!("{state:?}").to_lowercase(),
        (_, None) => String::new(),
    }
}

fn details(schedule: &ScheduleStatus) -> String {
    let mut table = Table::new(&["DUE", "RESULT", ">STATUS", "INVOCATION"]);
    for due in schedule.next.iter().rev() {
        table.row([moment(due), String::new(), String::new(), String::new()]);
    }
    for run in &schedule.runs {
        let status = run.status.map(|status| status.to_string()).unwrap_or_default();
        table.row([moment(&run.due), result(run), status, run.invocation.clone().unwrap_or_default()]);
    }
    table.to_string()
}
