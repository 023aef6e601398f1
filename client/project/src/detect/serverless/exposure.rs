//! Decides whether a function may be public. It may not if it drops any of the [`guards`](super::guards) of its project, or if a
//! file that may declare one cannot be read.

use std::collections::BTreeSet;
use std::path::Path;

use muster_api::FunctionSpec;

use super::super::helpers;
use super::super::tree::Tree;
use super::Service;
use super::routes::TABLE_VARIABLE;
use crate::failure::Failure;
use crate::function_file::FunctionFile;
use crate::terminal::escaped;
use crate::tools;

const FILES: &str = "serverless.yml serverless.yaml serverless.json template.yaml template.yml template.json";
/// The Serverless Framework runs these to get its configuration. Muster does not.
const SCRIPTS: &str =
    "serverless.ts serverless.mts serverless.cts serverless.js serverless.mjs serverless.cjs";
/// An OpenAPI document may have hundreds of guards.
const NAMES_MAX: usize = 10;

/// Refuses `--public` for a function that may serve guarded routes. `public = true` in the function file overrules this.
pub(crate) fn refuse_exposure(dir: &Path, file: &FunctionFile) -> Result<(), Failure> {
    if file.declares_public() {
        return Ok(());
    }
    match exposure(dir, &file.spec) {
        None => Ok(()),
        Some(problem) => Err(Failure::Usage(format!(
            "--public: {problem}\n  deploy with --no-public, or set `public = true` in function.toml if the app is meant for \
             everyone or checks its callers. A version that is public already stays public until then"
        ))),
    }
}

pub(crate) fn exposure_warning(dir: &Path, spec: &FunctionSpec) -> Option<String> {
    exposure(dir, spec).map(|problem| format!("warning: {problem}"))
}

fn exposure(dir: &Path, spec: &FunctionSpec) -> Option<String> {
    if !spec.is_open() {
        return None;
    }
    let mut scripts: Vec<_> = SCRIPTS.split(' ').filter(|script| dir.join(script).is_file()).collect();
    for file in FILES.split(' ').filter(|file| dir.join(file).is_file()) {
        let service = match read_service(dir, file) {
            Ok(service) => service,
            Err(why) => return Some(escaped(&format!("{file} may guard routes, but cannot be read: {why}"))),
        };
        if let Some(problem) = exposure_of(&service, spec) {
            return Some(escaped(&problem));
        }
        // A handler may have the name of a script.
        if service.handlers.iter().any(|handler| handler.entry.starts_with("serverless.")) {
            scripts.retain(|script| !script.ends_with("js"));
        }
    }
    scripts
        .first()
        .map(|script| format!("{script} may guard routes, but Muster does not run scripts to find out"))
}

/// Reads a file of any size, even if `.musterignore` lists it. A template of another tool declares nothing.
fn read_service(dir: &Path, file: &str) -> Result<Service, Failure> {
    let text = tools::read_lines(&dir.join(file))?;
    if file.starts_with("template.") && !text.contains("AWS::Serverless") {
        return Ok(Service::default());
    }
    super::read_file(&Tree::read(dir)?.with(file, &text), file)
}

fn exposure_of(service: &Service, spec: &FunctionSpec) -> Option<String> {
    let has_router = helpers::routes_lambda(spec);
    let table = spec.env.get(TABLE_VARIABLE).map_or("", String::as_str);
    let mut names: BTreeSet<_> = service.guards.dropped(has_router).collect();
    for route in &service.guarded_routes {
        if !has_router || route.is_served_by(table) {
            names.insert(route.label());
        }
    }
    if names.is_empty() {
        return None;
    }
    let rest = if names.len() > NAMES_MAX { " and more" } else { "" };
    let names: Vec<_> = names.into_iter().take(NAMES_MAX).collect();
    Some(format!(
        "this function serves to everyone what {} may guard: {}{rest}",
        service.file,
        names.join(", ")
    ))
}
