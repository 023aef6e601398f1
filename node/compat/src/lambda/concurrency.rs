//! Reserved and provisioned concurrency.

use serde::Deserialize;
use serde_json::{Value, json};

use super::call::{Call, LATEST, Target};
use super::configuration::time;
use super::error::Error;
use super::versions;
use super::view::{Change, View};
use crate::client::{Refusal, parse};

const INSTANCES_MAX: u32 = 1_000;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Reserved {
    reserved_concurrent_executions: u32,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Provisioned {
    provisioned_concurrent_executions: u32,
}

pub(super) async fn reserved(call: &Call, target: &Target) -> Result<Value, Refusal> {
    let function =
        call.client.function(&target.name).await.map_err(|refusal| call.not_found(target, refusal))?;
    Ok(json!({ "ReservedConcurrentExecutions": function.spec.rate.in_flight }))
}

pub(super) async fn put_reserved(call: &Call, target: &Target) -> Result<Value, Refusal> {
    let reserved = parse::<Reserved>(&call.body)?.reserved_concurrent_executions;
    reserve(call, target, Some(reserved)).await?;
    Ok(json!({ "ReservedConcurrentExecutions": reserved }))
}

pub(super) async fn reserve(call: &Call, target: &Target, reserved: Option<u32>) -> Result<View, Refusal> {
    let edit = |view: &mut View| {
        let spec = &mut view.function.spec;
        spec.rate.in_flight = reserved.map(u64::from);
        // A limit on requests does not ask for more writers on a volume. Each tenant has its own.
        if spec.tenants.is_some() || !spec.has_local_volumes() {
            let instances = reserved.unwrap_or(0).div_ceil(spec.concurrency).min(INSTANCES_MAX);
            spec.scaling.max = spec.scaling.max.max(instances);
        }
        Ok(())
    };
    View::change(call, target, Change::InPlace, edit).await
}

pub(super) async fn provisioned(call: &Call, target: &Target) -> Result<Value, Error> {
    let view = View::read(call, target).await?;
    versions::qualified(call, &view, target).await?;
    describe(call, &view, target.qualifier.as_deref()).ok_or_else(|| {
        let refusal = Refusal::missing(format!("`{}` has no provisioned concurrency", target.called()));
        Error::named("ProvisionedConcurrencyConfigNotFoundException", refusal)
    })
}

pub(super) async fn list_provisioned(call: &Call, target: &Target) -> Result<Value, Refusal> {
    let view = View::read(call, target).await?;
    let configs = view.qualifiers().filter_map(|qualifier| describe(call, &view, qualifier));
    call.page("ProvisionedConcurrencyConfigs", configs.collect())
}

pub(super) async fn put_provisioned(call: &Call, target: &Target) -> Result<Value, Error> {
    let requests = parse::<Provisioned>(&call.body)?.provisioned_concurrent_executions;
    if !(1..=INSTANCES_MAX).contains(&requests) {
        return Err(Refusal::invalid("`ProvisionedConcurrentExecutions` must be between 1 and 1000").into());
    }
    provision(call, target, requests).await?;
    provisioned(call, target).await
}

pub(super) async fn provision(call: &Call, target: &Target, requests: u32) -> Result<View, Refusal> {
    versions::qualified(call, &View::read(call, target).await?, target).await?;
    let edit = |view: &mut View| {
        match target.qualifier.as_deref() {
            None => {
                let spec = &mut view.function.spec;
                spec.scaling.min = requests.div_ceil(spec.concurrency);
                spec.scaling.max = spec.scaling.max.max(spec.scaling.min);
            }
            qualifier if requests == 0 && view.settings_of(qualifier).is_none() => {}
            qualifier => view.settings_mut(qualifier).provisioned = requests,
        }
        Ok(())
    };
    View::change(call, target, Change::InPlace, edit).await
}

fn describe(call: &Call, view: &View, qualifier: Option<&str>) -> Option<Value> {
    let function = &view.function;
    let spec = &view.function.spec;
    let (requested, ready, failure) = match qualifier {
        None => {
            let min = spec.scaling.min;
            let slots = spec.concurrency;
            let failure = if function.health == "crash_loop" { function.last_failure.as_ref() } else { None };
            (min * slots, min.min(function.instances.ready) * slots, failure)
        }
        Some(name) => {
            let state = view.provisioning.get(name)?;
            (view.settings_of(qualifier)?.provisioned, state.ready, state.failure.as_ref())
        }
    };
    let (status, allocated) = match failure {
        _ if ready == requested => ("READY", requested),
        // Terraform reads the allocated number back as the setting, also while an alias moves to another version.
        None => ("IN_PROGRESS", requested),
        Some(_) => ("FAILED", ready),
    };
    (requested > 0).then(|| {
        json!({
            "FunctionArn": call.arn(&format!("{}:{}", function.name, qualifier.unwrap_or(LATEST))),
            "Status": status,
            "StatusReason": failure.filter(|_| ready < requested),
            "RequestedProvisionedConcurrentExecutions": requested,
            "AllocatedProvisionedConcurrentExecutions": allocated,
            "AvailableProvisionedConcurrentExecutions": ready,
            "LastModified": time(&function.changed_at),
        })
    })
}
