//! Recognizes an ordinary project, and writes its `function.toml`.
//!
//! Each kind of project has a file that looks at the [`tree`] and returns [`settings`]. A [`procfile`] replaces the command, and
//! [`sleep`] decides whether instances may be frozen. [`volumes`] finds the files to keep.
//! [`helpers`] has the scripts that some commands name, and [`declared`] finds
//! what is left unused, with the help of [`usage`].
//! Nothing here runs the project's code, except for the trial of a [`dockerfile`], and the build
//! whose [`build_output`] decides.

mod app_json;
mod build_output;
mod compose;
mod declared;
mod distributions;
mod django;
mod dockerfile;
mod functions_framework;
pub(super) mod go;
pub(super) mod helpers;
mod htaccess;
mod imports;
mod jar;
mod migrations;
mod model_routes;
mod models;
mod node;
mod old_pins;
mod paths;
mod php;
mod procfile;
mod python;
mod python_app;
mod python_script;
mod render;
mod requirements;
mod ruby;
mod rust;
mod serverless;
mod servers;
mod settings;
mod shell;
mod sleep;
mod static_site;
mod streamlit;
#[cfg(test)]
mod tests;
mod tree;
mod usage;
mod variables;
mod volumes;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

pub(super) use compose::{ComposeSettings, build_arguments, convert as convert_compose, upgrade};
pub use compose::{Composed, beside as compose_beside};
pub(super) use declared::unused;
pub(super) use requirements::{OLD_FLASK, OLD_STARLETTE};
pub(super) use serverless::{exposure_warning, lambda_handlers, refuse_exposure};
pub(super) use tree::{capture, matches, regex};
pub(super) use volumes::risks;

use super::FUNCTION_FILE;
use super::tools::{self, cannot_write};
use super::walk::{self, IGNORE_FILE};
use crate::chosen_name;
use crate::failure::Failure;
use crate::ignored::{Ignored, Kept, Needs};
use crate::terminal::note;
use settings::{Detected, Server};
use tree::{Tree, is_committed, parent};

type Found = Result<Option<Detected>, Failure>;

/// Node comes late, because projects in every language have a `package.json` for their assets. A web framework needs no handler
/// of Lambda around it.
const KINDS: [fn(&Tree) -> Found; 11] = [
    python::detect,
    serverless::detect,
    ruby::detect,
    go::detect,
    rust::detect,
    php::detect,
    node::detect,
    jar::detect,
    python_script::detect,
    static_site::detect,
    serverless::refuse,
];
/// Marks a project that is one or two levels down.
const MANIFEST_BELOW: &str = r"^([^/]+/){1,2}(Procfile|Pipfile|Gemfile|requirements\.txt|pyproject\.toml|(package|composer)\.json|go\.mod|Cargo\.toml)$";

/// The directory to deploy: `dir`, or the only project below it if `dir` itself is none.
pub fn locate(dir: &Path) -> Result<PathBuf, Failure> {
    if dir.join(FUNCTION_FILE).symlink_metadata().is_ok() {
        return Ok(dir.to_owned());
    }
    let tree = Tree::read(dir)?;
    if compose::is_deployed(&tree, |_| crate::platform::is_installed("docker")).unwrap_or(false) {
        return Ok(dir.to_owned());
    }
    let Some((below, found)) = project_below(&tree)? else { return Ok(dir.to_owned()) };
    let inner = dir.join(&below);
    if inner.join(FUNCTION_FILE).symlink_metadata().is_err() {
        if tree.has("Dockerfile") && dockerfile::builds(dir) {
            return Ok(dir.to_owned());
        }
        write(&inner, &inner.join(FUNCTION_FILE), &name_of(dir), found)?;
    }
    note(&format!("deploying the project in {below}/; nothing outside of it is used"));
    declared::of_other_platforms(&tree).iter().for_each(|unused| note(unused));
    Ok(inner)
}

