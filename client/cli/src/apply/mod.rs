//! `muster apply`: makes the cluster match a directory.
//!
//! [`directory`] reads the files, and [`builds`] makes a deployment of each function. [`steps`] turns them into requests, in the [`order`] of their dependencies, [`prune`] adds
//! the deletions, and [`routes`] the moves of host names. A node tries all requests on a copy of its state ([`check`]), [`drift`]
//! adds what was set outside the specs, and [`diff`] shows the result. Unless the [`guards`] or the [`harms`] object, [`perform`] sends them.
//!
//! **Invariant.** Nothing is uploaded or changed before every file is read, every project is built, and the node has accepted
//! every request in its plan.

mod account_file;
mod builds;
mod check;
mod diff;
mod directory;
mod drift;
mod guards;
mod harms;
mod order;
mod perform;
mod present;
mod prune;
mod report;
mod routes;
mod steps;
mod workers;

use std::path::PathBuf;

use muster_client::api::DryRun;

use super::consent::Consent;
use super::context::Context;
use super::deployment::Owners;
use super::failure::{ErrorContext, Failure};
use super::output::note;
use super::ticket::Ticket;
use builds::Builds;
use directory::Directory;
use present::Present;
use steps::Step;

/// Make the cluster match a directory of function, connector, plan and account files
///
/// A subdirectory with a `function.toml` is built as by `muster up`. Every other TOML file describes a function, a plan or an
/// account. Nothing is changed unless all files are valid and the cluster would accept all changes. What is already as its
/// file says is left alone. A run fails if a later one has overtaken it.
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The directory. Hidden files and those that `.musterignore` lists are skipped
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Check the files and print the differences, but change nothing
    #[arg(long = "plan", visible_alias = "dry-run")]
    dry_run: bool,
    /// Once the rest is ready, delete the functions, plans and accounts that have no file, if the directory has files of their
    /// kind
    #[arg(long)]
    prune: bool,
    /// Prune even what has unfinished invocations or callers, and even if more is deleted than kept
    #[arg(long, requires = "prune")]
    force: bool,
    /// Wait until each function is ready that is new, changed, still starting or failing to start
    #[arg(long, short)]
    wait: bool,
    #[command(flatten)]
    owners: Owners,
    #[command(flatten)]
    consent: Consent,
}

/// What is fixed once the projects are built.
struct Run<'a> {
    context: &'a Context,
    arguments: Arguments,
    directory: Directory,
    caller: String,
    ticket: Ticket,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let directory = Directory::read(&arguments.dir)?;
    // An empty plan refuses a caller who may apply nothing, before anything is built.
    let caller = context.client.dry_run(&DryRun::default()).await.doing("check the changes")?.account;
    let ticket = Ticket::unless_plan(&context.client, arguments.dry_run, arguments.force).await?;
    let mut builds = Builds::of(context, &directory).await?;
    let run = Run { context, arguments, directory, caller, ticket };
    let (mut present, mut steps) = run.prepare(&mut builds).await?;
    let mut allowed = run.arguments.consent.allowed();
    if run.arguments.dry_run {
        report::show(context, &steps, true)?;
        guards::check(&run, &present, &steps).await?;
        harms::check(&run.arguments, &present, &steps, &mut allowed)?;
        note("this was a plan: nothing was changed");
        return Ok(());
    }
    let ticket = &run.ticket;
    guards::check(&run, &present, &steps).await?;
    harms::check(&run.arguments, &present, &steps, &mut allowed)?;
    // Only a valid run stops the earlier ones. These may have changed something until now, so it looks again.
    match perform::claim(ticket, &steps).await {
        // The later run has the same files.
        Err(Failure::Request { error, .. })
            if error.status() == Some(409) && !steps.iter().any(Step::has_effect) => {}
        claimed => {
            claimed?;
            (present, steps) = run.prepare(&mut builds).await?;
            guards::check(&run, &present, &steps).await?;
            harms::check(&run.arguments, &present, &steps, &mut allowed)?;
        }
    }
    report::show(context, &steps, false)?;
    let performed = perform::all(&run, &present, &steps, builds).await;
    // A later run may have pruned what this one waits for.
    if performed.as_ref().is_err_and(|failure| failure.has_status(404))
        && let Err(overtaken) = perform::claim(ticket, &steps).await
        && overtaken.has_status(409)
    {
        return Err(overtaken);
    }
    performed
}

impl Run<'_> {
    /// Reads the cluster, and finds what each file changes.
    async fn prepare(&self, builds: &mut Builds) -> Result<(Present, Vec<Step>), Failure> {
        let client = &self.context.client;
        let present = Present::read(self.context, self.caller.clone()).await?;
        let mut steps = steps::of(&self.directory, builds, &present, &self.ticket).await?;
        if self.arguments.prune {
            steps.extend(prune::steps(&self.directory, &steps, &present)?);
        }
        let mut steps = order::sorted(steps, &present.functions);
        routes::postpone(&mut steps, &present);
        check::all(self.context, &mut steps).await?;
        drift::find(client, &present, &mut steps).await?;
        workers::note_dropped(&mut steps, &present);
        Ok((present, steps))
    }
}
