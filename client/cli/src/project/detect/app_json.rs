//! Heroku's `app.json`, which has the defaults of an app's variables.

use serde_json::Value;

use super::settings::Detected;
use super::tree::{Tree, matches};
use super::variables::is_setting;

pub(super) fn apply(tree: &Tree, found: &mut Detected) {
    let file: Value = serde_json::from_str(tree.text("app.json")).unwrap_or_default();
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