fn project_below(tree: &Tree) -> Result<Option<(String, Detected)>, Failure> {
    let is_site = match from_sources(tree) {
        Ok(Some(found)) if found.server == Server::Files => true,
        Ok(Some(_)) => return Ok(None),
        Ok(None) | Err(_) => false,
    };
    let is_usual = |below: &str| matches("^(api|app|backend|server|src|web)$", below);
    let places: BTreeSet<&str> = tree.sources(MANIFEST_BELOW).into_iter().map(parent).collect();
    let recognize =
        |below: &str| Some((below.to_owned(), from_sources(&Tree::read(&tree.dir.join(below)).ok()?).ok()??));
    let mut all: Vec<_> =
        places.into_iter().filter(|below| !is_site || is_usual(below)).filter_map(recognize).collect();
    if is_site || all.iter().any(|(_, found)| found.server != Server::Files) {
        all.retain(|(_, found)| found.server != Server::Files);
    }
    match &all[..] {
        [] | [_] => Ok(all.pop()),
        _ if tree.has("Dockerfile") => Ok(None),
        [(first, _), ..] => Err(Failure::Usage(format!(
            "there is no {FUNCTION_FILE} here, and several projects below: {}\n  name one, as in `muster up {}`",
            all.iter().map(|(below, _)| below.as_str()).collect::<Vec<_>>().join(", "),
            shell::quote(&tree.dir.join(first).to_string_lossy())
        ))),
    }
}

/// `files`: the Compose files of `-f`. A Compose file says most about a project.
pub(super) fn write_function_file(dir: &Path, file: &Path, files: &[String]) -> Result<(), Failure> {
    let tree = Tree::read(dir)?;
    if (!files.is_empty() || compose::is_deployed(&tree, dockerfile::builds)?)
        && let Some((settings, composed)) = compose::convert(dir, None, &ComposeSettings::default(), files)?
    {
        let text = compose::first_settings(&composed, files)
            + &mark(dir, settings["name"].as_str().unwrap_or_default())?;
        fs::write(file, text).map_err(|why| cannot_write(file, &why))?;
        note(&format!("found a Compose file, and wrote {}, which adds to it", file.display()));
        return Ok(());
    }
    let Some(found) = detect(&tree, dockerfile::builds)? else {
        return Err(Failure::Usage(format!(
            "there is no {}, and no project that Muster recognizes: a Compose file, a Dockerfile, a Procfile, a web app in Python, Node, Ruby, \
             PHP, Go or Rust, a jar, or an index.html\n  write the file, or create a function with `muster new NAME`",
            file.display()
        )));
    };
    write(dir, file, &name_of(dir), found)
}

/// The line that says that the name was chosen for this directory.
fn mark(dir: &Path, name: &str) -> Result<String, Failure> {
    let kept = dir.join(walk::BUILD_DIR).join("name");
    tools::prepare(&kept)
        .and_then(|()| chosen_name::mark(&kept, name))
        .map_err(|why| cannot_write(&kept, &why))
}

/// The path and the code of each Python file that may be part of the app.
pub(super) fn python_sources(dir: &Path) -> Vec<(String, String)> {
    let Ok(tree) = Tree::read(dir) else { return Vec::new() };
    tree.sources(python::SOURCES)
        .into_iter()
        .map(|path| (path.to_owned(), tree.text(path).to_owned()))
        .collect()
}

/// The directory of a Django project's `manage.py`, and the module with its application.
pub fn django_entry(dir: &Path) -> Option<(String, String)> {
    let tree = Tree::read(dir).ok()?;
    let (root, entry) = django::entry(&tree)?;
    Some((root.to_owned(), django::module(root, entry)))
}

/// A Dockerfile says more about a project than its sources. If it cannot be built, it counts only if nothing else does.
fn detect(tree: &Tree, builds: fn(&Path) -> bool) -> Found {
    match from_sources(tree) {
        found if !tree.has("Dockerfile") => found,
        Ok(Some(found)) if !builds(&tree.dir) => Ok(Some(found)),
        _ => Ok(Some(dockerfile::detect(tree))),
    }
}

fn from_sources(tree: &Tree) -> Found {
    let plain = by_kind(tree);
    let may_be_python = match &plain {
        Ok(Some(found)) => found.server != Server::Files && matches(python::PROGRAMS, &found.line),
        // Further down, it may be one of many projects in a directory.
        Ok(None) => !tree.paths(r"^([^/]+/manage|(api|app|backend|server|src|web)/[^/]+)\.py$").is_empty(),
        Err(_) => !tree.paths(r"^[^/]+\.py$").is_empty(),
    };
    let Some(inferred) = may_be_python.then_some(tree).and_then(requirements::infer) else { return plain };
    let Some(mut found) = by_kind(&tree.with(requirements::FILE, &inferred.text))? else { return plain };
    found.requirements = Some(inferred.text);
    found.notes.extend(inferred.notes);
    Ok(Some(found))
}

