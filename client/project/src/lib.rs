//! A function's folder: its `function.toml`, its files, and its build output. Nothing here talks to a cluster, and progress is
//! reported on the [`terminal`].
//!
//! `detect` writes a missing [`function_file`]. `python`, `node` and `compiled` run the `tools` of each language for the nodes'
//! `platform`, if their `inputs` have changed. `files` has an `entry` for what `walk` lists, unless it is `ignored`. [`layer`] checks
//! their `sizes` and packs the dependencies apart, a large [`package`] in `parts`. `warnings` names what is probably a mistake.
//! `interpreters` chooses Python and Node. `credentials` and `secret_variables` keep logins and secrets out of the package. `site`
//! checks what a static site would publish. A function that is an [`image`] is built by Docker instead, and may have [`mounts`]. [`compose`] reads Compose files.

pub mod chosen_name;
mod commands;
mod compiled;
pub mod compose;
mod credentials;
mod detect;
mod document;
pub mod dotenv;
mod entry;
mod failure;
pub mod file;
mod files;
pub mod function_file;
mod ignored;
pub mod image;
mod inputs;
mod interpreters;
pub mod layer;
pub mod mounts;
mod node;
pub mod package;
mod parts;
mod php;
mod platform;
pub mod production_dotenv;
pub mod progress;
mod python;
pub mod random_secrets;
mod range;
pub mod redact;
mod revision;
mod ruby;
mod rustflags;
mod secret_variables;
pub mod similar;
mod site;
mod sizes;
pub mod terminal;
mod tools;
pub mod volumes;
mod walk;
mod warnings;
mod workspace;

use std::path::{Path, PathBuf};

use muster_api::{FunctionSpec, Platform};

pub use detect::{Composed, compose_beside, django_entry, locate};
pub use failure::Failure;
pub use files::Files;
#[cfg(target_os = "linux")]
pub use files::{State, state};
pub use interpreters::Interpreters;
pub use tools::prepare;
pub use walk::{BUILD_DIR, IGNORE_FILE, Rules};

use commands::Words;
use function_file::FunctionFile;
use ignored::{Needs, made};
use platform::Target;
use terminal::note;
use tools::Built;

const FUNCTION_FILE: &str = "function.toml";

/// A function's folder, with everything that it needs to run.
#[derive(Debug)]
pub struct Project {
    pub name: String,
    pub spec: FunctionSpec,
    pub dir: PathBuf,
    /// The files of the package. `None` if the function is an image.
    pub files: Option<Files>,
    /// Whether its image was built on this machine. Otherwise an image comes from a registry.
    pub has_local_image: bool,
    /// Whether a `build` command has run, which may have changed the folder.
    #[cfg(target_os = "linux")]
    pub has_build: bool,
}

impl Project {
    /// Reads a function's folder, installs its dependencies and compiles it. Without `nodes`, that is done for this machine.
    #[cfg(target_os = "linux")]
    pub async fn build(dir: &Path, nodes: Option<Platform>) -> Result<Project, Failure> {
        Project::build_file(dir, function_file::read(&ensure_function_file(dir)?, false)?, nodes).await
    }

    /// Builds a folder whose function file has been read, and perhaps changed.
    pub async fn build_file(
        dir: &Path,
        mut file: FunctionFile,
        nodes: Option<Platform>,
    ) -> Result<Project, Failure> {
        detect::refuse_exposure(dir, &file)?;
        if file.spec.image.is_none() {
            volumes::check(dir, &file.spec.volumes)?;
        }
        let target = Target::new(nodes);
        let mut has_local_image = false;
        let files = match &file.spec.image {
            Some(name) => {
                has_local_image = image::build(dir, &file, name, &target).await?;
                None
            }
            None if detect::helpers::is_static(dir, &file.spec) => Some(build_site(dir, &mut file).await?),
            None => Some(build_package(dir, &mut file, &target).await?),
        };
        if let Some(files) = &files
            && let Some(command) = &file.spec.command
        {
            site::check(files, command)?;
        }
        revision::set_all(dir, files.as_ref(), &mut file.spec)?;
        Ok(Project {
            name: file.name,
            spec: file.spec,
            dir: dir.to_owned(),
            files,
            has_local_image,
            #[cfg(target_os = "linux")]
            has_build: file.build.is_some(),
        })
    }

    /// Names what the project declares in vain, and the files that should probably not be uploaded as they are.
    pub fn warn(&self) {
        detect::unused(&self.dir, &self.spec).iter().for_each(|message| note(message));
        if let Some(warning) = detect::exposure_warning(&self.dir, &self.spec) {
            note(&warning);
        }
        if self.spec.allowed_paths.is_none() && self.spec.units.iter().any(|unit| unit.ends_with("_tokens")) {
            note(
                "customers can run every route of the server, even those that change it: list theirs in `allowed_paths`",
            );
        }
        detect::risks(&self.dir, &self.spec).iter().for_each(|message| note(message));
        if let Some(files) = &self.files {
            warnings::of_package(files, self.spec.command.as_deref().unwrap_or_default());
        }
    }
}

