//! The response of a dry run, which grows in proportion to the request.
//!
//! A thousand changes of one account must not return the account two thousand times. Clients show the difference between
//! `before` of a resource's first effect and `after` of its last, so only the effects in between are abridged.

use std::collections::{BTreeMap, BTreeSet};

use axum::response::IntoResponse;
use futures_util::future::join_all;
use muster_api as api;
use muster_core::accounts::Action;
use muster_core::functions::Spec;
use muster_core::ids::FunctionName;
use muster_core::tickets::Subject;
use muster_core::{ClusterState, Command, Rejection};
use muster_problem::{ApiError, consequence_to_api};
use serde_json::json;

use super::request::Change;
use super::views::Resource;
use super::{attempt, commands};
use crate::app::App;
use crate::extract::Caller;

/// No effect is abridged until the response has this size.
const UNABRIDGED_BYTES: usize = 128 << 10;
/// A small change can be about a large resource that exists already.
const RESPONSE_MAX: usize = 64 << 20;

type Prepared = Result<Command, ApiError>;

/// An [`api::DryRunResult`] as JSON. Each effect is written at once, because a tree of values is many times larger.
pub(super) fn of(app: &App, caller: &Caller, changes: Vec<Change>) -> Result<Vec<u8>, ApiError> {
    let changes: Vec<Prepared> =
        changes.into_iter().map(|change| commands::of(app, caller, change)).collect();
    tokio::runtime::Handle::current().block_on(note_files(app, caller, &changes));
    let mut state = ClusterState::clone(&app.consensus.cluster_state());
    state.clock = state.clock.max(app.consensus.now());
    let ends = first_and_last_effects(app, caller, state.clone(), &changes);
    let mut body = format!(r#"{{"account":{},"effects":["#, json!(caller.account.as_str())).into_bytes();
    for (change, sequence) in changes.into_iter().zip(1..) {
        let is_whole = body.len() < UNABRIDGED_BYTES || ends.contains(&sequence);
        let effect = change.and_then(|command| {
            let old = state.clone();
            let resource = Resource(command.subject());
            attempt(app, caller, &mut state, command.clone(), sequence)?;
            let [before, after] = match resource.difference(caller, &command, [&old, &state]) {
                None => [None, None],
                Some(_) if is_whole => [&old, &state].map(|state| resource.view(caller, state)),
                Some(abridged) => abridged,
            };
            let harms = old.harms(&command, &state, &caller.actor(), true).into_iter();
            let harms = harms.map(|harm| api::Harm {
                consequence: consequence_to_api(harm.consequence),
                detail: harm.what,
            });
            Ok(api::Effect { before, after, refused: None, harms: harms.collect() })
        });
        body.extend((sequence > 1).then_some(b','));
        serde_json::to_writer(&mut body, &effect.unwrap_or_else(refusal)).expect("an effect is JSON");
        if body.len() > RESPONSE_MAX {
            let what = "bytes in the response of one dry run".into();
            return Err(Rejection::Limit { what, max: RESPONSE_MAX as u64 }.into());
        }
    }
    body.extend(b"]}");
    Ok(body)
}

/// For the functions that the caller manages, and whose specs would change.
async fn note_files(app: &App, caller: &Caller, changes: &[Prepared]) {
    let state = app.consensus.cluster_state();
    let is_changed = |(name, next): &(&FunctionName, Option<&Spec>)| {
        let present = state.functions.get(name.as_str()).map(|function| &function.current().spec);
        present.is_some_and(|present| next.is_none_or(|next| !present.is_same(next)))
            && state.instances.of_function(name.as_str()).next().is_some()
            && state.allows(&caller.account, Action::Manage, name)
    };
    let changed: BTreeMap<_, _> =
        changes.iter().flatten().filter_map(|it| it.redeploys(true)).filter(is_changed).collect();
    if !changed.is_empty() {
        join_all(changed.into_iter().map(|(name, next)| app.volumes.note_outside(name, next))).await;
        let _the_request_itself_is_checked_again = app.consensus.linearize().await;
    }
}

/// The numbers of the first and the last change that have an effect on each resource. Only a run can tell.
fn first_and_last_effects(
    app: &App,
    caller: &Caller,
    mut state: ClusterState,
    changes: &[Prepared],
) -> BTreeSet<u64> {
    let mut ends = BTreeMap::new();
    for (change, sequence) in changes.iter().zip(1..) {
        let Ok(command) = change else { continue };
        let old = state.clone();
        let resource = Resource(command.subject());
        if attempt(app, caller, &mut state, command.clone(), sequence).is_ok()
            // Functions are never abridged.
            && !matches!(resource.0, Some(Subject::Function(_)))
            && resource.difference(caller, command, [&old, &state]).is_some()
        {
            ends.entry(resource).or_insert([sequence; 2])[1] = sequence;
        }
    }
    ends.into_values().flatten().collect()
}

fn refusal(error: ApiError) -> api::Effect {
    let detail = error.to_string();
    let status = error.into_response().status().as_u16();
    api::Effect { refused: Some(api::RefusedChange { status, detail }), ..api::Effect::default() }
}
