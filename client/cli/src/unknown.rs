//! Warnings about what a newer cluster has sent and this version does not know.

use muster_client::{Client, Unknown};

use super::output::note;

/// Says what the command's output lacks, or shows differently.
pub(super) fn warn(client: &Client) {
    for unknown in client.take_unknown() {
        match unknown {
            Unknown::Field { path } => note(&format!("warning: this `muster` is too old to show `{path}`")),
            Unknown::Value { path, value, substitute } => note(&format!(
                "warning: `{path}` is {value}, which this `muster` is too old to know: it shows {substitute}"
            )),
            _ => {}
        }
    }
}

/// Call this between reading a function and replacing its spec by a function file, which cannot have these settings.
pub(super) fn warn_of_reset(client: &Client) {
    for unknown in client.take_unknown() {
        if let Unknown::Field { path } | Unknown::Value { path, .. } = unknown
            && let Some(setting) = path.strip_prefix("spec.")
        {
            note(&format!("warning: this deployment resets `{setting}`, which a newer client has set"));
        }
    }
}
