//! A project with a Compose file.
//!
//! [`roles`] gives each [`service`] its place in the app, and [`conversion`] writes its settings. What [`passwords`] finds stays
//! out of those: they name secrets, whose values are read from the Compose file again when the cluster lacks them.
//! [`mod@refresh`] repeats the conversion.

mod conversion;
mod images;
mod mounts;
mod passwords;
mod refresh;
mod roles;
mod service;
#[cfg(test)]
mod tests;
mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use muster_api::FunctionSpec;
use serde_json::Value;

pub(crate) use images::GENERATED;

use super::settings::{Detected, FromCompose};
use super::tree::{Tree, matches};
use super::usage::{Usage, entries, items};
use super::{Found, dockerfile, from_sources, name_of, project_below, sleep};
use crate::compose::{self, Model};
use crate::failure::Failure;
use crate::{document, platform, random_secrets, volumes};
use conversion::{Converted, MEMORY_MB, Part, convert};
pub(crate) use refresh::refresh;
pub(super) use refresh::with_header;
use roles::{Stack, USUAL_NAMES, is_store};
use service::Service;

/// What a function uses of the project's Compose files.
#[derive(Default)]
pub(super) struct Report {
    /// Their names.
    pub(super) files: String,
    /// Groups of keys.
    pub(super) unused: Vec<String>,
    /// The variables that they take from files such as `.env`.
    pub(super) variables: Vec<String>,
}

/// `None` if there is no Compose file, or if it only serves the development of a project that is recognized without it.
pub(super) fn detect(tree: &Tree, builds: fn(&Path) -> bool) -> Found {
    let model = match load(tree) {
        Ok(Some(model)) => model,
        Err(failure) if !tree.has("Dockerfile") && !has_sources(tree) => return Err(failure),
        // The report of what is not used has the mistake.
        Ok(None) | Err(_) => return Ok(None),
    };
    let Some(stack) = Stack::new(&model).filter(|stack| runs_app(tree, stack, builds)) else {
        return Ok(None);
    };
    let name = name_of(model.document["name"].as_str().map_or(tree.dir.as_path(), Path::new));
    settings(&tree.dir, &name, &FunctionSpec::default(), &model, &stack).map(Some)
}

/// The volumes of `earlier` stay, with their names.
fn settings<'d>(
    dir: &Path,
    name: &str,
    earlier: &FunctionSpec,
    model: &'d Model,
    stack: &Stack<'d>,
) -> Result<Detected, Failure> {
    let files = model.files.join(" with ");
    if !model.trace.missing.is_empty() {
        let missing = listed(&model.trace.missing);
        return Err(Failure::Usage(format!(
            "{files} needs these variables or files: {missing}\n  set variables in .env or in the shell"
        )));
    }
    // An empty one may admit anyone.
    let is_password = |name: &&String| matches("(?i)(PASS|PASSWD|PASSWORD|TOKEN)$", name);
    let passwords: BTreeSet<_> = model.trace.unset.iter().filter(is_password).cloned().collect();
    if !passwords.is_empty() {
        return Err(Failure::Usage(format!(
            "{files} reads these passwords, which are not set: {}\n  set them in .env or in the shell, to an empty value if \
             the app should have none",
            listed(&passwords)
        )));
    }
    let web = stack.web();
    let mut found = Detected::new(&format!("the web service `{}` in {files}", web.name), "", MEMORY_MB, 16);
    found.notes.push(sleep::stays_off(sleep::UNKNOWN));
    let mut converted = convert(dir, name, earlier, model, stack);
    if !converted.refusals.is_empty() {
        return Err(Failure::Usage(format!("in {files}: {}", converted.refusals.join("\n"))));
    }
    found.volumes = std::mem::take(&mut converted.app.volumes);
    apply_sources(dir, web, &mut found);
    apply(converted, &mut found);
    if !model.trace.unset.is_empty() {
        found.notes.push(format!(
            "these variables are not set, so they are empty, as in Compose: {}",
            listed(&model.trace.unset)
        ));
    }
    found.compose = Some(FromCompose { name: name.to_owned(), given: refresh::given(dir, model) });
    Ok(found)
}

fn listed(names: &BTreeSet<String>) -> String {
    names.iter().cloned().collect::<Vec<_>>().join(", ")
}

