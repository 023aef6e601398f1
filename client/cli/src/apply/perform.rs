//! Makes the changes, waits until they are ready, and prunes last.

use muster_client::api::{Change, Function, TicketClaim};
use muster_client::{Client, Error};
use muster_core::tickets::CLAIMED_MAX;

use super::builds::Builds;
use super::steps::{Kind, Step, send};
use super::{Present, Run, drift, guards};
use crate::context::Context;
use crate::deployment::{Origin, wait};
use crate::failure::{ErrorContext, Failure};
use crate::output::note;
use crate::ticket::{Ticket, patiently};

/// Fails if this run was overtaken, and makes earlier runs fail. Unchanged files count too: they may revert an earlier run's commit.
pub(super) async fn claim(ticket: &Ticket, steps: &[Step]) -> Result<(), Failure> {
    if ticket.account.is_some() {
        for steps in steps.chunks(CLAIMED_MAX) {
            let mut claim = TicketClaim::default();
            for step in steps.iter().filter(|step| step.kept.is_none()) {
                let names = match step.kind {
                    Kind::Plan => &mut claim.plans,
                    Kind::Account => &mut claim.accounts,
                    Kind::Function | Kind::Connector => &mut claim.functions,
                };
                names.push(step.name.clone());
            }
            patiently(|| ticket.client.claim(&claim)).await.doing("apply the directory")?;
        }
    }
    Ok(())
}

pub(super) async fn all(
    run: &Run<'_>,
    present: &Present,
    steps: &[Step],
    mut builds: Builds,
) -> Result<(), Failure> {
    let context = run.context;
    let ticket = &run.ticket;
    let client = &ticket.client;
    let (deletions, updates): (Vec<_>, Vec<_>) =
        steps.iter().filter(|step| step.has_effect()).partition(|step| step.deletes());
    let total = updates.len() + deletions.len();
    let prunes = !deletions.is_empty();
    let stopped = |done: usize| note(&format!("{done} of {total} changes were completed"));
    let mut awaited = Vec::new();
    for (done, step) in updates.iter().enumerate() {
        let deployed = one(run, step, &mut builds).await.inspect_err(|_| stopped(done))?;
        // Scripts expect that the workers exist when the command ends.
        if let Some(app) =
            deployed.as_ref().filter(|it| it.spec.release.is_some() && !it.spec.workers.is_empty())
        {
            wait::for_one(context, app, false).await.inspect_err(|_| stopped(done + 1))?;
        }
        if deployed.is_some() && prunes {
            // Now, so that a repeated run finds it starting or failing. The wait below reports an error.
            let _started = client.start_function(&step.name).await;
        }
        awaited.extend(deployed);
    }
    // A repeated run must not succeed only because the failed one has made the changes.
    if run.arguments.wait || prunes && !run.arguments.force {
        awaited.extend(unsettled(client, present, steps).await.doing("look at the unchanged functions")?);
    }
    if run.arguments.wait || prunes {
        for function in awaited.iter() {
            let ready = wait::for_app(context, function).await;
            if ready.is_err() && prunes {
                note(
                    "nothing was pruned: to prune anyway, repeat the command with --force and without --wait",
                );
            }
            ready?;
        }
    }
    if prunes {
        claim(ticket, steps).await?;
        guards::check_deletions(run, present, steps, "nothing was deleted").await?;
    }
    for (step, done) in deletions.iter().zip(updates.len()..) {
        one(run, step, &mut builds).await.inspect_err(|_| stopped(done))?;
    }
    Ok(())
}

/// The unchanged functions that are starting or fail to start, or may be the untried successors of those that are pruned.
async fn unsettled(client: &Client, present: &Present, steps: &[Step]) -> Result<Vec<Function>, Error> {
    let pruned = || steps.iter().filter(|step| step.deletes()).filter_map(|step| present.function(step));
    let oldest = pruned().map(|function| &function.created_at).min();
    let mut has_served = false;
    for function in pruned() {
        has_served =
            has_served || client.versions(&function.name).await?.iter().any(|version| version.worked);
    }
    let mut found = Vec::new();
    let unchanged = steps.iter().filter(|step| step.file.is_some() && step.changes.is_empty());
    for function in unchanged.filter_map(|step| present.function(step)) {
        let is_starting = function.fails_to_start()
            || function.fallback_version.is_some()
            || function.instances.launching > 0;
        let may_succeed = (has_served || function.version == 1)
            && oldest.is_some_and(|oldest| function.changed_at > *oldest);
        if is_starting
            || may_succeed
                && !client
                    .versions(&function.name)
                    .await?
                    .iter()
                    .any(|version| version.current && version.worked)
        {
            found.push(function.clone());
        }
    }
    Ok(found)
}

/// Returns the function that it has deployed.
async fn one(run: &Run<'_>, step: &Step, builds: &mut Builds) -> Result<Option<Function>, Failure> {
    let context = run.context;
    let client = &run.ticket.client;
    if let Some(spec) = step.spec()
        && step.has_drift
    {
        patiently(|| drift::reset(client, &step.name, spec))
            .await
            .changing(format_args!("reset the settings of {step}"))?;
    }
    let mut deployed = None;
    if let Some(Change::PutFunction { spec, .. }) = step.changes.last() {
        let mut deployment = builds.by_name.remove(&step.name).expect("all are built");
        // Without the routes that follow in the handover.
        deployment.origin = Origin::Spec(spec.clone());
        let allowed = step.harms.iter().map(|harm| harm.consequence).collect();
        deployed = Some(deployment.execute(&run.ticket, &run.arguments.consent, allowed).await?.function);
    } else {
        send_all(client, step, &step.changes).await?;
    }
    if !step.handover.is_empty() {
        let unfinished = |failure: &Failure| {
            let verb = if failure.has_status(404) { "was" } else { "stays" };
            note(&format!("one change was made in part: {step} {verb} deployed"));
        };
        deployed = Some(hand_over(context, client, step).await.inspect_err(unfinished)?);
    }
    note(&match step.views {
        Some((None, _)) => format!("{step} created"),
        Some((_, None)) => format!("{step} deleted"),
        _ => format!("{step} updated"),
    });
    Ok(deployed)
}

/// Moves routes to the step's function once that is ready.
async fn hand_over(context: &Context, client: &Client, step: &Step) -> Result<Function, Failure> {
    let function = client.function(&step.name).await.doing(format_args!("look at {step}"))?;
    let ready = wait::for_app(context, &function).await;
    let ready = ready.inspect_err(|_| note(&format!("no route was moved to {step}: if a limit keeps it from starting beside the old function, raise that with `muster limit`")))?;
    send_all(client, step, &step.handover).await?;
    Ok(ready)
}

async fn send_all(client: &Client, step: &Step, changes: &[Change]) -> Result<(), Failure> {
    let verb = if step.deletes() { "delete" } else { "apply" };
    // The run has checked that these are allowed.
    let client = client.clone().allowing(step.harms.iter().map(|harm| harm.consequence));
    for change in changes {
        patiently(|| send(&client, change)).await.changing(format_args!("{verb} {step}"))?;
    }
    Ok(())
}
