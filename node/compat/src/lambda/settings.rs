//! Settings that are resources of their own at AWS, and fields of the spec here.

use std::collections::BTreeMap;

use axum::response::{IntoResponse, Response};
use http::{Method, StatusCode};
use muster_api::{Cors, Function, FunctionSpec};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::call::{Call, Target, created, no_content, ok};
use super::code::{UNZIPPED_MAX_BYTES, ZIP_MAX_BYTES};
use super::configuration::{annotation, defaults, set_annotation, time};
use super::error::Error;
use super::{functions, signature};
use crate::client::{Refusal, parameters, parse};

/// Reads a function, after a change unless the method is GET. `edit` gets the request's fields, or `None` for DELETE.
async fn access<T: DeserializeOwned>(
    call: &Call,
    name: &str,
    edit: impl Fn(&mut FunctionSpec, Option<T>) -> Result<(), Refusal>,
) -> Result<Function, Refusal> {
    match call.head.method {
        Method::GET => call.client.function(name).await,
        Method::DELETE => call.client.change(name, |function| edit(&mut function.spec, None)).await,
        Method::PUT | Method::POST => {
            call.client.change(name, |function| edit(&mut function.spec, Some(parse(&call.body)?))).await
        }
        _ => Err(Refusal::new(StatusCode::METHOD_NOT_ALLOWED, "this operation has another method")),
    }
}

