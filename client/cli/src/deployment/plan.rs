//! `--plan`: prints what a node says that a deployment would do.

use std::collections::BTreeSet;

use muster_client::Client;
use muster_client::api::{Change, Consequence, DeploymentPlan, DryRun, Effect, FunctionSpec, Harm};
use serde::Serialize;
use serde_json::Value;

use crate::changes::changes;
use crate::consent::refusal_of;
use crate::context::Context;
use crate::failure::{ErrorContext, Failure};
use crate::output::note;
use crate::ticket::patiently;

/// Without the specs, whose values of variables do not belong in the log of a pipeline.
#[derive(Serialize)]
struct Shown<'a> {
    function: &'a str,
    #[serde(flatten)]
    plan: DeploymentPlan,
    changes: Vec<String>,
    new_secrets: Vec<String>,
    harms: Vec<Harm>,
}

/// What each of the changes would do, in their order.
pub(crate) async fn effects(client: &Client, changes: Vec<Change>) -> Result<Vec<Effect>, Failure> {
    let run = DryRun { changes };
    let effects = patiently(|| client.dry_run(&run)).await.doing("plan the changes")?.effects;
    if effects.len() != run.changes.len() {
        return Err(Failure::failed("the node has not planned all changes"));
    }
    Ok(effects)
}

/// Fails if the deployment would. `changes` are its requests.
pub(super) async fn show(
    context: &Context,
    function: &str,
    changes: Vec<Change>,
    allowed: &BTreeSet<Consequence>,
) -> Result<(), Failure> {
    let secret =
        |change: &Change| if let Change::PutSecret { name } = change { Some(name.clone()) } else { None };
    let new_secrets = changes.iter().filter_map(secret).collect();
    let mut effects = effects(&context.client.clone().allowing(allowed.clone()), changes).await?;
    if let Some(refused) = effects.iter().find_map(|effect| effect.refused.as_ref()) {
        return Err(Failure::failed(format!(
            "the cluster would refuse to deploy `{function}`: {}",
            refused.detail
        )));
    }
    let Some(Effect { before, after, harms, deployment: Some(plan), .. }) = effects.pop() else {
        return Err(Failure::failed("the node has not planned the deployment"));
    };
    let changes = self::changes(&spec_of(before)?, &spec_of(after)?);
    let shown = Shown { function, plan, changes, new_secrets, harms };
    context.output.show(&shown, || shown.lines().join("\n"))?;
    if shown.harms.iter().any(|harm| !allowed.contains(&harm.consequence)) {
        return Err(Failure::failed(refusal_of(&shown.harms.iter().collect::<Vec<_>>())));
    }
    note("this was a plan: nothing was changed");
    Ok(())
}

/// An effect has no spec of a new function before it, and none at all if the spec stays.
fn spec_of(view: Option<Value>) -> Result<FunctionSpec, Failure> {
    let spec = view.map(serde_json::from_value).transpose();
    let newer = |why| Failure::failed(format!("the nodes are newer than this `muster`: {why}"));
    spec.map(Option::unwrap_or_default).map_err(newer)
}

impl Shown<'_> {
    fn lines(&self) -> Vec<String> {
        let Shown { function, plan, .. } = self;
        let version = plan.version;
        let mut lines = vec![match (plan.present_version, plan.restores) {
            (None, _) => format!("`{function}` would be created"),
            (Some(present), _) if present == version => {
                format!("`{function}` would stay at version {version}")
            }
            (Some(_), Some(earlier)) => {
                format!("`{function}` would get version {version}, a copy of version {earlier}")
            }
            (Some(_), None) => format!("`{function}` would get version {version}"),
        }];
        lines.extend(self.changes.iter().map(|change| format!("  {change}")));
        lines.extend(self.new_secrets.iter().map(|secret| format!("it needs the new secret `{secret}`")));
        lines.extend(plan.runs_release.then(|| "its `release` would run".to_owned()));
        lines.extend(plan.warning.clone());
        lines.extend(self.harms.iter().map(|harm| format!("{}: {}", harm.consequence, harm.detail)));
        lines
    }
}
