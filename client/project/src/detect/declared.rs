//! Names what a project declares and its function does not use. Values of settings are never shown, because they may be secrets.

use std::collections::BTreeSet;
use std::path::Path;

use muster_api::FunctionSpec;
use serde_json::Value;

use super::procfile::Procfile;
use super::shell::words_of;
use super::tree::{self, Tree, matches, regex};
use super::usage::{self, Usage, entries, items};
use super::{app_json, compose, helpers, htaccess, serverless, variables, volumes};
use crate::function_file::{self, FunctionFile};
use crate::ignored::{Ignored, Kept};
use crate::terminal::escaped;
use crate::walk::IGNORE_FILE;

/// Settings for other platforms, whose keys are worth naming.
const SETTINGS: &str = r"^((app|vercel|now|railway|static|firebase|zappa_settings)\.json|(fly|railway|nixpacks|netlify|project|wrangler)\.toml|(app|apprunner|azure|cron|render|heroku|manifest)\.ya?ml)$";
const VARIABLES: [&str; 2] = ["env", "env_variables"];
/// Files that only an image could use, and what to know about each.
const FOR_IMAGES: [(&str, &str); 9] = [
    ("^(Docker|Container)file$", "the function has a `command`, and no `image`"),
    (r"^(Aptfile|apt\.txt|packages\.txt)$", "its system packages must be installed on the nodes"),
    (r"^environment\.ya?ml$", "conda packages are not installed"),
    (r"^(\.buildpacks|bin/(pre|post)_compile|build\.sh)$", "set `build` for steps before packing"),
    (
        r"^(\.profile|(scripts/)?(prestart|startup|entrypoint)\.(sh|txt))$",
        "set `release` or `command` for steps before the start",
    ),
    (
        r"^([^/]+/)?(\.htaccess|nginx[^/]*\.conf|Caddyfile|_redirects|_headers)$",
        "its rules, including those that deny access, do not apply",
    ),
    (r"^(crontab|config/schedule\.rb)$", "see `schedules`"),
    (r"^_config\.yml$", "set `build` to generate the site"),
    (r"^\.slugignore$", "list such files in .musterignore"),
];
const SHOWN_MAX: usize = 12;
/// A longer list of keys continues in another message.
const LINE_LENGTH: usize = 120;

