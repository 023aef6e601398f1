//! Reads Compose files into one model, as `docker compose config` does. See <https://compose-spec.io>.
//!
//! `yaml` reads a file, and `variables` fills it in, with the values that `env_file` finds. `syntax` turns short forms into long
//! ones, and `merge` combines files and services. Unknown keys are kept, so that they can be reported.

mod env_file;
mod expansion;
mod merge;
mod syntax;
#[cfg(test)]
mod tests;
mod variables;
mod yaml;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde_json::{Map, Value, json};

use crate::detect::matches;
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
const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";

/// A Compose project, in the long syntax and with absolute paths.
#[expect(missing_debug_implementations, reason = "it has passwords")]
pub struct Model {
    /// The names of the files that were merged, without those that they include.
    pub(crate) files: Vec<String>,
    /// Whether `-f` or `COMPOSE_FILE` has named them.
    pub(crate) is_chosen: bool,
    /// That of the first file.
    pub(crate) dir: PathBuf,
    /// From `COMPOSE_PROJECT_NAME`, or else from the files.
    pub(crate) name: Option<String>,
    pub(crate) is_named_by_shell: bool,
    /// Whether variables were read from a file such as `.env`.
    pub(crate) has_env_file: bool,
    pub document: Value,
    /// The services of `document` that no active profile selects.
    pub inactive: BTreeSet<String>,
    pub(crate) trace: Trace,
}

impl Model {
    pub(crate) fn project_name(&self) -> String {
        self.name
            .clone()
            .unwrap_or_else(|| self.dir.file_name().unwrap_or_default().to_string_lossy().into_owned())
    }
}

/// The project in an absolute directory, with the variables of this process. `files`: those of `-f`. `None` if it has no Compose file.
pub fn load(dir: &Path, files: &[String]) -> Result<Option<Model>, Failure> {
    let all = std::env::vars_os();
    let shell = all.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    load_with(dir, files, shell.collect())
}

/// The name of the directory's main Compose file.
pub fn file_in(dir: &Path) -> Option<&'static str> {
    NAMES.into_iter().find(|name| dir.join(name).is_file())
}

fn load_with(dir: &Path, given: &[String], shell: Variables) -> Result<Option<Model>, Failure> {
    let mut loader = Loader::default();
    let listed = shell.get("COMPOSE_ENV_FILES").into_iter().flat_map(|list| list.split(','));
    let env_files: Vec<_> =
        listed.filter(|name| !name.is_empty()).map(|name| dir.join(name.trim())).collect();
    let is_named_by_shell = shell.get(PROJECT_NAME).is_some_and(|name| !name.is_empty());
    // Without `-f`, the variables of the working directory come first, and may name the files.
    let variables = match given {
        [] => match loader.scope(dir, shell, &env_files) {
            Err(_) if file_in(dir).is_none() => return Ok(None),
            scope => scope?.variables,
        },
        _ => shell,
    };
    let chosen = if given.is_empty() { files_in_variable(&variables) } else { given.to_vec() };
    let files = if chosen.is_empty() { default_files(dir) } else { chosen.clone() };
    let top = Scope { dir: dir.to_owned(), variables };
    let paths: Vec<_> = files.iter().map(|name| syntax::absolute(name, &top)).collect();
    let Some(project_dir) = paths.first().and_then(|first| first.parent()) else { return Ok(None) };
    let mut scope = loader.scope(project_dir, top.variables, &env_files)?;

    let mut name = scope.variables.get(PROJECT_NAME).filter(|name| !name.is_empty()).cloned();
    if name.is_none() {
        scope.variables.insert(PROJECT_NAME.to_owned(), name_of(project_dir));
        name = Loader::default().project(&paths, &scope, 0)?["name"].as_str().map(str::to_owned);
        scope.variables.extend(name.clone().map(|name| (PROJECT_NAME.to_owned(), name)));
    }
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
    Ok(Some(Model {
        files,
        is_chosen: !chosen.is_empty(),
        dir: scope.dir,
        name,
        is_named_by_shell,
        has_env_file: loader.has_env_file,
        document,
        inactive,
        trace: loader.trace,
    }))
}

fn files_in_variable(variables: &Variables) -> Vec<String> {
    let usual = if cfg!(windows) { ";" } else { ":" };
    let separator =
        variables.get("COMPOSE_PATH_SEPARATOR").filter(|it| !it.is_empty()).map_or(usual, String::as_str);
    let listed = variables.get("COMPOSE_FILE").into_iter().flat_map(|list| list.split(separator));
    listed.filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

fn default_files(dir: &Path) -> Vec<String> {
    let Some(main) = file_in(dir) else { return Vec::new() };
    [main]
        .into_iter()
        .chain(OVERRIDES.into_iter().find(|name| dir.join(name).is_file()))
        .map(str::to_owned)
        .collect()
}

/// The name that Compose gives to the project in a directory.
fn name_of(dir: &Path) -> String {
    let mut name = dir.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    name.retain(|letter| letter.is_ascii_alphanumeric() || "-_".contains(letter));
    name.trim_start_matches(['-', '_']).to_owned()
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
    has_env_file: bool,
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
        let is_off =
            variables.get("COMPOSE_DISABLE_ENV_FILE").is_some_and(|it| matches(r"(?i)\A(1|t|true)\z", it));
        let env_files =
            if env_files.is_empty() && default[0].is_file() && !is_off { &default[..] } else { env_files };
        self.has_env_file |= !env_files.is_empty();
        let mut from_files = BTreeMap::new();
        for path in env_files {
            env_file::read(path, &variables, &mut from_files, &mut self.trace)?;
        }
        from_files.append(&mut variables);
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
