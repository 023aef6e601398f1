//! Accessories between `muster-wire` and `muster-core`, and what an app shows while it waits for one.

use muster_api as api;
use muster_core::ClusterState;
use muster_core::functions::{AccessorySpec, InvalidSpec, Publish, Spec};
use muster_core::ids::FunctionName;

use super::spec::{scaling_to_api, unchecked_from_api, volume_to_api};
use crate::extract::Caller;

/// Its settings are read as those of a function.
pub(super) fn from_api(key: &str, accessory: api::Accessory) -> Result<AccessorySpec, InvalidSpec> {
    let invalid = |field: &str, problem: String| InvalidSpec {
        field: format!("accessories.{key:.100}.{field}"),
        problem,
    };
    let port = accessory.port.ok_or_else(|| invalid("port", "give the port on which it listens".into()))?;
    let settings = api::FunctionSpec {
        // A function must have one of the two, and an accessory may have both.
        command: Some(Vec::new()),
        package: accessory.package,
        container: accessory.container,
        secret_env: accessory.secret_env,
        secrets: accessory.secrets,
        scaling: accessory.scaling,
        volumes: accessory.volumes,
        startup_timeout_ms: accessory.startup_timeout_ms,
        stop_grace_ms: accessory.stop_grace_ms,
        ..api::FunctionSpec::default()
    };
    let Spec { source, container, secrets, scaling, hosting, startup_timeout, app, .. } =
        unchecked_from_api(settings).map_err(|why| invalid(&why.field, why.problem))?;
    Ok(AccessorySpec {
        image: accessory.image,
        command: accessory.command,
        package: source.package,
        revision: accessory.revision,
        container: *container,
        port,
        aliases: accessory.aliases,
        readiness_path: accessory.readiness_path,
        health_command: accessory.health_command,
        env: accessory.env,
        secret_env: app.secret_env,
        secrets,
        memory_mb: accessory.memory_mb,
        cpu_millis: accessory.cpu_millis,
        scaling,
        volumes: hosting.volumes,
        startup_timeout,
        stop_grace: app.stop_grace,
        has_disposable_files: accessory.disposable_files,
        egress: accessory.egress,
        publish: match accessory.publish {
            None => Publish::No,
            Some(api::Publish::Private) => Publish::Private,
            Some(api::Publish::AsApp) => Publish::AsApp,
        },
        stack: accessory.stack.map(super::container::stack_from_api),
    })
}

/// Only for readers with a clearance.
pub(super) fn to_api(accessory: AccessorySpec) -> api::Accessory {
    api::Accessory {
        image: accessory.image,
        command: accessory.command,
        package: accessory.package.map(|package| package.to_string()),
        revision: accessory.revision,
        container: super::container::to_api(accessory.container),
        port: Some(accessory.port),
        aliases: accessory.aliases,
        readiness_path: accessory.readiness_path,
        health_command: accessory.health_command,
        env: accessory.env,
        secret_env: accessory
            .secret_env
            .into_iter()
            .map(|(name, secret)| (name, secret.to_string()))
            .collect(),
        secrets: accessory.secrets.iter().map(ToString::to_string).collect(),
        memory_mb: accessory.memory_mb,
        cpu_millis: accessory.cpu_millis,
        scaling: scaling_to_api(accessory.scaling),
        volumes: accessory.volumes.into_iter().map(volume_to_api).collect(),
        startup_timeout_ms: accessory.startup_timeout.0,
        stop_grace_ms: accessory.stop_grace.map(|grace| grace.0),
        disposable_files: accessory.has_disposable_files,
        egress: accessory.egress,
        publish: match accessory.publish {
            Publish::No => None,
            Publish::Private => Some(api::Publish::Private),
            Publish::AsApp => Some(api::Publish::AsApp),
        },
        stack: accessory.stack.map(super::container::stack_to_api),
    }
}

/// Shows the accessory for which an app waits, and its failure as the app's own.
pub(super) fn show_wait(
    state: &ClusterState,
    caller: &Caller,
    app: &FunctionName,
    shown: &mut api::Function,
) {
    let Some((name, accessory)) = state.awaited_accessory(app) else { return };
    let health = &accessory.health;
    if health.consecutive_failures > 0 {
        let clearance = state.clearance(&caller.account, &name);
        let reason = health.last_reason.shown(clearance, health.last_observed.as_deref());
        shown.last_failure = Some(format!("its accessory `{name}` fails to start: {reason}"));
        // Clients stop waiting at `release_failed`, and know that another deployment tries again.
        shown.health = if accessory.has_failed_for_good() { "release_failed" } else { "failing" }.to_owned();
    }
    shown.waits_for = Some(name.to_string());
}

/// Why an app that waits for an accessory gets no instance.
pub(super) fn blocked(state: &ClusterState, caller: &Caller, app: &FunctionName) -> Option<String> {
    let (name, _) = state.awaited_accessory(app)?;
    Some(match super::blocked(state, caller, &name) {
        Some(why) => format!("its accessory `{name}` cannot start: {why}"),
        None => format!("its accessory `{name}` is starting"),
    })
}
