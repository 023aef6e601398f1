//! Operations on functions and their versions.

use std::time::Duration;

use http::StatusCode;
use muster_api::{Function, Instance, Version};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::call::{Call, Target};
use super::configuration::{FunctionFields, defaults, describe, set_code};
use super::invoke::init_error;
use super::{aliases, code};
use crate::client::{Refusal, function_path, parse};

/// How long a change waits until the new version serves. Most do within this time, and waiters would pause for 5 s.
const SETTLE_LIMIT: Duration = Duration::from_secs(4);
const SETTLE_PAUSE: Duration = Duration::from_millis(50);

pub(super) async fn list(call: &Call) -> Result<Value, Refusal> {
    let mut functions: Vec<Function> = call.client.get("/v1/functions").await?;
    // The marker is the last name, so that functions can be deleted between two pages.
    let marker = call.parameter("Marker").unwrap_or_default();
    functions.retain(|function| function.name > marker);
    functions.sort_by(|a, b| a.name.cmp(&b.name));
    let max = call.parameter("MaxItems").and_then(|max| max.parse().ok()).unwrap_or(50).clamp(1, 50);
    let mut listed = Vec::new();
    for function in functions.iter().take(max) {
        listed.push(describe(call, function, None));
        if call.parameter("FunctionVersion").is_some() {
            listed.extend(numbered(call, function).await?);
        }
    }
    Ok(
        json!({ "Functions": listed, "NextMarker": (functions.len() > max).then(|| &functions[max - 1].name) }),
    )
}

pub(super) async fn get(call: &Call, target: &Target) -> Result<Value, Refusal> {
    let current =
        call.client.function(&target.name).await.map_err(|refusal| call.not_found(target, refusal))?;
    let function =
        qualified(call, &current, target).await.map_err(|refusal| call.not_found(target, refusal))?;
    let progress = if function.version == current.version {
        UpdateStatus::of(call, &current).await?
    } else {
        UpdateStatus::Done
    };
    Ok(json!({
        "Configuration": progress.describe(call, &function, target.qualifier.as_deref()),
        "Code": match &function.spec.image {
            Some(image) => json!({ "RepositoryType": "ECR", "ImageUri": image }),
            None => json!({ "RepositoryType": "S3" }),
        },
        "Tags": current.spec.labels,
        "Concurrency": current.spec.rate.in_flight.map(|max| json!({ "ReservedConcurrentExecutions": max })),
    }))
}

/// The function with the spec of the version that a qualifier names.
pub(super) async fn qualified(call: &Call, current: &Function, target: &Target) -> Result<Function, Refusal> {
    let Some(qualifier) = &target.qualifier else { return Ok(current.clone()) };
    let number = match qualifier.parse::<u64>() {
        Ok(number) => number.to_string(),
        Err(_) => aliases::main_version(&call.client.get(&aliases::path(&target.name, qualifier)).await?),
    };
    let found = kept(call, current).await?.into_iter().find(|kept| kept.version.to_string() == number);
    found.ok_or_else(|| Refusal::missing(format!("there is no version {number}")))
}

/// The versions that the caller may see, oldest first.
async fn kept(call: &Call, current: &Function) -> Result<Vec<Function>, Refusal> {
    let mut versions: Vec<Version> = match call.client.get(&function_path(&current.name, "/versions")).await {
        Err(refusal) if refusal.status == StatusCode::FORBIDDEN => return Ok(vec![current.clone()]),
        versions => versions?,
    };
    versions.sort_by_key(|version| version.version);
    let at = |Version { version, spec, created_at, .. }| Function {
        version,
        spec,
        changed_at: created_at,
        ..current.clone()
    };
    Ok(versions.into_iter().map(at).collect())
}

async fn numbered(call: &Call, current: &Function) -> Result<Vec<Value>, Refusal> {
    let kept = kept(call, current).await?;
    Ok(kept.iter().map(|function| describe(call, function, Some(&function.version.to_string()))).collect())
}

pub(super) async fn versions(call: &Call, name: &str) -> Result<Vec<Value>, Refusal> {
    let current = call.client.function(name).await?;
    Ok([vec![describe(call, &current, None)], numbered(call, &current).await?].concat())
}

/// Each change has made a version already, so this only returns its number.
pub(super) async fn publish(call: &Call, name: &str) -> Result<Value, Refusal> {
    let (fields, function): (FunctionFields, _) = (parse(&call.body)?, call.client.function(name).await?);
    fields.check_revision(&function)?;
    let published = UpdateStatus::of(call, &function).await?.describe(
        call,
        &function,
        Some(&function.version.to_string()),
    );
    match fields.code_sha256 {
        Some(expected) if published["CodeSha256"] != expected => {
            Err(Refusal::invalid("`CodeSha256` is not that of the code"))
        }
        _ => Ok(published),
    }
}

