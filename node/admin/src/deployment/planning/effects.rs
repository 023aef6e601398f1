//! The response of a dry run, which grows in proportion to the request.
//!
//! A thousand changes of one account must not return the account two thousand times. Clients show the difference between
//! `before` of a resource's first effect and `after` of its last, so only the effects in between are abridged.

use std::collections::{BTreeMap, BTreeSet};

use muster_api as api;
use muster_core::functions::Release;
use muster_core::tickets::Subject;
use muster_core::{ClusterState, Rejection};
use muster_problem::{ApiError, consequence_to_api};
use serde_json::json;

use super::steps::{Prepared, Step};
use super::views::Resource;
use crate::app::App;
use crate::deployment::{Deployment, joined};
use crate::extract::Caller;

/// No effect is abridged until the response has this size.
const UNABRIDGED_BYTES: usize = 128 << 10;
/// A small change can be about a large resource that exists already.
const RESPONSE_MAX: usize = 64 << 20;

/// An [`api::DryRunResult`] as JSON. Each effect is written at once, because a tree of values is many times larger.
pub(super) fn of(app: &App, caller: &Caller, steps: Vec<Prepared>) -> Result<Vec<u8>, ApiError> {
    let mut state = ClusterState::clone(&app.consensus.cluster_state());
    state.clock = state.clock.max(app.consensus.now());
    let ends = first_and_last_effects(caller, state.clone(), &steps);
    let mut body = format!(r#"{{"account":{},"effects":["#, json!(caller.account.as_str())).into_bytes();
    for (place, step) in steps.into_iter().enumerate() {
        let is_whole = body.len() < UNABRIDGED_BYTES || ends.contains(&place);
        let effect = step.and_then(|step| effect_of(caller, &mut state, &step, is_whole));
        body.extend((place > 0).then_some(b','));
        serde_json::to_writer(&mut body, &effect.unwrap_or_else(refusal)).expect("an effect is JSON");
        if body.len() > RESPONSE_MAX {
            let what = "bytes in the response of one dry run".into();
            return Err(Rejection::Limit { what, max: RESPONSE_MAX as u64 }.into());
        }
    }
    body.extend(b"]}");
    Ok(body)
}

fn effect_of(
    caller: &Caller,
    state: &mut ClusterState,
    step: &Step,
    is_whole: bool,
) -> Result<api::Effect, ApiError> {
    let command = step.command();
    let old = state.clone();
    let harms = state.try_out(&caller.actor(), &command)?.into_iter();
    let harms =
        harms.map(|harm| api::Harm { consequence: consequence_to_api(harm.consequence), detail: harm.what });
    let resource = Resource(command.subject());
    let [before, after] = match resource.difference(caller, &command, [&old, state]) {
        None => [None, None],
        Some(_) if is_whole => [&old, state].map(|state| resource.view(caller, state)),
        Some(abridged) => abridged,
    };
    let deployment = match step {
        Step::Deployment(deployment) => plan_of(deployment, &old, state),
        Step::Other(_) => None,
    };
    Ok(api::Effect { before, after, refused: None, harms: harms.collect(), deployment })
}

fn plan_of(deployment: &Deployment, old: &ClusterState, new: &ClusterState) -> Option<api::DeploymentPlan> {
    let name = deployment.name.as_str();
    let before = old.functions.get(name).map(|function| &**function);
    let made = new.functions.get(name)?.current();
    let mut warnings = deployment.warnings(before, Some(made));
    warnings.extend(new.never_fits(&made.spec).map(|why| format!("no node can run it: {why}")));
    Some(api::DeploymentPlan {
        present_version: before.map(|function| function.current().number),
        version: made.number,
        restores: made.restores,
        runs_release: made.release.is_due() || matches!(made.release, Release::Waiting { is_due: true }),
        warning: joined(warnings),
    })
}

/// The places of the first and the last step that have an effect on each account and plan. Only a run can tell. Functions are never
/// abridged.
fn first_and_last_effects(caller: &Caller, mut state: ClusterState, steps: &[Prepared]) -> BTreeSet<usize> {
    let mut ends = BTreeMap::new();
    for (place, step) in steps.iter().enumerate() {
        let Ok(command) = step.as_ref().map(Step::command) else { continue };
        let old = state.clone();
        let resource = Resource(command.subject());
        if state.try_out(&caller.actor(), &command).is_ok()
            && !matches!(resource.0, Some(Subject::Function(_)))
            && resource.difference(caller, &command, [&old, &state]).is_some()
        {
            ends.entry(resource).or_insert([place; 2])[1] = place;
        }
    }
    ends.into_values().flatten().collect()
}

fn refusal(error: ApiError) -> api::Effect {
    let code = error.code();
    let refused =
        api::RefusedChange { status: code.status().as_u16(), code: Some(code), detail: error.to_string() };
    api::Effect { refused: Some(refused), ..api::Effect::default() }
}