fn by_kind(tree: &Tree) -> Found {
    let kind = KINDS.iter().find_map(|detect| detect(tree).transpose()).transpose();
    let Some(mut found) = procfile::apply(tree, kind)? else { return Ok(None) };
    app_json::apply(tree, &mut found);
    variables::apply(tree, &mut found);
    render::apply(tree, &mut found);
    old_pins::apply(tree, &mut found);
    node::skip_if_unused(tree, &mut found);
    servers::fit(tree, &mut found);
    models::apply(tree, &mut found);
    sleep::apply(tree, &mut found);
    volumes::apply(tree, &mut found);
    Ok(Some(found))
}

/// Builds a project once, if its settings depend on that.
fn complete(dir: &Path, found: Detected) -> Result<Detected, Failure> {
    let Some(line) = found.more.get("build").and_then(toml::Value::as_str) else {
        return Ok(found);
    };
    if !found.awaits_build {
        return Ok(found);
    }
    note("building the project once, to see how it is served");
    let tree = Tree::read(dir)?;
    from_sources(&tree.after_build(build_output::observe(dir, line)?))?.ok_or_else(|| {
        Failure::Usage(format!(
            "`{line}` has written no index.html and no server that Muster recognizes\n  add a `start` script to package.json, \
             or write {FUNCTION_FILE}"
        ))
    })
}

fn write(dir: &Path, file: &Path, name: &str, found: Detected) -> Result<(), Failure> {
    let found = complete(dir, found)?;
    if let Some(text) = &found.requirements {
        let list = dir.join(requirements::FILE);
        fs::write(&list, text).map_err(|why| cannot_write(&list, &why))?;
    }
    let text = found.to_toml(name, &mark(dir, name)?);
    fs::write(file, &text).map_err(|why| cannot_write(file, &why))?;
    let shown: String = text.lines().map(|line| format!("\n  {line}")).collect();
    note(&format!("found {}, and wrote {}:{shown}", found.what, file.display()));
    found.notes.iter().for_each(|text| note(text));
    if found.line.is_empty() {
        return Ok(());
    }
    if !found.more.contains_key("build") {
        bring_back_prebuilt(dir, file)?;
    }
    leave_out_dotenv(dir)
}

/// Detection may choose a jar or a site that Git ignores.
fn bring_back_prebuilt(dir: &Path, file: &Path) -> Result<(), Failure> {
    let mut packed = walk::sources(dir, &["node_modules"])?;
    let ignored = Ignored::take_from(dir, &mut packed, &Kept::default());
    if ignored.files.is_empty() {
        return Ok(());
    }
    for pattern in Needs::of(dir, &crate::function_file::read(file, true)?).prebuilt(&ignored, &packed) {
        add_rule(dir, &format!("!/{pattern}"))?;
        note(&format!("added `!/{pattern}` to {IGNORE_FILE}: Git ignores it, but the function needs it"));
    }
    Ok(())
}

/// Puts a line first, so that the user's own rules override it.
fn add_rule(dir: &Path, line: &str) -> Result<(), Failure> {
    let rules = dir.join(IGNORE_FILE);
    let earlier = if rules.exists() { tools::read(&rules)? } else { String::new() };
    fs::write(&rules, format!("{line}\n{earlier}")).map_err(|why| cannot_write(&rules, &why))
}

/// A `.env` that is committed has the project's defaults. Any other has a developer's secrets.
fn leave_out_dotenv(dir: &Path) -> Result<(), Failure> {
    if walk::sources(dir, &["node_modules"])?
        .iter()
        .any(|path| path.ends_with(".env") && !is_committed(dir, path))
    {
        add_rule(dir, ".env")?;
        note(&format!(
            "added `.env` to {IGNORE_FILE}: give the function its values in `env` and `secret_env`"
        ));
    }
    Ok(())
}

/// The folder's name, as far as it is valid for a function.
fn name_of(dir: &Path) -> String {
    let valid = |letter: char| if letter.is_ascii_alphanumeric() || letter == '_' { letter } else { '-' };
    let name: String =
        dir.file_name().unwrap_or_default().to_string_lossy().chars().map(valid).take(64).collect();
    Some(name.trim_matches('-')).filter(|name| !name.is_empty()).unwrap_or("app").to_owned()
}