/// A message for each file. `spec` is the function file's, with the options of the command line.
pub(crate) fn unused(dir: &Path, spec: &FunctionSpec) -> Vec<String> {
    // The conversion of a Compose file says itself what it does not use.
    if spec.stack.is_some() {
        return Vec::new();
    }
    let Ok(tree) = Tree::read(dir) else {
        return Vec::new();
    };
    let Ok(file) = function_file::read(&dir.join(function_file::NAME), true) else {
        return Vec::new();
    };
    let set: BTreeSet<&str> = spec.env.keys().chain(spec.secret_env.keys()).map(String::as_str).collect();
    let mut all = of_procfile(&tree, &file);
    all.extend(of_compose(&tree, |path| volumes::is_kept(&tree, path, spec)));
    all.extend(of_converted_files(&tree, spec, &set));
    let commands = tree::read(&dir.join(function_file::NAME));
    let followed =
        if commands.contains(helpers::PHP_ROUTER) { tree.paths(r"(^|/)\.htaccess$") } else { Vec::new() };
    let root =
        tree::capture(r#"-t[", ]+([\w/-]+)"#, &commands).map(|root| format!("{root}/")).unwrap_or_default();
    let followed: Vec<_> = followed.into_iter().filter(|path| path.starts_with(&root)).collect();
    all.extend(followed.iter().filter_map(|path| message(path, &htaccess::not_followed(tree.text(path)))));
    if spec.image.is_none() {
        for (pattern, advice) in FOR_IMAGES.iter() {
            let paths = tree
                .paths(pattern)
                .into_iter()
                .filter(|path| !commands.contains(path) && !followed.contains(path));
            all.extend(paths.map(|path| format!("not used: {path}: {advice}")));
        }
    }
    let package: Value = serde_json::from_str(tree.text("package.json")).unwrap_or_default();
    let scripts = package["scripts"].as_object().into_iter().flatten().map(|(name, _)| name);
    let hooks = scripts.filter(|name| matches("^(heroku|gcp|vercel)-", name) && !commands.contains(*name));
    all.extend(message(
        "package.json",
        &hooks.map(|name| format!("the script `{name}`")).collect::<Vec<_>>(),
    ));
    for path in tree.paths(&format!(r"{}|^(\.env[.-]production|\.flaskenv)$", variables::EXAMPLES)) {
        all.extend(message(path, &unset(tree.text(path), &set)));
    }
    if !all.is_empty() {
        all.push(format!("  files that {IGNORE_FILE} lists are not reported"));
    }
    let private = message(".env", &unset(&tree::read(&dir.join(".env")), &set));
    let is_ignored =
        || Ignored::take_from(dir, &mut vec![".env".into()], &Kept::default()).contains(Path::new(".env"));
    all.extend(private.map(|text| {
        if tree.has(".env") && !is_ignored() {
            text + ", unless the app reads the file itself"
        } else {
            text + "; see `muster secret import`"
        }
    }));
    all
}

fn message(path: &str, parts: &[String]) -> Option<String> {
    let more = if parts.len() > SHOWN_MAX {
        format!(" and {} more", parts.len() - SHOWN_MAX)
    } else {
        String::new()
    };
    (!parts.is_empty()).then(|| {
        format!("not used: {path}: {}{more}", escaped(&parts[..parts.len().min(SHOWN_MAX)].join(", ")))
    })
}

/// The variables of a dotenv file that the function lacks.
fn unset(text: &str, set: &BTreeSet<&str>) -> Vec<String> {
    // A quoted value may span lines, which must not be taken for names.
    let entry = regex(r#"^[ \t]*(?:export +)?([A-Za-z_]\w*) *= *(?:"(?:[^"\\]|\\.)*"|'[^']*')?"#);
    let names = entry.captures_iter(text).map(|found| found[1].to_owned());
    names
        .filter(|name| !set.contains(name.as_str()) && !["PORT", "FLASK_APP"].contains(&name.as_str()))
        .collect()
}

fn of_procfile(tree: &Tree, file: &FunctionFile) -> Vec<String> {
    let Procfile { web, release, workers, skipped } = Procfile::read(tree);
    let mut all: Vec<_> = message("Procfile", &skipped).into_iter().collect();
    let mut differs = |name: &str, key: &str, value: toml::Value| {
        all.push(format!(
            "not used: Procfile: `{name}`; set this at the top of function.toml: {key} = {value}"
        ));
    };
    let is_command = |line: &str| file.spec.command == Some(words_of(line));
    if let Some(line) = web.filter(|line| !is_command(line)) {
        differs("web", "command", words_of(&line).into());
    }
    if let Some(line) = release.filter(|line| file.spec.release.as_ref() != Some(line)) {
        differs("release", "release", line.into());
    }
    for (name, line) in workers {
        if file.spec.workers.get(&name).map(|worker| &worker.command) != Some(&words_of(&line))
            && !is_command(&line)
        {
            differs(&name, &format!("workers.{name}"), words_of(&line).into());
        }
    }
    let is_listed = |name: &&String| matches(&format!(r"^\s*{name}\s*:"), tree.text("Procfile"));
    let others = file.spec.workers.keys().filter(|name| tree.has("Procfile") && !is_listed(name));
    all.extend(others.map(|name| {
        format!("`workers.{name}` of function.toml runs, although the Procfile has no such line")
    }));
    all
}

/// `set`: the variables that the function has.
fn of_converted_files(tree: &Tree, spec: &FunctionSpec, set: &BTreeSet<&str>) -> Vec<String> {
    let mut all = of_settings_files(tree, |path, usage| {
        take_variables(usage, set);
        volumes::take_mounts(tree, path, usage, spec);
        if path == "app.json" {
            app_json::take_schedules(usage, spec);
        }
        super::render::take_generated(usage, |name| set.contains(name));
    });
    if !helpers::routes_lambda(spec) {
        all.extend(of_unconverted_service(tree));
    } else if let Ok(Some(service)) = serverless::read(tree) {
        for part in service.skipped(set) {
            all.extend(message(&service.file, &[part]));
        }
        all.extend(key_messages(&service.file, &service.unused_keys));
    }
    all
}

/// For a directory that is not deployed, so that nothing in its files is used.
pub(super) fn of_other_platforms(tree: &Tree) -> Vec<String> {
    let mut all = of_settings_files(tree, |_, _| {});
    all.extend(of_compose(tree, |_| false));
    all.extend(of_unconverted_service(tree));
    all
}

fn of_compose(tree: &Tree, is_kept: impl Fn(&str) -> bool) -> Vec<String> {
    match compose::unused(tree, is_kept) {
        Ok((files, unused)) => key_messages(&files, &unused),
        Err(mistake) => vec![format!("not used: the Compose file, because of a mistake {mistake}")],
    }
}

/// `take_used` gets the path of each file, and marks what the function has of it.
fn of_settings_files(tree: &Tree, take_used: impl Fn(&str, &Usage<'_>)) -> Vec<String> {
    tree.paths(SETTINGS).into_iter().flat_map(|path| of_file(tree, path, &take_used)).collect()
}

fn of_unconverted_service(tree: &Tree) -> Vec<String> {
    serverless::file(tree).map(|path| of_file(tree, path, |_, _| {})).unwrap_or_default()
}

fn of_file(tree: &Tree, path: &str, take_used: impl Fn(&str, &Usage<'_>)) -> Vec<String> {
    let Ok(document @ Value::Object(_)) = usage::parse(tree, path) else {
        return vec![format!("not used: {path}, which cannot be parsed")];
    };
    let usage = Usage::new(&document);
    take_used(path, &usage);
    key_messages(path, &usage.unused())
}

/// Marks the declarations of the variables that the function has.
fn take_variables(usage: &Usage<'_>, set: &BTreeSet<&str>) {
    for section in VARIABLES.map(|key| &usage.document[key]) {
        let in_table = entries(section).map(|(name, declaration)| (name.as_str(), declaration));
        let in_list =
            items(section).filter_map(|declaration| Some((declaration["name"].as_str()?, declaration)));
        for (name, declaration) in in_table.chain(in_list) {
            if set.contains(name) || name == "PORT" {
                usage.enter(declaration);
                for key in ["name", "value", "generator", "required"] {
                    usage.take(&declaration[key]);
                }
            }
        }
    }
}

/// Shows all groups of keys, in as many messages as they need.
fn key_messages(path: &str, groups: &[String]) -> Vec<String> {
    let mut messages: Vec<String> = Vec::new();
    for group in groups.iter().map(|group| escaped(group)) {
        match messages.last_mut() {
            Some(last) if last.len() + group.len() < LINE_LENGTH => *last += &format!(", {group}"),
            _ => messages.push(format!("not used: {path}: {group}")),
        }
    }
    messages
}
