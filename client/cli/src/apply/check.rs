//! Lets a node try the steps.

use muster_client::api::{DryRun, DryRunResult};

use super::steps::{Kind, Step};
use crate::context::Context;
use crate::failure::{ErrorContext, Failure};

/// Records what each step changes, and removes the requests that change nothing.
pub(super) async fn all(context: &Context, steps: &mut [Step]) -> Result<(), Failure> {
    let mut effects = dry_run(context, steps).await?.effects.into_iter();
    let mut refusals = Vec::new();
    for step in steps {
        let own: Vec<_> = effects.by_ref().take(step.requests().count()).collect();
        if let Some(refused) = own.iter().find_map(|effect| effect.refused.as_ref()) {
            let why = match step.kind {
                Kind::Account => refused.detail.replace("`from`:", "`plan_from`:"),
                _ => refused.detail.clone(),
            };
            match &step.file {
                Some(file) => refusals.push(format!("{}: {step}: {why}", file.display())),
                None => step.kept = Some(format!("warning: {step} is not pruned: {why}")),
            }
            continue;
        }
        step.harms = own.iter().flat_map(|effect| effect.harms.clone()).collect();
        let shown: Vec<_> = own.iter().filter(|effect| effect.before != effect.after).collect();
        step.views =
            shown.first().zip(shown.last()).map(|(first, last)| (first.before.clone(), last.after.clone()));
        if let Some((before, after)) = step.lost_routes.take() {
            step.show("routes", before, after);
        }
        if step.retries_release && step.views.is_none() {
            step.show("health", "release_failed".into(), "ok".into());
            continue;
        }
        let mut has_effect = own.iter().map(|effect| effect.before != effect.after);
        step.changes.retain(|_| has_effect.next().unwrap_or_default());
    }
    if refusals.is_empty() {
        return Ok(());
    }
    let refusals = refusals.join("\n  ");
    Err(Failure::failed(format!("nothing was changed, because the cluster would refuse:\n  {refusals}")))
}

pub(super) async fn dry_run(context: &Context, steps: &[Step]) -> Result<DryRunResult, Failure> {
    let run = DryRun { changes: steps.iter().flat_map(Step::requests).cloned().collect() };
    match crate::ticket::patiently(|| context.client.dry_run(&run)).await {
        Ok(result) if result.effects.len() != run.changes.len() => {
            Err(Failure::failed("the node has not checked all changes"))
        }
        result => result.doing("check the changes"),
    }
}