pub(super) async fn account(call: &Call) -> Result<Value, Refusal> {
    let functions: Vec<Function> = call.client.get("/v1/functions").await?;
    let sizes =
        functions.iter().filter_map(|function| annotation(&function.spec, "code-size")?.parse::<u32>().ok());
    Ok(json!({
        "AccountLimit": { "CodeSizeZipped": ZIP_MAX_BYTES, "CodeSizeUnzipped": UNZIPPED_MAX_BYTES },
        "AccountUsage": { "FunctionCount": functions.len(), "TotalCodeSize": sizes.map(u64::from).sum::<u64>() },
    }))
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Tags {
    tags: BTreeMap<String, String>,
}

pub(super) async fn tags(call: &Call, name: &str) -> Result<Response, Refusal> {
    let edit = |spec: &mut FunctionSpec, fields| {
        match fields {
            Some(Tags { tags }) => spec.labels.extend(tags),
            None => parameters(&call.head.uri, "tagKeys").for_each(|key| drop(spec.labels.remove(&key))),
        }
        Ok(())
    };
    let labels = access(call, name, edit).await?.spec.labels;
    Ok(if call.head.method == Method::GET { ok(json!({ "Tags": labels })) } else { no_content(()) })
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ReservedConcurrency {
    reserved_concurrent_executions: u32,
}

pub(super) async fn concurrency(call: &Call, name: &str) -> Result<Response, Refusal> {
    const INSTANCES_MAX: u32 = 1_000;
    let edit = |spec: &mut FunctionSpec, fields: Option<ReservedConcurrency>| {
        let reserved = fields.map(|fields| fields.reserved_concurrent_executions);
        spec.rate.in_flight = reserved.map(u64::from);
        spec.scaling.max =
            reserved.unwrap_or(0).div_ceil(spec.concurrency).min(INSTANCES_MAX).max(spec.scaling.max);
        Ok(())
    };
    let max = access(call, name, edit).await?.spec.rate.in_flight;
    Ok(if call.head.method == Method::DELETE {
        no_content(())
    } else {
        ok(json!({ "ReservedConcurrentExecutions": max }))
    })
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ProvisionedConcurrency {
    provisioned_concurrent_executions: u32,
}

pub(super) async fn provisioned(call: &Call, target: &Target) -> Result<Response, Error> {
    functions::qualified(call, &call.client.function(&target.name).await?, target).await?;
    let edit = |spec: &mut FunctionSpec, fields: Option<ProvisionedConcurrency>| {
        spec.scaling.min =
            fields.map_or(0, |fields| fields.provisioned_concurrent_executions.div_ceil(spec.concurrency));
        spec.scaling.max = spec.scaling.max.max(spec.scaling.min);
        Ok(())
    };
    let Function { spec, instances, changed_at, .. } = access(call, &target.name, edit).await?;
    let [requested, ready] =
        [spec.scaling.min, spec.scaling.min.min(instances.ready)].map(|count| count * spec.concurrency);
    let described = ok(json!({
        "Status": if ready == requested { "READY" } else { "IN_PROGRESS" },
        "RequestedProvisionedConcurrentExecutions": requested,
        "AllocatedProvisionedConcurrentExecutions": ready,
        "AvailableProvisionedConcurrentExecutions": ready,
        "LastModified": time(&changed_at),
    }));
    match call.head.method {
        Method::DELETE => Ok(no_content(())),
        Method::GET if requested == 0 => {
            let refusal = Refusal::missing("the function has no provisioned concurrency");
            Err(Error::named("ProvisionedConcurrencyConfigNotFoundException", refusal))
        }
        Method::GET => Ok(described),
        _ => Ok((StatusCode::ACCEPTED, described).into_response()),
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct EventInvokeSettings {
    maximum_retry_attempts: Option<u8>,
    maximum_event_age_in_seconds: Option<u32>,
    #[serde(default)]
    destination_config: BTreeMap<String, BTreeMap<String, String>>,
}

/// PUT replaces all settings for events, and POST changes the given ones.
pub(super) async fn background(call: &Call, name: &str) -> Result<Response, Refusal> {
    const ANNOTATION: &str = "event-invoke-config";
    let edit = |spec: &mut FunctionSpec, fields: Option<EventInvokeSettings>| {
        if call.head.method != Method::POST {
            let FunctionSpec { retry, background, .. } = defaults();
            (spec.retry.attempts, spec.background.max_age_ms) = (retry.attempts, background.max_age_ms);
            (spec.on_success, spec.on_failure) = (None, None);
        }
        set_annotation(spec, ANNOTATION, fields.as_ref().map(|_| "true"));
        let Some(fields) = fields else { return Ok(()) };
        spec.retry.attempts =
            fields.maximum_retry_attempts.map_or(spec.retry.attempts, |retries| u32::from(retries) + 1);
        let max_age_ms = fields.maximum_event_age_in_seconds.map(|seconds| u64::from(seconds) * 1000);
        spec.background.max_age_ms = max_age_ms.or(spec.background.max_age_ms);
        for (field, setting) in [("OnSuccess", &mut spec.on_success), ("OnFailure", &mut spec.on_failure)] {
            if let Some(given) = fields.destination_config.get(field) {
                *setting = given
                    .get("Destination")
                    .filter(|arn| !arn.is_empty())
                    .map(|arn| destination(arn))
                    .transpose()?;
            }
        }
        Ok(())
    };
    let Function { spec, changed_at, .. } = access(call, name, edit).await?;
    if call.head.method == Method::DELETE {
        return Ok(no_content(()));
    }
    annotation(&spec, ANNOTATION)
        .ok_or_else(|| Refusal::missing("the function has no configuration for events"))?;
    let shown = |to: Option<String>| json!({ "Destination": to.map(|to| if to.contains("://") { to } else { call.arn(&to) }) });
    Ok(ok(json!({
        "FunctionArn": call.arn(&format!("{name}:$LATEST")),
        "LastModified": changed_at.parse().map(jiff::Timestamp::as_second).ok(),
        "MaximumRetryAttempts": spec.retry.attempts - 1,
        "MaximumEventAgeInSeconds": spec.background.max_age_ms.map(|ms| ms / 1000),
        "DestinationConfig": { "OnSuccess": shown(spec.on_success), "OnFailure": shown(spec.on_failure) },
    })))
}

fn destination(arn: &str) -> Result<String, Refusal> {
    let target = Target::parse(arn, None).ok().filter(|target| target.qualifier.is_none());
    target
        .map(|target| target.name)
        .ok_or_else(|| Refusal::invalid("`Destination` must be a function without a qualifier"))
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct UrlSettings {
    auth_type: Option<String>,
    invoke_mode: Option<String>,
    cors: Option<UrlCors>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct UrlCors {
    allow_origins: Vec<String>,
    allow_methods: Vec<String>,
    allow_headers: Vec<String>,
    expose_headers: Vec<String>,
    allow_credentials: bool,
}

/// Every function has a URL. Its configuration decides who may call it.
pub(super) async fn url(call: &Call, name: &str) -> Result<Response, Refusal> {
    const MODE: &str = "url-invoke-mode";
    let is_new = call.head.method == Method::POST;
    let missing = || Refusal::missing("the function has no URL configuration");
    let edit = |spec: &mut FunctionSpec, fields: Option<UrlSettings>| {
        let mode = match (annotation(spec, MODE), is_new) {
            (Some(_), true) => {
                return Err(Refusal::new(
                    StatusCode::CONFLICT,
                    "the function has a URL configuration already",
                ));
            }
            (None, false) => return Err(missing()),
            (mode, _) => mode.unwrap_or("BUFFERED").to_owned(),
        };
        set_annotation(
            spec,
            MODE,
            fields.as_ref().map(|fields| fields.invoke_mode.as_deref().unwrap_or(&mode)),
        );
        let Some(fields) = fields else {
            (spec.public, spec.cors) = (false, Cors::default());
            return Ok(());
        };
        spec.public = match fields.auth_type.as_deref() {
            Some("NONE") => true,
            Some("AWS_IAM") => false,
            None if !is_new => spec.public,
            _ => return Err(Refusal::invalid("`AuthType` must be NONE or AWS_IAM")),
        };
        if let Some(cors) = fields.cors {
            spec.cors = Cors {
                origins: cors.allow_origins,
                methods: cors.allow_methods,
                headers: cors.allow_headers,
                exposed_headers: cors.expose_headers,
                credentials: cors.allow_credentials,
            };
        }
        Ok(())
    };
    let Function { spec, created_at, changed_at, .. } = access(call, name, edit).await?;
    if call.head.method == Method::DELETE {
        return Ok(no_content(()));
    }
    let is_https = call.client.backend.is_https() || call.header("x-forwarded-proto") == Some("https");
    let (scheme, host) = (if is_https { "https" } else { "http" }, signature::header(&call.head, "host"));
    let cors = json!({
        "AllowOrigins": spec.cors.origins,
        "AllowMethods": spec.cors.methods,
        "AllowHeaders": spec.cors.headers,
        "ExposeHeaders": spec.cors.exposed_headers,
        "AllowCredentials": spec.cors.credentials,
    });
    let described = json!({
        "FunctionUrl": format!("{scheme}://{host}/function/{name}/"),
        "FunctionArn": call.arn(name),
        "AuthType": if spec.public { "NONE" } else { "AWS_IAM" },
        "InvokeMode": annotation(&spec, MODE).ok_or_else(missing)?,
        "Cors": (!spec.cors.origins.is_empty()).then_some(cors),
        "CreationTime": created_at,
        "LastModifiedTime": changed_at,
    });
    Ok(if is_new { created(described) } else { ok(described) })
}
