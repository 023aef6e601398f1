//! Heroku's `app.json`, which has the defaults of an app's variables, and Dokku's scheduled commands.

use muster_api::FunctionSpec;
use serde_json::Value;

use super::settings::Detected;
use super::tree::{Tree, matches};
use super::usage::{Usage, items};
use super::variables::is_setting;

pub(super) fn apply(tree: &Tree, found: &mut Detected) {
    let file: Value = serde_json::from_str(tree.text("app.json")).unwrap_or_default();
    let entries = file["cron"].as_array().into_iter().flatten();
    let schedules: Vec<_> = (1..)
        .zip(entries)
        .filter_map(|(number, entry)| {
            let name = format!("cron-{number}");
            let cron = entry["schedule"].as_str()?;
            let command = super::procfile::resolve(tree, entry["command"].as_str()?);
            Some(toml::Value::from(toml::toml! { name = name cron = cron command = command }))
        })
        .collect();
    if !schedules.is_empty() {
        found.set("schedules", schedules);
    }
    for (name, entry) in file["env"].as_object().into_iter().flatten() {
        // Someone must know a password, and secrets cannot be read.
        if entry["generator"] == "secret" && matches(r"\A[A-Za-z_]\w*\z", name) && !name.contains("PASS") {
            found.random.insert(name.clone());
        } else if let Some(value) =
            entry.as_str().or(entry["value"].as_str()).filter(|value| is_setting(name) && !value.is_empty())
        {
            found.set(&format!("env.{name}"), value);
        }
    }
}

/// Marks the `cron` entries for whose times the function has a scheduled command.
pub(super) fn take_schedules(usage: &Usage<'_>, spec: &FunctionSpec) {
    for entry in items(&usage.document["cron"]) {
        if spec
            .schedules
            .iter()
            .any(|schedule| schedule.command.is_some() && entry["schedule"] == schedule.cron)
        {
            usage.take(&entry["schedule"]);
            usage.take(&entry["command"]);
        }
    }
}
