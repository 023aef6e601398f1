//! A rollback and a promotion admit nobody whom the function refuses now. So their result may differ from their spec.

use muster_api::ErrorCode;
use muster_core::consequences::{Consequence, Harms};
use muster_core::functions::{Function, Spec, Version};
use muster_core::ids::FunctionName;
use muster_core::rejection::Rejection;
use muster_core::version::SAFE_DEFAULTS_SINCE;
use muster_problem::ApiError;

use crate::app::App;

/// Makes a spec admit nobody whom the function refuses now. Returns what the caller should know of that.
pub(super) async fn keep(
    app: &App,
    name: &FunctionName,
    spec: &mut Spec,
) -> Result<Option<String>, ApiError> {
    app.consensus.linearize().await?;
    let keys = app.consensus.cluster_state().restrict(name, spec);
    // New code may need its new destinations, and would fail only when it calls them.
    if keys.contains(&"egress") {
        // Naming the consequence opens the others too.
        let harm = |key: &&str| {
            Consequence::Open.because(match *key {
                "egress" => format!("`{name}` would reach destinations that its `egress` refuses now"),
                _ => format!("`{name}` would admit what its `{key}` refuses now"),
            })
        };
        return Err(Rejection::NotAllowed(Harms(keys.iter().map(harm).collect())).into());
    }
    Ok(withheld(&keys))
}

/// Below cluster version 20, a rollback restores the whole spec.
pub(super) fn must_stay_closed(app: &App, name: &FunctionName, to: Option<u64>) -> Result<(), ApiError> {
    let state = app.consensus.cluster_state();
    if state.version < SAFE_DEFAULTS_SINCE
        && let Some(function) = state.functions.get(name.as_str())
        && let Ok(old) = function.rollback_target(name, to, state.version)
        && let Some(key) = function
            .restrict(&mut Spec::clone(&old.spec))
            .into_iter()
            .find(|key| *key != "close_old_versions")
    {
        let detail = format!(
            "version {} has another `{key}`, and a rollback that leaves `{name}` closed needs cluster version 20: upgrade all nodes first, or deploy that code",
            old.number
        );
        return Err(ApiError::new(ErrorCode::UpgradePending, detail));
    }
    Ok(())
}

/// What a rollback has done that its caller may not expect. `made` is its version.
pub(super) fn surprises_of_rollback(before: &Function, made: &Version) -> Vec<String> {
    let Some(restored) = made.restores.and_then(|number| before.version(number)) else { return Vec::new() };
    let mut surprises = Vec::new();
    surprises.extend(withheld(&before.restrict(&mut Spec::clone(&restored.spec))));
    for variable in made.spec.app.secret_env.keys() {
        if !restored.spec.app.secret_env.contains_key(variable) {
            surprises.push(format!("`{variable}` still comes from its secret"));
        }
    }
    if before.current().spec.public && !made.spec.public {
        surprises.push("it is private now, as that version was".to_owned());
    }
    for route in &restored.spec.routes {
        if !made.spec.routes.iter().any(|new| new.has_address_of(route)) {
            surprises.push(format!(
                "the route `{route}` is not restored: only an admin can add it, once it is free"
            ));
        }
    }
    surprises
}

fn withheld(keys: &[&str]) -> Option<String> {
    (!keys.is_empty()).then(|| {
        format!(
            "it opens nothing that was closed before, so these differ from its spec until you deploy them: `{}`",
            keys.join("`, `")
        )
    })
}
