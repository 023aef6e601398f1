//! Reads Compose files into one model, as `docker compose config` does. See <https://compose-spec.io>.
//!
//! `yaml` reads a file, and `variables` fills it in, with the values that `env_file` finds. `syntax` turns short forms into long
//! ones, and `merge` combines files and services. Unknown keys are kept, so that they can be reported.

mod env_file;
mod merge;
mod syntax;
#[cfg(test)]
mod tests;
mod variables;
mod yaml;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde_json::{Map, Value, json};

use crate::document::{list, texts};
use crate::failure::Failure;
pub(crate) use variables::Trace;
use variables::Variables;
use yaml::Document;

/// The first that exists is read, and then the first of the overrides.
const NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const OVERRIDES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];
/// How deep `include` and `extends` may nest. This ends cycles.
const DEPTH_MAX: usize = 16;
const READS_MAX: usize = 1_000;

/// A Compose project, in the long syntax and with absolute paths.
#[expect(missing_debug_implementations, reason = "it has passwords")]
pub struct Model {
    /// The names of the files that were merged, without those that they include.
    pub(crate) files: Vec<String>,
    pub document: Value,
    /// The services of `document` that no active profile selects.
    pub inactive: BTreeSet<String>,
    pub(crate) trace: Trace,
}

/// The project in an absolute directory, with the variables of this process. `None` if it has no Compose file.
pub fn load(dir: &Path) -> Result<Option<Model>, Failure> {
    let all = std::env::vars_os();
    load_with(
        dir,
        all.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?))).collect(),
    )
}

/// The name of the directory's main Compose file.
pub fn file_in(dir: &Path) -> Option<&'static str> {
    NAMES.into_iter().find(|name| dir.join(name).is_file())
}

fn load_with(dir: &Path, shell: Variables) -> Result<Option<Model>, Failure> {
    let Some(main) = file_in(dir) else { return Ok(None) };
    let mut loader = Loader::default();
    let scope = loader.scope(dir, shell, &[])?;
    let files: Vec<&str> = match scope.variables.get("COMPOSE_FILE").filter(|list| !list.is_empty()) {
        Some(list) => list.split(if cfg!(windows) { ';' } else { ':' }).collect(),
        None => {
            [main].into_iter().chain(OVERRIDES.into_iter().find(|name| dir.join(name).is_file())).collect()
        }
    };
    let paths: Vec<_> = files.iter().map(|name| dir.join(name)).collect();
    let mut document = loader.project(&paths, &scope, 0)?;

    let profiles = scope.variables.get("COMPOSE_PROFILES").map_or("", String::as_str);
    let is_chosen = |profile: &str| profiles.split(',').any(|chosen| [profile, "*"].contains(&chosen.trim()));
    let mut inactive = BTreeSet::new();
    for (name, service) in services(&mut document) {
        if texts(service, "profiles").next().is_some() && !texts(service, "profiles").any(is_chosen) {
            inactive.insert(name.clone());
        } else {
            env_file::apply(service, &scope.variables, &mut loader.trace)?;
        }
    }
    let files = files.into_iter().map(str::to_owned).collect();
    Ok(Some(Model { files, document, inactive, trace: loader.trace }))
}

/// What the text of a file refers to.
struct Scope {
    /// Where relative paths start.
    dir: PathBuf,
    variables: Variables,
}

#[derive(Default)]
struct Loader {
    trace: Trace,
    reads: usize,
}

impl Loader {
    /// `variables` take precedence over those of `env_files`, which default to the directory's `.env`.
    fn scope(
        &mut self,
        dir: &Path,
        mut variables: Variables,
        env_files: &[PathBuf],
    ) -> Result<Scope, Failure> {
        let default = [dir.join(".env")];
        let env_files = if env_files.is_empty() && default[0].is_file() { &default[..] } else { env_files };
        let mut from_files = BTreeMap::new();
        for path in env_files {
            env_file::read(path, &variables, &mut from_files, &mut self.trace)?;
        }
        from_files.append(&mut variables);
        let name = dir.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        from_files.entry("COMPOSE_PROJECT_NAME".to_owned()).or_insert(name);
        Ok(Scope { dir: dir.to_owned(), variables: from_files })
    }