pub(super) async fn create(call: &Call) -> Result<Value, Refusal> {
    let mut fields: FunctionFields = code::parse_around_zip(&call.body)?;
    let target = Target::parse(&fields.function_name, None)?;
    let mut spec = defaults();
    (spec.image, spec.labels) = (fields.code.image_uri.clone(), fields.tags.clone());
    fields.apply(&mut spec)?;
    set_code(&mut spec, &code::store(call, std::mem::take(&mut fields.code)).await?)?;
    let function = call.client.create(target.unqualified()?, &spec).await?;
    let mut created = await_rollout(call, &function, fields.publish).await;
    created["FunctionArn"] = call.arn(&function.name).into();
    Ok(created)
}

pub(super) async fn update_configuration(call: &Call, name: &str) -> Result<Value, Refusal> {
    let fields: FunctionFields = parse(&call.body)?;
    let edit = |function: &mut Function| {
        fields.check_revision(function).and_then(|()| fields.apply(&mut function.spec))
    };
    Ok(await_rollout(call, &call.client.change(name, edit).await?, false).await)
}

pub(super) async fn update_code(call: &Call, name: &str) -> Result<Value, Refusal> {
    let (fields, mut function): (FunctionFields, _) =
        (code::parse_around_zip(&call.body)?, call.client.function(name).await?);
    let code = code::store(call, parse(&call.body)?).await?;
    let edit = |function: &mut Function| {
        fields.check_revision(function).and_then(|()| set_code(&mut function.spec, &code))
    };
    if fields.dry_run {
        return edit(&mut function).map(|()| describe(call, &function, None));
    }
    Ok(await_rollout(call, &call.client.change(name, edit).await?, fields.publish).await)
}

pub(super) async fn delete(call: &Call, target: &Target) -> Result<(), Refusal> {
    let is_qualified = target.qualifier.is_some() || call.parameter("Qualifier").is_some();
    if is_qualified
        || call.head.uri.path().trim_end_matches('/').ends_with("LATEST") && !target.name.ends_with("LATEST")
    {
        return Err(Refusal::invalid(
            "Muster removes old versions itself. Leave out the qualifier to delete the function",
        ));
    }
    call.client
        .delete(&function_path(&target.name, "?force"))
        .await
        .map_err(|refusal| call.not_found(target, refusal))
}

/// Starts a new version, and describes it when it serves or after [`SETTLE_LIMIT`]. The change is made, so nothing fails here.
async fn await_rollout(call: &Call, changed: &Function, publish: bool) -> Value {
    let end = Instant::now() + SETTLE_LIMIT;
    let watch = async {
        call.client.start(&changed.name).await?;
        loop {
            let function = call.client.function(&changed.name).await?;
            let progress = UpdateStatus::of(call, &function).await?;
            let has_started = matches!(progress, UpdateStatus::Done) && function.instances.ready > 0;
            if has_started || matches!(progress, UpdateStatus::Failed(_)) || Instant::now() > end {
                return Ok(progress);
            }
            sleep(SETTLE_PAUSE).await;
        }
    };
    let progress = watch.await.unwrap_or_else(|refusal: Refusal| match refusal.status {
        StatusCode::CONFLICT => UpdateStatus::Failed(refusal.detail),
        _ => UpdateStatus::Starting,
    });
    progress.describe(call, changed, publish.then(|| changed.version.to_string()).as_deref())
}

/// How far the current version has replaced earlier ones.
enum UpdateStatus {
    Starting,
    Done,
    Failed(String),
}

impl UpdateStatus {
    async fn of(call: &Call, function: &Function) -> Result<UpdateStatus, Refusal> {
        let instances: Vec<Instance> =
            call.client.get(&format!("/v1/instances?function={}", function.name)).await?;
        let ready = || instances.iter().filter(|instance| instance.phase == "ready" && !instance.by_version);
        let serves = ready().any(|instance| instance.version == function.version);
        let old_serves = ready().any(|instance| instance.version < function.version);
        let is_launching =
            |instance: &Instance| instance.cause == "deployment" && instance.ready_at.is_none();
        Ok(match function.last_failure.as_ref().filter(|_| !serves) {
            Some(reason) => UpdateStatus::Failed(reason.clone()),
            None if old_serves || !serves && instances.iter().any(is_launching) => UpdateStatus::Starting,
            None => UpdateStatus::Done,
        })
    }

    /// The configuration with the fields that waiters read.
    fn describe(self, call: &Call, function: &Function, qualifier: Option<&str>) -> Value {
        let is_new = function.version == 1;
        let (state, update, reason) = match self {
            UpdateStatus::Done => ("Active", "Successful", None),
            UpdateStatus::Starting => (if is_new { "Pending" } else { "Active" }, "InProgress", None),
            // As at AWS, code that cannot be loaded fails its invocations, and the function is active.
            UpdateStatus::Failed(why) => {
                (if is_new && init_error(&why).is_none() { "Failed" } else { "Active" }, "Failed", Some(why))
            }
        };
        let mut described = describe(call, function, qualifier);
        (described["State"], described["StateReason"]) = (json!(state), json!(reason));
        (described["LastUpdateStatus"], described["LastUpdateStatusReason"]) = (json!(update), json!(reason));
        described
    }
}
