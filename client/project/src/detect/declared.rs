//! Names what a project declares and its function does not use. Values of settings are never shown, because they may be secrets.

use std::collections::BTreeSet;
use std::path::Path;

use muster_wire::FunctionSpec;
use serde_json::Value;

use super::procfile::Procfile;
use super::shell::words_of;
use super::tree::{self, Tree, matches, regex};
use super::{helpers, htaccess, serverless, variables};
use crate::function_file::{self, FunctionFile};
use crate::terminal::escaped;
use crate::walk::IGNORE_FILE;

/// Settings for other platforms, whose keys are worth naming.
const SETTINGS: &str = r"^((app|vercel|now|railway|static|firebase|zappa_settings)\.json|(fly|railway|nixpacks|netlify|project|wrangler)\.toml|(app|apprunner|azure|cron|render|heroku|manifest|serverless|(docker-)?compose)\.ya?ml)$";
/// Keys that only describe a project.
const DESCRIPTIONS: &str = r"^(_|\$schema|app|name|description|repository|website|keywords|logo|image|success_url|version|metadata|environments)$";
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

/// A message for each file. `spec` is the function file's, with the options of the command line.
pub(crate) fn unused(dir: &Path, spec: &FunctionSpec) -> Vec<String> {
    let (Ok(tree), Ok(file)) = (Tree::read(dir), function_file::read(&dir.join(function_file::NAME), true))
    else {
        return Vec::new();
    };
    let set: BTreeSet<&str> = spec.env.keys().chain(spec.secret_env.keys()).map(String::as_str).collect();
    let mut all = of_procfile(&tree, &file);
    let has_commands = file.spec.schedules.iter().any(|schedule| schedule.command.is_some());
    let service =
        serverless::read(&tree).ok().flatten().filter(|_| helpers::routes_lambda(spec)).map(|(_, it)| it);
    all.extend(of_other_platforms(&tree, &set, |path, key| {
        has_commands && (path, key) == ("app.json", "cron")
            || service.as_ref().is_some_and(|it| it.file == path)
    }));
    if let Some(serverless::Service { file, unused, .. }) = service {
        let is_set =
            |part: &String| part.strip_prefix("the variable ").is_some_and(|name| set.contains(name));
        all.extend(
            unused.into_iter().filter(|part| !is_set(part)).filter_map(|part| message(&file, &[part])),
        );
    }
    let commands = tree::read(&dir.join(function_file::NAME));
    let followed =
        if commands.contains(helpers::PHP_ROUTER) { tree.paths(r"(^|/)\.htaccess$") } else { Vec::new() };
    let root =
        tree::capture(r#"-t[", ]+([\w/-]+)"#, &commands).map(|root| format!("{root}/")).unwrap_or_default();
    let followed = Vec::from_iter(followed.into_iter().filter(|path| path.starts_with(&root)));
    all.extend(followed.iter().filter_map(|path| message(path, &htaccess::not_followed(tree.text(path)))));
    for (pattern, advice) in FOR_IMAGES.iter().filter(|_| spec.image.is_none()) {
        let paths = tree
            .paths(pattern)
            .into_iter()
            .filter(|path| !commands.contains(path) && !followed.contains(path));
        all.extend(paths.map(|path| format!("not used: {path}: {advice}")));
    }
    let package: Value = serde_json::from_str(tree.text("package.json")).unwrap_or_default();
    let scripts = package["scripts"].as_object().into_iter().flatten().map(|(name, _)| name);
    let hooks = scripts.filter(|name| matches("^(heroku|gcp|vercel)-", name) && !commands.contains(*name));
    all.extend(message("package.json", &Vec::from_iter(hooks.map(|name| format!("the script `{name}`")))));
    for path in tree.paths(&format!(r"{}|^(\.env[.-]production|\.flaskenv)$", variables::EXAMPLES)) {
        all.extend(message(path, &unset(tree.text(path), &set)));
    }
    if !all.is_empty() {
        all.push(format!("  files that {IGNORE_FILE} lists are not reported"));
    }
    let private = message(".env", &unset(&tree::read(&dir.join(".env")), &set));
    all.extend(private.map(|text| match tree.has(".env") {
        true => text + ", unless the app reads the file itself",
        false => text + "; see `muster secret import`",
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
    let mut all = Vec::from_iter(message("Procfile", &skipped));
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

/// `set`: the variables that the function has. `is_used`: for a file and one of its keys.
pub(super) fn of_other_platforms(
    tree: &Tree,
    set: &BTreeSet<&str>,
    is_used: impl Fn(&str, &str) -> bool,
) -> Vec<String> {
    let of_file = |path: &str| {
        let settings: Option<serde_json::Map<String, Value>> = match path.rsplit('.').next() {
            Some("json") => serde_json::from_str(tree.text(path)).ok(),
            Some("toml") => toml::from_str(tree.text(path)).ok(),
            _ => serde_norway::from_str(tree.text(path)).ok(),
        };
        let Some(settings) = settings else {
            return Some(format!("not used: {path}, which cannot be parsed"));
        };
        let parts = settings
            .iter()
            .filter(|(key, _)| !matches(DESCRIPTIONS, key) && !is_used(path, key))
            .filter_map(|(key, value)| {
                let is_env = VARIABLES.contains(&key.as_str());
                let mut names = names_in(key, value);
                names.retain(|name| !is_env || !set.contains(name) && *name != "PORT");
                if names.is_empty() {
                    (!is_env).then(|| key.clone())
                } else {
                    Some(format!("{key} ({})", names.join(", ")))
                }
            });
        message(path, &Vec::from_iter(parts))
    };
    tree.paths(SETTINGS).into_iter().filter_map(of_file).collect()
}

/// Such as the services of a Compose file, or the add-ons in `app.json`.
fn names_in<'v>(key: &str, value: &'v Value) -> Vec<&'v str> {
    let name = |item: &'v Value| {
        item["name"].as_str().or(item["plan"].as_str()).or(item.as_str().filter(|_| key == "addons"))
    };
    match value {
        Value::Object(entries) => entries.keys().map(String::as_str).collect(),
        Value::Array(items) => items.iter().filter_map(name).collect(),
        _ => Vec::from_iter(name(value)),
    }
}
