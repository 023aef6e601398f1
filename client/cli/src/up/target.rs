//! The function that a project replaces, and whether it may.

use muster_client::Client;
use muster_client::api::Function;

use super::chosen_name;
use crate::deployment::workers;
use crate::failure::{ErrorContext, Failure};
use crate::function_file::FunctionFile;

/// As it was before the build. The ticket protects it from then on.
pub(super) struct Target {
    pub(super) deployed: Option<Function>,
    /// Whether Muster chose the name, and it was free. The cluster checks that it still is.
    pub(super) is_free: bool,
}

impl Target {
    /// `named`: the value of `--name`.
    pub(super) async fn find(
        client: &Client,
        file: &FunctionFile,
        named: Option<&str>,
    ) -> Result<Self, Failure> {
        let name = named.unwrap_or(&file.name);
        let is_chosen = named.is_none() && chosen_name::mark_of(name, &file.spec).is_some();
        let taken = |more: &str| {
            Failure::failed(format!(
                "nothing was changed: a function `{name}` exists, and this function.toml has that name only from its \
                 directory\n  change `name` in function.toml{more}"
            ))
        };
        let app = match client.function(name).await {
            Err(error) if error.status() == Some(404) => None,
            Err(error) if error.status() == Some(403) && is_chosen => return Err(taken("")),
            found => Some(found.doing(format_args!("look up function `{name}`"))?),
        };
        if let Some(found) = &app {
            if is_chosen && chosen_name::is_taken(name, &file.spec, &found.spec) {
                return Err(taken(&format!(", or replace the function with `--name {name}`")));
            }
            if let Some(of) = workers::app_of(&found.spec)
                && name != file.name
            {
                return Err(Failure::failed(format!(
                    "nothing was changed: `{name}` is a worker of `{of}`: choose another name"
                )));
            }
        }
        let is_free = is_chosen && app.is_none();
        Ok(Target { deployed: app, is_free })
    }
}
