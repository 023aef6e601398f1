//! Heroku's `app.json`, which has the defaults of an app's variables.

use serde_json::Value;

use super::settings::Detected;
use super::tree::{Tree, matches};

pub(super) fn apply(tree: &Tree, found: &mut Detected) {
    let file: Value = serde_json::from_str(tree.text("app.json")).unwrap_or_default();
    for (name, entry) in file["env"].as_object().into_iter().flatten() {
        // The published value of a secret is a placeholder.
        let is_setting =
            matches(r"\A[A-Za-z_]\w*\z", name) && !matches("^PORT$|^MUSTER_|SECRET|PASSW|TOKEN|KEY", name);
        if let Some(value) =
            entry.as_str().or(entry["value"].as_str()).filter(|value| is_setting && !value.is_empty())
        {
            found.set(&format!("env.{name}"), value);
        }
    }
}