    /// Merges files, each over the earlier ones.
    fn project(&mut self, paths: &[PathBuf], scope: &Scope, depth: usize) -> Result<Value, Failure> {
        let mut project = json!({});
        for path in paths {
            for document in self.read(path, scope, depth)? {
                let mut own = document.value.clone();
                for (name, service) in services(&mut own) {
                    *service = self.extended(name, &document, scope, depth)?;
                }
                for include in list(&document.value, "include") {
                    merge::merge(&mut project, self.included(include, scope, depth)?, "");
                }
                document.cleared.iter().for_each(|keys| merge::remove(&mut project, keys));
                merge::merge(&mut project, own, "");
            }
        }
        merge::remove(&mut project, &["include".to_owned()]);
        for (_, service) in services(&mut project) {
            if let Some(Value::Object(build)) = service.get_mut("build") {
                build.entry("context").or_insert_with(|| scope.dir.to_string_lossy().into());
            }
        }
        Ok(project)
    }

    fn read(&mut self, path: &Path, scope: &Scope, depth: usize) -> Result<Vec<Document>, Failure> {
        self.reads += 1;
        if depth > DEPTH_MAX || self.reads > READS_MAX {
            return Err(mistake(path, "`include` or `extends` forms a cycle, or reads too many files"));
        }
        let text = crate::tools::read(path)?;
        let mut documents =
            yaml::parse(path, &text, &scope.variables, &mut self.trace).map_err(|why| mistake(path, &why))?;
        for document in &mut documents {
            syntax::lengthen(&mut document.value, scope).map_err(|why| mistake(path, &why))?;
        }
        Ok(documents)
    }

    fn included(&mut self, include: &Value, scope: &Scope, depth: usize) -> Result<Value, Failure> {
        let resolve = |path: &str| syntax::absolute(path, scope);
        let paths: Vec<_> = include.as_str().into_iter().chain(texts(include, "path")).map(resolve).collect();
        let env_files: Vec<_> = texts(include, "env_file").map(resolve).collect();
        let beside = paths.first().and_then(|path| path.parent()).unwrap_or(&scope.dir);
        let dir = include["project_directory"].as_str().map_or_else(|| beside.to_owned(), resolve);
        let inner = self.scope(&dir, scope.variables.clone(), &env_files)?;
        self.project(&paths, &inner, depth + 1)
    }

    /// A service, merged over the one that it `extends`.
    fn extended(
        &mut self,
        name: &str,
        document: &Document,
        scope: &Scope,
        depth: usize,
    ) -> Result<Value, Failure> {
        let mut own: Map<String, Value> = match document.value["services"][name].as_object() {
            Some(own) if depth <= DEPTH_MAX => own.clone(),
            Some(_) => return Err(mistake(&document.path, "`extends` forms a cycle")),
            None => return Err(mistake(&document.path, &format!("there is no service `{name}` to extend"))),
        };
        let Some(extends) = own.remove("extends") else { return Ok(own.into()) };
        let parent = extends.as_str().or(extends["service"].as_str()).unwrap_or_default();
        let mut base = match extends["file"].as_str() {
            None => self.extended(parent, document, scope, depth + 1)?,
            Some(file) => {
                let path = syntax::absolute(file, scope);
                let dir = path.parent().unwrap_or(&scope.dir).to_owned();
                let inner = Scope { dir, variables: scope.variables.clone() };
                let other = self.read(&path, &inner, depth + 1)?.pop();
                self.extended(
                    parent,
                    &other.ok_or_else(|| mistake(&path, "it is empty"))?,
                    &inner,
                    depth + 1,
                )?
            }
        };
        let prefix = ["services".to_owned(), name.to_owned()];
        for keys in document.cleared.iter().filter_map(|keys| keys.strip_prefix(&prefix[..])) {
            merge::remove(&mut base, keys);
        }
        merge::merge(&mut base, own.into(), "");
        Ok(base)
    }
}

fn services(document: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    document.get_mut("services").and_then(Value::as_object_mut).into_iter().flatten()
}

fn mistake(path: &Path, why: &str) -> Failure {
    Failure::Usage(format!("in {}: {why}", path.display()))
}
