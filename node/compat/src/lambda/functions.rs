//! Operations on functions.

use muster_api::{Function, FunctionSpec};
use serde_json::{Value, json};

use super::call::{Call, LATEST, Target};
use super::code::Source;
use super::configuration::{FunctionFields, defaults, describe, set_code};
use super::recorded::Recorded;
use super::status::{UpdateStatus, await_rollout};
use super::view::{Change, View};
use super::{aliases, annotations, code, tags, versions};
use crate::client::{Refusal, function_path, parse};

pub(super) async fn list(call: &Call) -> Result<Value, Refusal> {
    let mut functions: Vec<Function> = call.client.get("/v1/functions").await?;
    // The marker is the last name, so that functions can be deleted between two pages.
    let marker = call.parameter("Marker").unwrap_or_default();
    functions.retain(|function| function.name > marker);
    functions.sort_by(|a, b| a.name.cmp(&b.name));
    let max = call.parameter("MaxItems").and_then(|max| max.parse().ok()).unwrap_or(50).clamp(1, 50);
    let mut listed = Vec::new();
    for function in functions.iter().take(max) {
        match call.parameter("FunctionVersion") {
            Some(_) => listed.extend(versions::list(call, &Target::parse(&function.name, None)?).await?),
            None => listed.push(describe(call, function, None)),
        }
    }
    Ok(
        json!({ "Functions": listed, "NextMarker": (functions.len() > max).then(|| &functions[max - 1].name) }),
    )
}

pub(super) async fn get(call: &Call, target: &Target) -> Result<Value, Refusal> {
    let view = View::read(call, target).await?;
    let current = &view.function;
    let function = versions::qualified(call, &view, target).await?;
    let progress = if function.version == current.version {
        UpdateStatus::of(call, current).await?
    } else {
        UpdateStatus::Done
    };
    let qualifier = target.qualifier.as_deref().or(target.names_latest.then_some(LATEST));
    let mut configuration = progress.describe(call, &function, qualifier);
    if let Some(version) = qualifier.and_then(|alias| aliases::primary(&view, alias)) {
        configuration["Version"] = version.into();
    }
    Ok(json!({
        "Configuration": configuration,
        "Code": {
            "RepositoryType": if function.spec.image.is_some() { "ECR" } else { "S3" },
            "ImageUri": function.spec.image,
            "SourceKMSKeyArn": annotations::get(&function.spec.annotations, "source-kms-key-arn"),
        },
        "Tags": current.spec.labels,
        "Concurrency": current.spec.rate.in_flight.map(|max| json!({ "ReservedConcurrentExecutions": max })),
    }))
}

pub(super) async fn create(call: &Call) -> Result<Value, Refusal> {
    let mut fields: FunctionFields = code::parse_around_zip(&call.body)?;
    let target = Target::parse(&fields.function_name, None)?;
    tags::check(&fields.tags)?;
    let mut spec = defaults();
    spec.image = fields.code.image_uri.clone();
    spec.labels = fields.tags.clone();
    fields.apply(&mut spec)?;
    spec.tenants = fields.tenants();
    parse::<Recorded>(&call.body)?.apply(&mut spec.annotations)?;
    let code = code::store(call, std::mem::take(&mut fields.code)).await?;
    set_code(&mut spec, &code, &fields)?;
    mark(call, &mut spec);
    let function = call.client.create(target.unqualified()?, &spec).await?;
    let mut created = roll_out(call, &target, &function, fields.publish).await?;
    created["FunctionArn"] = call.arn(&function.name).into();
    Ok(created)
}

pub(super) async fn update_configuration(call: &Call, target: &Target) -> Result<Value, Refusal> {
    let fields: FunctionFields = parse(&call.body)?;
    let recorded: Recorded = parse(&call.body)?;
    let edit =
        |spec: &mut FunctionSpec| fields.apply(spec).and_then(|()| recorded.apply(&mut spec.annotations));
    roll_out(call, target, &deploy(call, target, &fields, edit).await?, false).await
}

pub(super) async fn update_code(call: &Call, target: &Target) -> Result<Value, Refusal> {
    let fields: FunctionFields = code::parse_around_zip(&call.body)?;
    fields.check()?;
    let found = call.client.function(target.unqualified()?).await;
    let mut function = found.map_err(|refusal| call.not_found(target, refusal))?;
    let code = code::store(call, parse::<Source>(&call.body)?).await?;
    let edit = |spec: &mut FunctionSpec| set_code(spec, &code, &fields);
    if fields.dry_run {
        fields.check_revision(&function)?;
        return edit(&mut function.spec).map(|()| describe(call, &function, None));
    }
    roll_out(call, target, &deploy(call, target, &fields, edit).await?, fields.publish).await
}

pub(super) async fn delete(call: &Call, target: &Target) -> Result<(), Refusal> {
    if let Some(qualifier) = &target.qualifier {
        return versions::delete(call, target, qualifier).await;
    }
    if target.names_latest {
        return Err(Refusal::invalid(format!(
            "{LATEST} cannot be deleted: leave out the qualifier to delete the function"
        )));
    }
    let deleted = call.client.delete(&function_path(&target.name, "?force")).await;
    deleted.map_err(|refusal| call.not_found(target, refusal))
}

/// Adds what a spec of the Lambda API has besides the client's settings.
fn mark(call: &Call, spec: &mut FunctionSpec) {
    if annotations::get(&spec.annotations, "region").is_none() {
        annotations::set(&mut spec.annotations, "region", Some(&call.region));
    }
    versions::unlist(spec);
}

/// Makes a version with the edited spec, unless nothing has changed.
async fn deploy(
    call: &Call,
    target: &Target,
    fields: &FunctionFields,
    edit: impl Fn(&mut FunctionSpec) -> Result<(), Refusal>,
) -> Result<Function, Refusal> {
    target.unqualified()?;
    let edit = |view: &mut View| {
        fields.check_revision(&view.function)?;
        let before = view.function.spec.clone();
        edit(&mut view.function.spec)?;
        if view.function.spec != before {
            mark(call, &mut view.function.spec);
        }
        // Before cluster version 7, publishing left no record. Clients may rely on the last version of that time.
        if !versions::is_unlisted(&before) && annotations::get(&before.annotations, "role").is_some() {
            let number = view.function.version.to_string();
            view.settings_mut(Some(&number));
        }
        Ok(())
    };
    let mut edited = View::change(call, target, Change::NewVersion, edit).await?.function;
    // Only the cluster knows the time of the change.
    edited.changed_at = call.client.function(&target.name).await?.changed_at;
    Ok(edited)
}

async fn roll_out(
    call: &Call,
    target: &Target,
    function: &Function,
    publish: bool,
) -> Result<Value, Refusal> {
    if publish {
        versions::keep(call, target, function.version).await?;
    }
    Ok(await_rollout(call, function, publish).await)
}
