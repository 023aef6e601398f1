//! Published versions. They have Muster's numbers, so the changes between two of them leave gaps.

use http::StatusCode;
use muster_api::{ErrorCode, Function, FunctionSpec, Version};
use serde::Deserialize;
use serde_json::Value;

use super::call::{Call, LATEST, Target, check_length};
use super::configuration::{check_revision, describe};
use super::status::UpdateStatus;
use super::view::{Change, View};
use super::{aliases, annotations};
use crate::client::{Refusal, function_path, parse};

/// Marks a version that is listed only once it is published. Others, such as those of `muster up`, always are.
const UNLISTED: &str = "listed-if-published";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PublishFields {
    code_sha256: Option<String>,
    description: Option<String>,
    revision_id: Option<String>,
    publish_to: Option<String>,
}

/// For a spec that the Lambda API deploys.
pub(super) fn unlist(spec: &mut FunctionSpec) {
    annotations::set(&mut spec.annotations, UNLISTED, Some("true"));
}

pub(super) fn is_unlisted(spec: &FunctionSpec) -> bool {
    annotations::get(&spec.annotations, UNLISTED).is_some()
}

/// The function with the spec of the version that a qualifier names.
pub(super) async fn qualified(call: &Call, view: &View, target: &Target) -> Result<Function, Refusal> {
    let Some(qualifier) = &target.qualifier else { return Ok(view.function.clone()) };
    let missing =
        |code, what| call.not_found(target, Refusal::new(code, format!("there is no {what} `{qualifier}`")));
    let number = match qualifier.parse::<u64>() {
        Ok(number) => number.to_string(),
        Err(_) => aliases::primary(view, qualifier).ok_or_else(|| missing(ErrorCode::NoAlias, "alias"))?,
    };
    if number == LATEST {
        return Ok(view.function.clone());
    }
    let found = kept(call, view).await?.into_iter().find(|kept| kept.version.to_string() == number);
    found.ok_or_else(|| missing(ErrorCode::NoVersion, "version"))
}

/// The versions that the caller may see, oldest first, each with the description with which it was published.
async fn kept(call: &Call, view: &View) -> Result<Vec<Function>, Refusal> {
    let current = &view.function;
    let mut versions: Vec<Version> = match call.client.get(&function_path(&current.name, "/versions")).await {
        Err(refusal) if refusal.status == StatusCode::FORBIDDEN => return Ok(vec![current.clone()]),
        versions => versions?,
    };
    versions.sort_by_key(|version| version.version);
    let at = |Version { version, spec, created_at, .. }| {
        let mut function = current.clone();
        function.version = version;
        function.spec = spec;
        function.changed_at = created_at;
        as_published(view, function)
    };
    Ok(versions.into_iter().map(at).collect())
}

fn as_published(view: &View, mut function: Function) -> Function {
    let settings = view.settings.get(&function.version.to_string());
    if let Some(settings) = settings.filter(|settings| !settings.description.is_empty()) {
        annotations::set(&mut function.spec.annotations, "description", Some(&settings.description));
    }
    function
}

/// `$LATEST`, then the published versions.
pub(super) async fn list(call: &Call, target: &Target) -> Result<Vec<Value>, Refusal> {
    let view = View::read(call, target).await?;
    let mut listed = vec![describe(call, &view.function, Some(LATEST))];
    for function in kept(call, &view).await? {
        let number = function.version.to_string();
        if view.settings.contains_key(&number) || !is_unlisted(&function.spec) {
            listed.push(describe(call, &function, Some(&number)));
        }
    }
    Ok(listed)
}

/// Each deployment has made a version already. Publishing keeps it.
pub(super) async fn publish(call: &Call, target: &Target) -> Result<Value, Refusal> {
    let fields: PublishFields = parse(&call.body)?;
    if fields.publish_to.is_some() {
        return Err(Refusal::invalid("Muster has no `PublishTo`"));
    }
    check_length("Description", fields.description.as_deref().unwrap_or_default(), 256)?;
    let edit = |view: &mut View| {
        let number = view.function.version.to_string();
        check_revision(fields.revision_id.as_deref(), &number)?;
        if fields
            .code_sha256
            .as_ref()
            .is_some_and(|hash| describe(call, &view.function, None)["CodeSha256"] != *hash)
        {
            return Err(Refusal::invalid("`CodeSha256` is not that of the code"));
        }
        let settings = view.settings_mut(Some(&number));
        if let Some(description) = &fields.description {
            settings.description.clone_from(description);
        }
        Ok(())
    };
    let view = View::change(call, target, Change::InPlace, edit).await?;
    let function = as_published(&view, view.function.clone());
    Ok(UpdateStatus::of(call, &function).await?.describe(
        call,
        &function,
        Some(&function.version.to_string()),
    ))
}

/// For `Publish` in a request that has made the version.
pub(super) async fn keep(call: &Call, target: &Target, version: u64) -> Result<(), Refusal> {
    let edit = |view: &mut View| {
        view.settings_mut(Some(&version.to_string()));
        Ok(())
    };
    View::change(call, target, Change::InPlace, edit).await.map(drop)
}

pub(super) async fn delete(call: &Call, target: &Target, qualifier: &str) -> Result<(), Refusal> {
    let only_numbers =
        |_| Refusal::invalid("`Qualifier` must be the number of a version: use DeleteAlias for an alias");
    let number = qualifier.parse::<u64>().map_err(only_numbers)?;
    match call.client.delete(&function_path(&target.name, &format!("/versions/{number}"))).await {
        // Terraform repeats a request after a conflict, but this one lasts until the caller resolves it.
        Err(refusal) if refusal.status == StatusCode::CONFLICT => {
            Err(refusal.with_status(StatusCode::BAD_REQUEST))
        }
        deleted => deleted.map_err(|refusal| call.not_found(target, refusal)),
    }
}