/// The path of a folder's function file, which is written if it is missing.
pub fn ensure_function_file(dir: &Path) -> Result<PathBuf, Failure> {
    ensure_function_file_with(dir, &[])
}

/// The same with the Compose files of `-f`.
pub fn ensure_function_file_with(dir: &Path, compose_files: &[String]) -> Result<PathBuf, Failure> {
    let file = dir.join(FUNCTION_FILE);
    if file.symlink_metadata().is_err() {
        detect::write_function_file(dir, &file, compose_files)?;
    }
    detect::upgrade(dir, &file)?;
    Ok(file)
}

/// Installs the dependencies, runs the `build` command, and compiles.
async fn run_tools(
    dir: &Path,
    file: &mut FunctionFile,
    target: &Target,
) -> Result<(Built, python::Interpreter), Failure> {
    let mut built = Built::default();
    let words = Words::of(dir, file);
    let interpreter = python::install(dir, file, &words, target, &mut built).await?;
    let node_after_build = node::install(dir, file, &words, target, &mut built).await?;
    ruby::install(dir, &file.spec, target, &mut built).await?;
    php::install(dir, &file.spec, &mut built).await?;
    detect::helpers::add(&file.spec, &mut built)?;
    observe_build(dir, file, &built).await?;
    if let Some(rest) = node_after_build {
        rest.install(dir, target, &mut built).await?;
    }
    compiled::build(dir, target, &mut built).await?;
    built.describe_environment()?;
    Ok((built, interpreter))
}

async fn build_package(dir: &Path, file: &mut FunctionFile, target: &Target) -> Result<Files, Failure> {
    let (built, interpreter) = run_tools(dir, file, target).await?;
    let mut files = list_package(dir, file, built)?;
    secret_variables::remove(&mut files, file)?;
    php::add_empty_dotenv(&mut files, &file.spec)?;
    python::add_bytecode(&mut files, &interpreter).await?;
    Ok(files)
}

/// Runs the `build` command, and records what it makes.
async fn observe_build(dir: &Path, file: &FunctionFile, built: &Built) -> Result<(), Failure> {
    if file.build.is_none() {
        return Ok(());
    }
    made::observe(dir, tools::run_build(dir, file, built)).await
}

/// Lists a package's files, and says what is left out.
fn list_package(dir: &Path, file: &FunctionFile, mut built: Built) -> Result<Files, Failure> {
    let needs = Needs::of(dir, file);
    if file.build.is_some() {
        needs.count_as_built(&mut built.kept);
    }
    let mut files = Files::list(dir, built)?;
    if let Some(message) = files.ignored.message() {
        note(&message);
    }
    needs.check(&files.ignored, &files.own)?;
    credentials::remove(&mut files)?;
    leave_out_settings(&mut files)?;
    Ok(files)
}

/// Packs the function file without its text. So a change of a setting is no change of the code, and the package of a copy does not have
/// the variables of production.
fn leave_out_settings(files: &mut Files) -> Result<(), Failure> {
    let path = Path::new(FUNCTION_FILE);
    let is_wanted = Rules::new(&files.dir, IGNORE_FILE).matched(&files.dir.join(path), false).is_whitelist();
    if is_wanted || files.own.extract_if(.., |own| own == path).count() == 0 {
        return Ok(());
    }
    files.built.add_file(path, b"# `muster function show` has the settings.\n")
}

/// Runs a build for this machine, before there is a function file.
fn build_once(dir: &Path, line: &str) -> Result<(), Failure> {
    let building = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(|why| Failure::failed(format!("cannot start: {why}")))?.block_on(async {
            let mut file = FunctionFile::default();
            let mut built = Built::default();
            file.build = Some(line.to_owned());
            node::install(dir, &file, &Words::default(), &Target::new(None), &mut built).await?;
            observe_build(dir, &file, &built).await
        })
    };
    // Detection is not async, and may be called within a runtime.
    std::thread::scope(|scope| scope.spawn(building).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// The dependencies of a static site are only for its `build`, so they are installed for this machine, and not packed.
async fn build_site(dir: &Path, file: &mut FunctionFile) -> Result<Files, Failure> {
    if file.build.is_some() {
        run_tools(dir, file, &Target::new(None)).await?;
    }
    let mut built = Built::default();
    built.left_out.push("node_modules".into());
    detect::helpers::add(&file.spec, &mut built)?;
    list_package(dir, file, built)
}

/// The absolute path of a folder that exists.
pub fn folder(dir: &Path) -> Result<PathBuf, Failure> {
    dunce::canonicalize(dir)
        .ok()
        .filter(|dir| dir.is_dir())
        .ok_or_else(|| Failure::Usage(format!("there is no directory {}", dir.display())))
}

#[cfg(test)]
mod tests {
    /// A temporary folder with these files.
    pub(super) fn folder(files: &[(&str, &str)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = dir.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        dir
    }
}
