//! `--plan`: prints what the node says a deployment or a rollback would do.

use muster_client::api::{Consequence, DeploymentPlan, FunctionSpec};

use super::changes::changes;
use super::consent::{Consent, refusal_of};
use super::context::Context;
use super::failure::Failure;
use super::output::note;

#[derive(clap::Args, Default)]
pub(super) struct Plan {
    /// Print what would change, and change nothing. Fails if the cluster would refuse it
    #[arg(long = "plan")]
    pub(super) is_asked: bool,
}

/// `of_owner`: what `--owner` allows.
pub(super) fn show(
    context: &Context,
    plan: DeploymentPlan,
    consent: &Consent,
    of_owner: Option<Consequence>,
) -> Result<(), Failure> {
    let lines = lines(&plan);
    // The specs have the values of variables, which do not belong in the log of a pipeline.
    let shown = serde_json::json!({
        "function": plan.function,
        "present_version": plan.present_version,
        "version": plan.version,
        "changes": changes_of(&plan),
        "runs_release": plan.runs_release,
        "new_secrets": plan.new_secrets,
        "harms": plan.harms,
    });
    context.output.show(&shown, || lines.join("\n"))?;
    let mut allowed = consent.allowed();
    allowed.extend(of_owner);
    if plan.harms.iter().all(|harm| allowed.contains(&harm.consequence)) {
        note("this was a plan: nothing was changed");
        return Ok(());
    }
    Err(Failure::failed(refusal_of(&plan.harms.iter().collect::<Vec<_>>())))
}

fn changes_of(plan: &DeploymentPlan) -> Vec<String> {
    changes(plan.before.as_ref().unwrap_or(&FunctionSpec::default()), &plan.after)
}

fn lines(plan: &DeploymentPlan) -> Vec<String> {
    let DeploymentPlan { function, version, .. } = plan;
    let mut lines = vec![match (plan.present_version, plan.restores) {
        (None, _) => format!("`{function}` would be created"),
        (Some(present), _) if present == *version => format!("`{function}` would stay at version {version}"),
        (Some(_), Some(earlier)) => {
            format!("`{function}` would get version {version}, a copy of version {earlier}")
        }
        (Some(_), None) => format!("`{function}` would get version {version}"),
    }];
    lines.extend(changes_of(plan).iter().map(|change| format!("  {change}")));
    lines.extend(plan.new_secrets.iter().map(|secret| format!("it needs the new secret `{secret}`")));
    lines.extend(plan.runs_release.then(|| "its `release` would run".to_owned()));
    lines.extend(plan.warning.clone());
    lines.extend(plan.harms.iter().map(|harm| format!("{}: {}", harm.consequence, harm.detail)));
    lines
}
