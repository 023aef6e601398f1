//! Finds the files that an app must keep: what the project declares for other platforms, its SQLite database, and its uploads.
//!
//! A wrong guess costs little, because `muster up` reports what instances write outside of a volume.

use std::collections::BTreeSet;
use std::path::Path;

use muster_api::FunctionSpec;
use muster_core::volumes::is_database;
use serde_json::Value;

use super::paths::{Scope, joined};
use super::settings::{Detected, Server};
use super::tree::{Tree, capture, matches, parent, regex};
use super::usage::{self, Usage};
use crate::volumes::{add, covers};

pub(super) const CODE: &str = r"\.(py|rb|php|[cm]?js|ts|go)$";
/// The files of other platforms that declare volumes.
const WITH_MOUNTS: &str = r"^(fly\.toml|render\.yaml)$";
/// Where images usually have their app.
const APP_ROOTS: &str = r"^/(?:app|code|rails|workspace|(?:usr/src|srv|opt|home/node)/app|var/www/(?:html|app)|opt/render/project/src)(?:/|$)(.*)";
/// Volumes that only save work, or serve another container.
pub(super) const DISPOSABLE: &str = r"(?i)(^|/)\.?(node_modules|vendor|bundle|v?env|next|caches?|te?mp|logs?|static\w*|assets|run|etc|dev|proc|sys)(/|$)";
/// A string that names an SQLite file, with what precedes it in its line.
const DATABASE: &str = r#"^(.*?)(?:sqlite(?:\+\w+)?:///|["']|\}/)([\w./-]*\w\.(?:db3?|sqlite3?))["']"#;
/// A setting for uploads, up to the name of their directory.
const UPLOADS: &str = r#"(?i)upload\w*(?:folder|dir|path)\w*\b([^=\n]*=(?:.*\n)??.*?[^\[\n]|[^=\n]*=)["']([\w./-]*uploads?)/?["']"#;

pub(super) fn apply(tree: &Tree, found: &mut Detected) {
    if found.server == Server::Files {
        return;
    }
    let is_image = found.line.is_empty();
    let mut paths = Vec::new();
    for path in declared(tree) {
        match (in_project(tree, &path), is_image) {
            (own, true) => paths.extend(own.is_none_or(|own| is_data(tree, &own)).then_some(path)),
            (Some(own), false) => paths.push(own),
            (None, false) if is_named(tree, &path) => paths.push(path),
            (None, false) => found.notes.push(format!(
                "warning: the project's container keeps {path}, but its code does not name that path: add a volume for the app's \
                 data, and configure the app to use it"
            )),
        }
    }
    let directory = capture(r"^cd ([\w./-]+) &&", &found.line).unwrap_or_default().to_owned();
    if !is_image {
        let database = found.database.clone().or_else(|| database(tree, &directory));
        paths.extend(database.as_ref().map(|file| volume_for(tree, file)));
        paths.append(&mut found.uploads);
        paths.extend(uploads(tree, &directory));
        found.database = database;
    }
    paths.retain(|path| is_data(tree, path));
    let is_within = |path: &&String| paths.iter().any(|other| path.starts_with(&format!("{other}/")));
    for path in paths.iter().filter(|path| !is_within(path)) {
        add(&mut found.volumes, path);
    }
    if !found.volumes.is_empty() {
        found.notes.push(
            "`volumes` keep these paths from now on, and limit the app to one instance; remove those that it \
             does not need, as with a database server"
                .to_owned(),
        );
    } else if found.uses_sqlite {
        found.single_instance("the project may use SQLite, and each instance would have its own database");
    }
    let is_kept = |file: &String| found.volumes.iter().any(|volume| covers(volume, file));
    if found.uses_sqlite && !found.database.as_ref().is_some_and(is_kept) {
        found.notes.push(
            "the project may use SQLite: put the path of its database in one of the `volumes`".to_owned(),
        );
    }
}

