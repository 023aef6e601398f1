//! Applies the command of a deployment or a rollback to a copy of the state, and describes the result.

use muster_api as api;
use muster_core::functions::{Command, Spec};
use muster_core::ids::{AccountName, ChangeId, FunctionName, SealingKeyId};
use muster_core::secrets::{Sealed, SecretName};
use muster_core::{ClusterState, Command as Any, packages, secrets};
use muster_problem::{ApiError, consequence_to_api};
use muster_util::random;

use crate::app::App;
use crate::extract::Caller;
use crate::functions::find;
use crate::rehearsal::rehearse_on;

/// Fails as the real request would, except for its consequences.
pub(crate) async fn of(
    app: &App,
    caller: &Caller,
    name: &FunctionName,
    command: Command,
) -> Result<api::DeploymentPlan, ApiError> {
    super::note_files(app, &Any::Functions(command.clone()), false).await;
    app.consensus.linearize().await?;
    let state = app.consensus.cluster_state();
    let now = app.consensus.now();
    let mut commands = Vec::new();
    let mut new_secrets = Vec::new();
    if let Command::Put { spec, .. } = &command {
        commands.extend(uploads(&state, spec, &caller.account));
        let is_own = state.functions.get(name.as_str()).is_none_or(|it| it.owner == caller.account);
        if is_own {
            new_secrets = missing_secrets(&state, spec, &caller.account);
        }
    }
    commands.extend(new_secrets.iter().map(|secret| placeholder(&caller.account, secret)));
    let command = Any::Functions(command);
    crate::app_hosts::check_routes(app, &command).await?;
    let actor = caller.actor();
    commands.push(command.clone().by_actor(&actor, None));
    let after = rehearse_on(app, ClusterState::clone(&state), commands)?;

    let before = find(&state, caller, name, now).ok();
    let function = find(&after, caller, name, now)?;
    let harms = state.harms(&command, &after, &actor, false).into_iter();
    let harms =
        harms.map(|harm| api::Harm { consequence: consequence_to_api(harm.consequence), detail: harm.what });
    let release = after.functions.get(name.as_str()).map(|it| &it.current().release);
    Ok(api::DeploymentPlan {
        function: name.to_string(),
        present_version: before.as_ref().map(|before| before.version),
        version: function.version,
        restores: function.restores,
        before: before.map(|before| before.spec),
        after: function.spec,
        runs_release: release.is_some_and(|release| {
            matches!(release, muster_core::functions::Release::Waiting { is_due: true }) || release.is_due()
        }),
        new_secrets: new_secrets.iter().map(ToString::to_string).collect(),
        harms: harms.collect(),
        warning: None,
    })
}

/// A client uploads its packages only for the real request.
fn uploads(state: &ClusterState, spec: &Spec, owner: &AccountName) -> Vec<Any> {
    let sizes = packages::Sizes { bytes: 1, unpacked_bytes: 0 };
    let store = |package| {
        let share = state.packages.get(package).is_some_and(|known| known.has_pieces()).then_some(sizes);
        Any::Packages(packages::Command::Store {
            package,
            sizes,
            owner: owner.clone(),
            dependencies: None,
            share,
        })
    };
    let is_missing = |package: &_| state.packages.check_usable(*package, owner, false).is_err();
    spec.packages().filter(is_missing).map(store).collect()
}

fn missing_secrets(state: &ClusterState, spec: &Spec, owner: &AccountName) -> Vec<SecretName> {
    let missing =
        spec.needed_secrets().filter(|it| it.is_of_project() && state.secrets.get(owner, it).is_none());
    let mut missing: Vec<_> = missing.cloned().collect();
    missing.sort();
    missing.dedup();
    missing
}

/// Nobody reads its value.
fn placeholder(owner: &AccountName, name: &SecretName) -> Any {
    Any::Secrets(secrets::Command::Set {
        owner: owner.clone(),
        name: name.clone(),
        change: ChangeId(random::id()),
        key: SealingKeyId(0),
        continues: false,
        part: Sealed([0; 64].into()),
    })
}
