//! Lets a node try the steps.

use super::steps::{Kind, Step};
use crate::context::Context;
use crate::deployment::plan;
use crate::failure::Failure;

/// Records what each step changes, and removes the requests that change nothing.
pub(super) async fn all(context: &Context, steps: &mut [Step]) -> Result<(), Failure> {
    let requests = steps.iter().flat_map(Step::requests).cloned().collect();
    let mut effects = plan::effects(&context.client, requests).await?.into_iter();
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
        let planned = own.iter().find_map(|effect| effect.deployment.as_ref()?.warning.as_ref());
        step.note = step.note.take().or(planned.map(|warning| format!("{step}: {warning}")));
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
