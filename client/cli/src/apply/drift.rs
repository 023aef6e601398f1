//! What was set on a function outside its spec. What contradicts the file is reset, and what no file can say is reported.

use futures_util::{StreamExt, TryStreamExt, stream};
use muster_client::api::{EditFunction, FunctionSpec, Settings};
use muster_client::{Client, Error};
use serde_json::json;

use super::Present;
use super::steps::Step;
use crate::failure::{ErrorContext, Failure};

/// Functions that are read at a time.
const READS_MAX: usize = 8;

pub(super) async fn find(client: &Client, present: &Present, steps: &mut [Step]) -> Result<(), Failure> {
    let known = steps.iter_mut().filter(|step| present.function(step).is_some());
    let reads: Vec<_> = known.map(|step| find_one(client, step)).collect();
    stream::iter(reads)
        .buffer_unordered(READS_MAX)
        .try_collect::<()>()
        .await
        .doing("read the functions' settings")
}

async fn find_one(client: &Client, step: &mut Step) -> Result<(), Error> {
    let Some(spec) = step.spec().cloned() else { return Ok(()) };
    let mut left = Vec::new();
    for (of, found) in client.function_settings(&step.name).await?.settings {
        let wanted = corrected(&found, &spec);
        if wanted != found {
            step.show(&format!("settings.{of}"), json!(found), json!(wanted));
            step.has_drift = true;
        }
        left.extend(
            (spec.public && found.public == Some(false)).then(|| format!("settings.{of}.public = false")),
        );
        left.extend(
            (found.provisioned > 0).then(|| format!("settings.{of}.provisioned = {}", found.provisioned)),
        );
        left.extend(found.background.is_some().then(|| format!("settings.{of}.background")));
        left.extend(found.cors_max_age_s.map(|age| format!("settings.{of}.cors_max_age_s = {age}")));
    }
    if !spec.schedules.is_empty() {
        let paused = client.schedules(&step.name).await?.into_iter().filter(|schedule| schedule.paused);
        left.extend(paused.map(|schedule| format!("schedules.{}.paused = true", schedule.name)));
    }
    let lines = left
        .iter()
        .map(|what| format!("{} {}: {what} was set outside the files, and stays", step.kind, step.name));
    step.unmanaged = lines.collect();
    Ok(())
}

pub(super) async fn reset(client: &Client, name: &str, spec: &FunctionSpec) -> Result<(), Error> {
    let found = client.function_settings(name).await?;
    let mut if_revision = found.revision;
    // One by one, because all settings together may not fit into a request.
    for (of, found) in found.settings {
        let wanted = corrected(&found, spec);
        if wanted != found {
            let edit =
                EditFunction { if_revision, settings: [(of, wanted)].into(), ..EditFunction::default() };
            if_revision = client.edit_function(name, &edit).await?.revision;
        }
    }
    Ok(())
}

/// Without what overrides the spec. A version that someone has closed is never opened.
fn corrected(found: &Settings, spec: &FunctionSpec) -> Settings {
    Settings {
        public: found.public.filter(|public| spec.public || !public),
        cors: found.cors.clone().filter(|cors| *cors == spec.cors),
        ..found.clone()
    }
}