/// Whether the directory is to be deployed as its Compose file says, and not as a project below it.
pub(super) fn has_app(tree: &Tree) -> bool {
    let Ok(Some(model)) = load(tree) else { return false };
    Stack::new(&model).is_some_and(|stack| runs_app(tree, &stack, |_| platform::is_installed("docker")))
}

/// The value that the Compose file in `dir` has for a secret of its `function.toml`. `app` is the name in that file.
pub fn declared_secret(dir: &Path, app: &str, secret: &str) -> Option<Vec<u8>> {
    let model = compose::load(dir).ok()?.filter(|model| model.trace.missing.is_empty())?;
    let stack = Stack::new(&model)?;
    // The app may have been renamed. But a random key with another name is that of an environment.
    let first_name = if random_secrets::is_random(secret) { None } else { secret.split('.').nth(1) };
    [app]
        .into_iter()
        .chain(first_name)
        .find_map(|name| convert(dir, name, &FunctionSpec::default(), &model, &stack).secrets.remove(secret))
}

/// The secrets of `app` that hold a password of its accessories, each with the value that the function `copy` has instead. `None` if the
/// Compose file is missing, or lacks a value that it had.
pub fn passwords_for_copy(dir: &Path, app: &str, copy: &str) -> Option<BTreeMap<String, Vec<u8>>> {
    let model = compose::load(dir).ok()?.filter(|model| model.trace.missing.is_empty())?;
    let Converted { secrets, passwords, .. } =
        convert(dir, app, &FunctionSpec::default(), &model, &Stack::new(&model)?);
    let changed = secrets.into_iter().filter_map(|(name, value)| {
        let value = String::from_utf8(value).ok()?;
        let own = passwords.for_copy(copy, &value);
        (own != value).then(|| (name, own.into_bytes()))
    });
    Some(changed.collect())
}

