//! The secrets that Render's `render.yaml` generates. An app may run unprotected without them.

use serde_json::Value;

use super::settings::Detected;
use super::tree::{Tree, matches};
use super::usage::{self, Usage, items};

const FILE: &str = "render.yaml";

pub(super) fn apply(tree: &Tree, found: &mut Detected) {
    let document = usage::parse(tree, FILE).unwrap_or_default();
    for (name, _) in generated(&document) {
        found.more.remove(&format!("env.{name}"));
        found.random.insert(name.to_owned());
        found.notes.push(format!(
            "{name} gets a random value that nobody can read; if you need to know it, set its secret with `muster secret set`"
        ));
    }
}

/// Marks the generated variables that `is_set`.
pub(super) fn take_generated(usage: &Usage<'_>, is_set: impl Fn(&str) -> bool) {
    generated(usage.document).filter(|(name, _)| is_set(name)).for_each(|(_, entry)| usage.take(entry));
}

/// Each name with its entry. A service with an `image` is not this project.
fn generated(document: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let own = items(&document["services"]).filter(|service| service["image"].is_null());
    let entries = own.chain(items(&document["envVarGroups"])).flat_map(|owner| items(&owner["envVars"]));
    let named = entries.filter_map(|entry| Some((entry["key"].as_str()?, entry)));
    named.filter(|(name, entry)| entry["generateValue"] == true && matches(r"\A[A-Za-z_]\w*\z", name))
}