/// A warning for each way in which a function would damage the data in its volumes.
pub(crate) fn risks(dir: &Path, spec: &FunctionSpec) -> Vec<String> {
    let Some(tree) = spec.volumes.first().and_then(|_| Tree::read(dir).ok()) else { return Vec::new() };
    let database = database(&tree, "");
    let shared = spec.volumes.iter().filter(|volume| {
        volume.shared && (is_database(&volume.path) || database.as_ref().is_some_and(|it| covers(volume, it)))
    });
    let mut all: Vec<_> = shared.map(|volume| {
        format!(
            "warning: the volume `{}` is shared, and SQLite may corrupt a database on a network file system: remove `shared`, \
             or use a database server",
            volume.name
        )
    }).collect();
    let command = spec.command.as_deref().unwrap_or_default().join(" ");
    let setup =
        if command.contains("||") { None } else { capture(r"\b((?:init|create|setup)[-_]?db) &&", &command) };
    all.extend(setup.map(|setup| {
        format!("warning: `command` runs `{setup}` at each start: if that drops tables, it erases the data in the volume")
    }));
    all
}

/// Whether [`apply`] will find volumes that the project declares.
pub(super) fn are_declared(tree: &Tree) -> bool {
    !declared(tree).is_empty()
}

/// Marks the mounts in another platform's file that the function has a volume for.
pub(super) fn take_mounts(tree: &Tree, file: &str, usage: &Usage<'_>, spec: &FunctionSpec) {
    for Mount { path, setting } in mounts(file, usage.document) {
        if is_kept(tree, &path, spec) {
            usage.take(setting);
        }
    }
}

/// Whether the function has a volume for a path in the project's container.
pub(super) fn is_kept(tree: &Tree, path: &str, spec: &FunctionSpec) -> bool {
    let has_volume = |path: &str| spec.volumes.iter().any(|volume| covers(volume, path));
    has_volume(path) || in_project(tree, path).is_some_and(|own| has_volume(&own))
}

struct Mount<'d> {
    /// In the app's container.
    path: String,
    /// The value that names the path.
    setting: &'d Value,
}

fn mounts<'d>(file: &str, document: &'d Value) -> Vec<Mount<'d>> {
    let named_by = |setting: &'d Value| Some(Mount { path: setting.as_str()?.to_owned(), setting });
    match file {
        "fly.toml" => {
            items(&document["mounts"]).iter().filter_map(|mount| named_by(&mount["destination"])).collect()
        }
        "render.yaml" => {
            let own = items(&document["services"]).iter().filter(|service| service["image"].is_null());
            own.filter_map(|service| named_by(&service["disk"]["mountPath"])).collect()
        }
        _ => Vec::new(),
    }
}