/// `None` if the Compose file in `dir` does not build such a service.
pub(crate) fn build_arguments(dir: &Path, name: &str) -> Result<Option<BTreeMap<String, String>>, Failure> {
    let Some(model) = compose::load(dir)? else { return Ok(None) };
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

/// `file` is the function file. A project that runs from its sources uses only the mounts for whose paths `is_kept` holds.
pub(super) fn report(tree: &Tree, file: &Value, is_kept: impl Fn(&str) -> bool) -> Result<Report, Failure> {
    let Some(model) = load(tree)? else { return Ok(Report::default()) };
    let mut report = Report { files: model.files.join(" with "), ..Report::default() };
    let is_image = file.is_object() && file["command"].is_null();
    match Stack::new(&model).filter(|stack| is_image && runs_app(tree, stack, |_| true)) {
        Some(stack) => {
            let converted = convert(
                &tree.dir,
                file["name"].as_str().unwrap_or_default(),
                &FunctionSpec::default(),
                &model,
                &stack,
            );
            report.unused = [converted.unused.clone(), differing(&converted, file)].concat();
            report.variables.extend(model.trace.used.iter().map(|(name, _)| name.clone()));
            report
                .variables
                .extend(stack.services.iter().flat_map(Service::variables).map(|(name, _)| name.to_owned()));
        }
        None => {
            let usage = Usage::new(&model.document);
            for (_, mount) in data_mounts(tree, &model).into_iter().filter(|(path, _)| is_kept(path)) {
                usage.take(mount);
            }
            report.unused = usage.unused();
        }
    }
    Ok(report)
}

/// `.musterignore` may list the file.
fn load(tree: &Tree) -> Result<Option<Model>, Failure> {
    if compose::file_in(&tree.dir).is_some_and(|name| tree.has(name)) {
        compose::load(&tree.dir)
    } else {
        Ok(None)
    }
}

fn has_sources(tree: &Tree) -> bool {
    matches!(from_sources(tree), Ok(Some(_))) || matches!(project_below(tree), Ok(Some(_)))
}

/// Many Compose files only run a database, or the sources in a stock image, on a developer's machine.
fn runs_app(tree: &Tree, stack: &Stack<'_>, builds: fn(&Path) -> bool) -> bool {
    let has_sources = has_sources(tree);
    let web = stack.web();
    let built =
        [web].into_iter().chain(&stack.services).find(|service| service.is_built() && !is_store(service));
    let Some(built) = built else {
        let mounts_project = web.binds().iter().any(|(source, _)| tree.dir.starts_with(source));
        return !has_sources && !tree.has("Dockerfile") || matches(USUAL_NAMES, web.name) && !mounts_project;
    };
    let is_plain = built.dockerfile() == tree.dir.join("Dockerfile") && entries(built.build).count() == 1;
    !has_sources
        || !built.dockerfile_text().is_empty()
            && if is_plain { builds(&tree.dir) } else { platform::is_installed("docker") }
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

/// The sources are in the context of the build, or else in a mounted directory. A mount places them as `COPY` does.
fn apply_sources(dir: &Path, web: &Service<'_>, found: &mut Detected) {
    let mounted = items(&web.keys["volumes"]).filter(|mount| !mounts::has_data(dir, web, mount));
    let mut directories = mounted.filter_map(|mount| mount["source"].as_str()).map(Path::new);
    let root = if web.is_built() {
        Some(web.context())
    } else {
        directories.find(|path| path.starts_with(dir) && path.is_dir())
    };
    let Some(tree) = root.and_then(|root| Tree::read(root).ok()) else { return };
    let mut text = String::new();
    for (source, target) in
        web.binds().into_iter().filter(|(source, _)| Path::new(source).starts_with(&tree.dir))
    {
        text += &format!("COPY {} {target}\n", images::relative(&tree.dir, Path::new(source)));
    }
    if web.is_built() {
        text += &web.dockerfile_text();
    }
    dockerfile::apply_sources(&tree, &text, found);
    if !web.is_built() {
        // A stock image gets the app's dependencies only from its command.
        found.more.remove("release");
    }
}

/// What Compose declares takes precedence over what the sources suggest.
fn apply(converted: Converted, found: &mut Detected) {
    let Converted { mut app, accessories, secrets, files, notes, .. } = converted;
    found.image = app.keys.remove("image").and_then(|image| image.as_str().map(str::to_owned));
    if let Some(toml::Value::Integer(memory_mb)) = app.keys.remove("memory_mb") {
        found.memory_mb = u32::try_from(memory_mb).unwrap_or(found.memory_mb);
    }
    for (key, value) in app.keys {
        if let Some(variable) = key.strip_prefix("env.").or(key.strip_prefix("secret_env.")) {
            found.random.remove(variable);
            found.more.remove(&format!("env.{variable}"));
        }
        found.more.insert(key, value);
    }
    for (key, part) in accessories {
        found.tables += &format!("\n[accessories.{key}]\n");
        found.tables.extend(part.keys.iter().map(|(key, value)| format!("{key} = {value}\n")));
        let tables: Vec<_> =
            part.volumes.iter().map(|it| format!("{{ {} }}", volumes::entries_of(it).join(", "))).collect();
        if !tables.is_empty() {
            found.tables += &format!("volumes = [{}]\n", tables.join(", "));
        }
    }
    if !secrets.is_empty() {
        found
            .notes
            .push("passwords are stored as secrets, once: change one with `muster secret set`".to_owned());
    }
    found.notes.extend(files.keys().map(|path| format!("wrote {path}: commit it with function.toml")));
    found.notes.extend(notes);
    found.files = files;
}

/// The keys for which the Compose file has another value than the function file.
fn differing(converted: &Converted, file: &Value) -> Vec<String> {
    let mut keys = differing_in(&converted.app, file, "");
    for (key, part) in &converted.accessories {
        match file["accessories"].get(key) {
            Some(table) => keys.extend(differing_in(part, table, &format!("accessories.{key}."))),
            None => keys.push(format!("accessories.{key}")),
        }
    }
    keys.into_iter().map(|key| format!("{key} (differs in function.toml)")).collect()
}

fn differing_in(part: &Part, table: &Value, prefix: &str) -> Vec<String> {
    let written = |key: &str| match key.split_once(".\"") {
        Some((path, name)) => {
            document::at(table, path).and_then(|inner| inner.get(name.trim_end_matches('"')))
        }
        None => document::at(table, key),
    };
    let mut keys = Vec::new();
    for (key, value) in &part.keys {
        // The user may have chosen a secret, whose value is unknown.
        let is_secret = written(&format!("secret_{}", key.trim_start_matches("secret_"))).is_some();
        if !is_secret && written(key) != serde_json::to_value(value).ok().as_ref() {
            keys.push(format!("{prefix}{key}"));
        }
    }
    let lost =
        part.volumes.iter().filter(|volume| !items(&table["volumes"]).any(|it| it["path"] == volume.path));
    keys.extend(lost.map(|volume| format!("{prefix}volumes.{}", volume.name)));
    keys
}
