//! A project with a Compose file, which is converted each time that its function file is read.
//!
//! Each [`service`] becomes the app or an accessory, with the settings that [`conversion`] gives it. [`publishing`] decides which one
//! has the project's name, and what gets a host name. [`refusals`] finds what cannot be kept, [`mounts`] and [`sharing`] the files and
//! volumes, and [`passwords`] the values that become secrets. [`upgrade`] shortens a function file of release 1.2.

mod conversion;
mod deployed;
mod images;
mod mounts;
mod passwords;
mod publishing;
mod refusals;
mod service;
mod sharing;
#[cfg(test)]
mod tests;
mod upgrade;
mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::Value;

use super::tree::{Tree, matches};
use super::usage::{Usage, entries, items};
use super::{from_sources, name_of, project_below};
use crate::compose::{self, Model};
use crate::failure::Failure;
use crate::platform;
use crate::terminal::note;
use crate::tools::cannot_write;
use passwords::Passwords;
use publishing::{Project, USUAL_NAMES};
use service::Service;
pub(crate) use upgrade::upgrade;

/// `[compose]` in a function file.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct ComposeSettings {
    /// The service that has the project's name.
    pub app: Option<String>,
    /// As for `-f`, which replaces them, as `COMPOSE_FILE` does.
    pub files: Vec<String>,
}

/// What a conversion yields besides the keys of a function file.
#[derive(Clone, Default)]
pub struct Composed {
    /// The value of each secret that the settings name.
    pub secrets: BTreeMap<String, Vec<u8>>,
    /// The service that has the project's name.
    pub(crate) app: String,
    /// The content of each source of a mount that is no file.
    pub(crate) contents: BTreeMap<String, String>,
    /// The directories of this machine that have data, and are never uploaded.
    pub(crate) data: BTreeSet<PathBuf>,
    /// By the key of the accessory, or `.`.
    pub(crate) secret_build_args: BTreeMap<String, BTreeMap<String, String>>,
    /// The text of each file that a build needs, by its path in the project.
    files: BTreeMap<String, String>,
    notes: Vec<String>,
    /// The variables that the files read, and that have no value.
    unset: BTreeSet<String>,
    passwords: Passwords,
}

impl fmt::Debug for Composed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Composed").finish_non_exhaustive()
    }
}

impl Composed {
    /// Writes what the builds need, and says where the deployment differs from Compose's.
    pub fn prepare(&self, dir: &Path) -> Result<(), Failure> {
        for (path, text) in &self.files {
            let path = dir.join(path);
            let written = std::fs::create_dir_all(path.parent().unwrap_or(dir))
                .and_then(|()| std::fs::write(&path, text));
            written.map_err(|why| cannot_write(&path, &why))?;
        }
        self.notes.iter().for_each(|text| note(text));
        Ok(())
    }

    /// The secrets that hold a password of an accessory, each with the value that the function `copy` has instead.
    pub fn passwords_for_copy(&self, copy: &str) -> BTreeMap<String, Vec<u8>> {
        let changed = self.secrets.iter().filter_map(|(name, value)| {
            let value = str::from_utf8(value).ok()?;
            let own = self.passwords.for_copy(copy, value);
            (own != value).then(|| (name.clone(), own.into_bytes()))
        });
        changed.collect()
    }
}

/// The keys of a function file for the Compose project in `dir`. `name`: the one in its function file. `files`: those of `-f`.
/// `None` if there is no Compose file.
pub(crate) fn convert(
    dir: &Path,
    name: Option<&str>,
    settings: &ComposeSettings,
    files: &[String],
) -> Result<Option<(Value, Composed)>, Failure> {
    let is_chosen =
        !files.is_empty() || std::env::var_os("COMPOSE_FILE").is_some_and(|list| !list.is_empty());
    let Some(model) = compose::load(dir, if is_chosen { files } else { &settings.files })? else {
        return Ok(None);
    };
    let own = name_of(Path::new(&model.project_name()));
    if let Some(name) = name.filter(|name| model.is_named_by_shell && *name != own) {
        return Err(Failure::Usage(format!(
            "COMPOSE_PROJECT_NAME is `{own}`, but function.toml has the name `{name}`: remove one of the two"
        )));
    }
    check_variables(&model)?;
    let in_files = |why: String| Failure::Usage(format!("in {}: {why}", model.files.join(" with ")));
    let project = Project::new(&model, settings.app.as_deref()).map_err(in_files)?;
    conversion::convert(dir, name.unwrap_or(&own), &model, &project).map(Some).map_err(in_files)
}

fn check_variables(model: &Model) -> Result<(), Failure> {
    let files = model.files.join(" with ");
    if !model.trace.missing.is_empty() {
        let missing = listed(&model.trace.missing);
        return Err(Failure::Usage(format!(
            "{files} needs these variables or files: {missing}\n  set variables in .env or in the shell"
        )));
    }
    // An empty one may admit anyone.
    let is_password = |name: &&String| matches("(?i)(PASS|PASSWD|PASSWORD|_PWD?|TOKEN)$", name);
    let passwords: BTreeSet<_> = model.trace.unset.iter().filter(is_password).cloned().collect();
    if !passwords.is_empty() {
        return Err(Failure::Usage(format!(
            "{files} reads these passwords, which are not set: {}\n  set them in .env or in the shell, to an empty value if \
             the app should have none",
            listed(&passwords)
        )));
    }
    Ok(())
}