/// Absolute paths in the app's own container.
fn declared(tree: &Tree) -> Vec<String> {
    let mut paths = super::compose::data_paths(tree);
    for file in tree.paths(WITH_MOUNTS) {
        let document = usage::parse(tree, file).unwrap_or_default();
        paths.extend(mounts(file, &document).into_iter().map(|mount| mount.path));
    }
    for line in regex(r"(?i)^\s*VOLUME\s(.*)").captures_iter(last_stage(tree)) {
        paths.extend(line[1].split([' ', '\t', '[', ']', ',', '"']).map(str::to_owned));
    }
    let paths = paths.iter().map(|path| path.trim_end_matches('/').to_owned());
    paths.filter(|path| matches(r"\A(/\.?\w[\w.-]*)+\z", path) && !matches(DISPOSABLE, path)).collect()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn last_stage(tree: &Tree) -> &str {
    let text = tree.text("Dockerfile");
    &text[regex(r"(?i)^FROM\s").find_iter(text).last().map_or(0, |found| found.start())..]
}

/// The path in the project of a path in its container. Empty for the project itself.
fn in_project(tree: &Tree, path: &str) -> Option<String> {
    let roots = regex(r"(?i)^WORKDIR\s+(/\S*[^/\s])");
    let own = roots.captures_iter(last_stage(tree)).last().and_then(|root| {
        let rest = path.strip_prefix(&root[1])?;
        rest.strip_prefix('/').or(rest.is_empty().then_some(""))
    });
    own.or_else(|| capture(APP_ROOTS, path)).map(str::to_owned)
}

/// Whether the app writes to an absolute path without being told so by its container's variables.
fn is_named(tree: &Tree, path: &str) -> bool {
    tree.find(CODE, &format!(r#"["':]/*{}[/"']"#, regex_lite::escape(path))).is_some()
}

/// A volume would keep code as it was at the first deployment.
fn is_data(tree: &Tree, path: &str) -> bool {
    let is_file = tree.dir.join(path).is_file() && !path.starts_with('/');
    let code = format!(r"^{}/.*({CODE}|\.(html|css)$)", regex_lite::escape(path));
    !path.is_empty() && (!is_file || is_database(path)) && tree.paths(&code).is_empty()
}

/// The directory of a database, unless that has code.
fn volume_for(tree: &Tree, file: &str) -> String {
    if is_data(tree, parent(file)) { parent(file) } else { file }.to_owned()
}

/// The path of the app's only SQLite file, if it writes to one. `directory`: its working directory.
pub(super) fn database(tree: &Tree, directory: &str) -> Option<String> {
    if tree.needs("sqlite3 better-sqlite3").is_none() {
        tree.find(CODE, "(?i)sqlite")?;
    }
    let pattern = regex(DATABASE);
    let mut paths = BTreeSet::new();
    let files = tree.sources(CODE).into_iter().map(|file| (file, tree.text(file)));
    for (file, code) in files.filter(|(_, code)| code.contains(".db") || code.contains(".sqlite")) {
        for found in pattern.captures_iter(&code.replace("backends.sqlite3", "")) {
            let (line, [before, name]) = found.extract();
            if !matches(r"(?i)sqlite|database|db_?(path|file|name)|\bdb *=|\bname.:", line)
                || name.contains("test")
            {
                continue;
            }
            let is_in_instance = before.contains("instance_path")
                || line.ends_with(&format!("sqlite:///{name}{}", &line[line.len() - 1..]))
                    && !name.starts_with('/')
                    && has_instance_folder(tree);
            paths.insert(if is_in_instance {
                joined(directory, &format!("instance/{name}"))
            } else {
                Scope { tree, file, directory }.path(before, name)
            });
        }
    }
    let path = paths.pop_first()??;
    if !paths.is_empty() {
        return None;
    }
    // Otherwise it is a data set, which each deployment may update.
    let writes = || tree.find(CODE, r"(?i)\binsert\s|django\.contrib|\.(commit|save|create)\(").is_some();
    (!tree.has(&path) || writes()).then_some(path)
}

/// Flask-SQLAlchemy has put relative paths there since version 3.
fn has_instance_folder(tree: &Tree) -> bool {
    tree.needs("flask-sqlalchemy").is_some()
        && !matches(r"(?i)^flask.sqlalchemy *([=~]= *[012]|< *3)", tree.text("requirements.txt"))
}

fn uploads(tree: &Tree, directory: &str) -> Option<String> {
    if tree.has("artisan") {
        return tree.find(r"^app/.*\.php$", r"->store(As)?\(|Storage::").map(|_| "storage/app".to_owned());
    }
    let pattern = regex(UPLOADS);
    let files = tree.sources(CODE).into_iter().map(|file| (file, tree.text(file)));
    files.filter(|(_, code)| code.contains("pload") || code.contains("PLOAD")).find_map(|(file, code)| {
        let (_, [before, name]) = pattern.captures(code)?.extract();
        Scope { tree, file, directory }.path(before, name)
    })
}
