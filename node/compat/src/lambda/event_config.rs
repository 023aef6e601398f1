//! The retries, maximum age and destinations of `Event` invocations, for a function, a version or an alias.

use std::collections::BTreeMap;

use http::Method;
use jiff::Timestamp;
use muster_api::{AsyncSettings, FunctionSpec};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::call::{Call, LATEST, Target};
use super::configuration::defaults;
use super::view::{Change, View};
use super::{annotations, versions};
use crate::client::{Refusal, parse};

/// Has the [`Config`] as it was written, because a field that was left out must not read back with its default.
const WRITTEN: &str = "event-invoke-config";

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Config {
    maximum_retry_attempts: Option<u32>,
    maximum_event_age_in_seconds: Option<u64>,
    destination_config: BTreeMap<String, Destination>,
    /// In seconds since 1970.
    last_modified: i64,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Destination {
    destination: Option<String>,
}

pub(super) async fn get(call: &Call, target: &Target) -> Result<Value, Refusal> {
    describe(call, &View::read(call, target).await?, target.qualifier.as_deref())
        .ok_or_else(|| missing(target))
}

pub(super) async fn list(call: &Call, target: &Target) -> Result<Value, Refusal> {
    let view = View::read(call, target).await?;
    let configs = view.qualifiers().filter_map(|qualifier| describe(call, &view, qualifier));
    call.page("FunctionEventInvokeConfigs", configs.collect())
}

/// PUT replaces the configuration, and POST changes the given fields.
pub(super) async fn put(call: &Call, target: &Target) -> Result<Value, Refusal> {
    let given: Config = parse(&call.body)?;
    let qualifier = target.qualifier.as_deref();
    given.check()?;
    if qualifier.is_some() {
        versions::qualified(call, &View::read(call, target).await?, target).await?;
    }
    let edit = |view: &mut View| {
        let is_update = call.head.method == Method::POST;
        let earlier = if is_update { current(call, view, qualifier) } else { None };
        let mut config = earlier.unwrap_or_default();
        let retries = given.maximum_retry_attempts;
        let age = given.maximum_event_age_in_seconds;
        config.maximum_retry_attempts = retries.or(config.maximum_retry_attempts);
        config.maximum_event_age_in_seconds = age.or(config.maximum_event_age_in_seconds);
        config.destination_config.extend(given.destination_config.clone());
        config.last_modified = Timestamp::now().as_second();
        store(view, qualifier, Some(&config))
    };
    let view = View::change(call, target, Change::InPlace, edit).await?;
    describe(call, &view, qualifier).ok_or_else(|| missing(target))
}

pub(super) async fn delete(call: &Call, target: &Target) -> Result<View, Refusal> {
    let qualifier = target.qualifier.as_deref();
    let edit = |view: &mut View| {
        if qualifier.is_none() || current(call, view, qualifier).is_some() {
            store(view, qualifier, None)
        } else {
            Err(missing(target))
        }
    };
    View::change(call, target, Change::InPlace, edit).await
}

impl Config {
    fn check(&self) -> Result<(), Refusal> {
        let problem = if self.maximum_retry_attempts.is_some_and(|retries| retries > 2) {
            "`MaximumRetryAttempts` must be between 0 and 2"
        } else if self.maximum_event_age_in_seconds.is_some_and(|age| !(60..=21_600).contains(&age)) {
            "`MaximumEventAgeInSeconds` must be between 60 and 21600"
        } else if self.destination_config.keys().any(|key| key != "OnSuccess" && key != "OnFailure") {
            "`DestinationConfig` may have only `OnSuccess` and `OnFailure`"
        } else {
            return Ok(());
        };
        Err(Refusal::invalid(problem))
    }

    fn arn(&self, field: &str) -> Option<&str> {
        self.destination_config.get(field)?.destination.as_deref().filter(|arn| !arn.is_empty())
    }

    /// The name of a function, or a URL that was set in the spec.
    fn destination(&self, field: &str) -> Result<Option<String>, Refusal> {
        let Some(arn) = self.arn(field) else { return Ok(None) };
        match Target::parse(arn, None) {
            Ok(Target { name, qualifier: None, .. }) => Ok(Some(name)),
            _ if arn.contains("://") => Ok(Some(arn.to_owned())),
            _ => Err(Refusal::invalid("`Destination` must be a function without a qualifier")),
        }
    }
}

fn settings_in(spec: &FunctionSpec) -> AsyncSettings {
    let on_success = spec.on_success.clone();
    let on_failure = spec.on_failure.clone();
    AsyncSettings { retry: spec.retry, max_age_ms: spec.background.max_age_ms, on_success, on_failure }
}

/// `None` removes the configuration.
fn store(view: &mut View, qualifier: Option<&str>, config: Option<&Config>) -> Result<(), Refusal> {
    let mut settings = settings_in(&defaults());
    if let Some(config) = config {
        let attempts = config.maximum_retry_attempts.map(|retries| retries.saturating_add(1));
        settings.retry.attempts = attempts.unwrap_or(settings.retry.attempts);
        let max_age_ms = config.maximum_event_age_in_seconds.map(|seconds| seconds.saturating_mul(1000));
        settings.max_age_ms = max_age_ms.or(settings.max_age_ms);
        (settings.on_success, settings.on_failure) =
            (config.destination("OnSuccess")?, config.destination("OnFailure")?);
    }
    annotations::set_json(view.annotations_mut(qualifier), WRITTEN, config);
    if qualifier.is_some() {
        view.settings_mut(qualifier).background = config.map(|_| settings);
    } else {
        let spec = &mut view.function.spec;
        spec.retry.attempts = settings.retry.attempts;
        spec.background.max_age_ms = settings.max_age_ms;
        spec.on_success = settings.on_success;
        spec.on_failure = settings.on_failure;
    }
    Ok(())
}

/// The configuration as it was written, but for what others have changed since.
fn current(call: &Call, view: &View, qualifier: Option<&str>) -> Option<Config> {
    let all = view.annotations(qualifier)?;
    annotations::get(all, WRITTEN)?;
    // Earlier releases did not record which fields were written, and showed both.
    let mut config = annotations::get_json(all, WRITTEN).unwrap_or_else(|| Config {
        maximum_retry_attempts: Some(0),
        maximum_event_age_in_seconds: Some(0),
        last_modified: view.function.changed_at.parse().map_or(0, Timestamp::as_second),
        ..Config::default()
    });
    let default = settings_in(&defaults());
    let settings = match qualifier {
        None => settings_in(&view.function.spec),
        Some(_) => view.settings_of(qualifier)?.background.clone()?,
    };
    if config.maximum_retry_attempts.is_some() || settings.retry.attempts != default.retry.attempts {
        config.maximum_retry_attempts = Some(settings.retry.attempts.saturating_sub(1));
    }
    if config.maximum_event_age_in_seconds.is_some() || settings.max_age_ms != default.max_age_ms {
        config.maximum_event_age_in_seconds = settings.max_age_ms.map(|ms| ms / 1000);
    }
    for (field, to) in [("OnSuccess", settings.on_success), ("OnFailure", settings.on_failure)] {
        let destination = if config.destination(field).is_ok_and(|written| written == to) {
            config.arn(field).map(str::to_owned)
        } else {
            to.map(|to| if to.contains("://") { to } else { call.arn(&to) })
        };
        config.destination_config.insert(field.to_owned(), Destination { destination });
    }
    Some(config)
}

fn describe(call: &Call, view: &View, qualifier: Option<&str>) -> Option<Value> {
    let mut described = json!(current(call, view, qualifier)?);
    described["FunctionArn"] =
        call.arn(&format!("{}:{}", view.function.name, qualifier.unwrap_or(LATEST))).into();
    Some(described)
}

fn missing(target: &Target) -> Refusal {
    Refusal::missing(format!("`{}` has no configuration for events", target.called()))
}