fn listed(names: &BTreeSet<String>) -> String {
    names.iter().cloned().collect::<Vec<_>>().join(", ")
}

/// The first function file of a Compose project, without its mark. `files`: those of `-f`.
pub(super) fn first_settings(composed: &Composed, files: &[String]) -> String {
    let mut text =
        "# `muster up` reads the Compose file each time. What you write here adds to it.\n".to_owned();
    text += &format!("compose.app = {}\n", toml::Value::from(composed.app.as_str()));
    if !files.is_empty() {
        text += &format!("compose.files = {}\n", toml::Value::from(files.to_vec()));
    }
    text
}

/// Whether the directory is to be deployed as its Compose file says. Many such files only run a database, or the sources in a stock
/// image, on a developer's machine.
///
/// # Errors
/// If the file has a mistake, and nothing else here could be deployed.
pub(super) fn is_deployed(tree: &Tree, builds: fn(&Path) -> bool) -> Result<bool, Failure> {
    let has_sources =
        || matches!(from_sources(tree), Ok(Some(_))) || matches!(project_below(tree), Ok(Some(_)));
    let model = match load(tree) {
        Ok(Some(model)) => model,
        Err(failure) if !tree.has("Dockerfile") && !has_sources() => return Err(failure),
        // The report of what is not used has the mistake.
        Ok(None) | Err(_) => return Ok(false),
    };
    let has_sources = has_sources();
    if model.is_chosen || !has_sources && !tree.has("Dockerfile") {
        return Ok(true);
    }
    let Ok(project) = Project::new(&model, None) else { return Ok(false) };
    let app = project.app();
    let built = [app].into_iter().chain(&project.services).find(|it| it.is_built() && !it.is_store());
    let Some(built) = built else {
        let mounts_project = app.binds().iter().any(|(source, _)| tree.dir.starts_with(source));
        return Ok(matches(USUAL_NAMES, app.name) && !app.image().is_empty() && !mounts_project);
    };
    let is_plain = built.dockerfile() == tree.dir.join("Dockerfile") && entries(built.build).count() == 1;
    let can_build = || if is_plain { builds(&tree.dir) } else { platform::is_installed("docker") };
    Ok(!has_sources || !built.dockerfile_text().is_empty() && (project.services.len() > 1 || can_build()))
}

/// The values of the Compose file in `dir`, for a function file that names its secrets but does not add to it.
pub fn beside(dir: &Path, app: &str) -> Option<Composed> {
    let model = compose::load(dir, &[]).ok()?.filter(|model| model.trace.missing.is_empty())?;
    Some(conversion::secrets(dir, app, &model, &Project::new(&model, None).ok()?))
}

/// `None` if the Compose file in `dir` does not build such a service.
pub(crate) fn build_arguments(dir: &Path, name: &str) -> Result<Option<BTreeMap<String, String>>, Failure> {
    let Some(model) = compose::load(dir, &[])? else { return Ok(None) };
    let service = Service::new(name, &model.document["services"][name], &model.document);
    let all = entries(&service.build["args"])
        .filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())));
    Ok(service.is_built().then(|| all.collect()))
}

/// The paths at which the container of a project that runs from its sources keeps data.
pub(super) fn data_paths(tree: &Tree) -> Vec<String> {
    let Ok(Some(model)) = load(tree) else { return Vec::new() };
    data_mounts(tree, &model).into_iter().map(|(path, _)| path.to_owned()).collect()
}

/// The names of the Compose files, and the groups of keys that a function does not use although it is not converted from them. It uses
/// only the mounts for whose paths `is_kept` holds.
pub(super) fn unused(tree: &Tree, is_kept: impl Fn(&str) -> bool) -> Result<(String, Vec<String>), Failure> {
    let Some(model) = load(tree)? else { return Ok(Default::default()) };
    let usage = Usage::new(&model.document);
    for (_, mount) in data_mounts(tree, &model).into_iter().filter(|(path, _)| is_kept(path)) {
        usage.take(mount);
    }
    Ok((model.files.join(" with "), usage.unused()))
}

/// `.musterignore` may list the file.
fn load(tree: &Tree) -> Result<Option<Model>, Failure> {
    if compose::file_in(&tree.dir).is_some_and(|name| !tree.has(name)) {
        Ok(None)
    } else {
        compose::load(&tree.dir, &[])
    }
}

fn data_mounts<'d>(tree: &Tree, model: &'d Model) -> Vec<(&'d str, &'d Value)> {
    let mut found = Vec::new();
    for (name, keys) in entries(&model.document["services"]) {
        let service = Service::new(name, keys, &model.document);
        let is_own =
            if service.is_built() { service.context() == tree.dir } else { matches("^(app|web)$", name) };
        let kept = items(&keys["volumes"]).filter(|mount| {
            is_own && mount["source"].is_string() && mounts::has_data(&tree.dir, &service, mount)
        });
        found.extend(kept.filter_map(|mount| Some((mount["target"].as_str()?, mount))));
    }
    found
}
