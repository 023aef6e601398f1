//! Installs the dependencies of a Python project for the nodes.
//!
//! [`requirements`] and [`pyproject`] turn a project's files into input for the [`installer`]. [`site`] makes the installed
//! folder work like a virtual environment, and [`bytecode`] compiles.

mod bytecode;
mod installer;
mod pyproject;
mod requirements;
mod site;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use muster_client::api::FunctionSpec;

pub(super) use bytecode::add_bytecode;
pub(super) use installer::Interpreter;

use super::super::failure::Failure;
use super::super::output::note;
use super::inputs;
use super::tools::{self, Built, cannot_write};

/// Servers that are installed if the command starts them, since many projects do not list theirs.
const SERVERS: [&str; 2] = ["gunicorn", "uvicorn"];

/// What a project needs, whichever files say it.
#[derive(Debug, Default)]
pub(super) struct Dependencies {
    /// The file that lists them, for messages.
    file: &'static str,
    /// The lines of a requirements file.
    requirements: Vec<String>,
    /// The lines of a constraints file, which pins versions and sources.
    constraints: Vec<String>,
    /// The local files and folders that these name.
    local: BTreeSet<PathBuf>,
    /// The project's own programs, with their entry points.
    scripts: BTreeMap<String, String>,
    /// Whether the project's own modules are in `src`.
    has_src_layout: bool,
}

impl Dependencies {
    /// `None` if the folder is no Python project.
    pub(super) fn read(dir: &Path) -> Result<Option<Dependencies>, Failure> {
        match dir.join(requirements::FILE).is_file() {
            true => requirements::read(dir).map(Some),
            false => pyproject::read(dir),
        }
    }

    /// Whether the project itself lists a distribution.
    pub(super) fn has(&self, name: &str) -> bool {
        self.requirements.iter().any(|line| distribution(line) == name)
    }
}

/// The normalized name with which a requirement begins.
fn distribution(requirement: &str) -> String {
    let is_part = |letter: &char| letter.is_ascii_alphanumeric() || "-_.".contains(*letter);
    let name: String = requirement.trim_start().chars().take_while(is_part).collect();
    name.to_ascii_lowercase().replace(['_', '.'], "-")
}

pub(super) async fn install(
    dir: &Path,
    spec: &mut FunctionSpec,
    interpreter: &Interpreter,
    built: &mut Built,
) -> Result<(), Failure> {
    let Some(mut needs) = Dependencies::read(dir)? else { return Ok(()) };
    let program = spec.command.iter().flatten().next().filter(|program| SERVERS.contains(&program.as_str()));
    let missing = program.filter(|server| !needs.has(server));
    // With hashes, an installer refuses every requirement that has none.
    let missing = missing.filter(|_| !needs.requirements.iter().any(|line| line.contains("--hash")));
    needs.requirements.extend(missing.cloned());

    let name = if dir.join("packages").exists() { "python_packages" } else { "packages" };
    let to = built.lock(dir).await?.join("python");
    let packages = to.join(name);
    let Dependencies { requirements, constraints, scripts, .. } = &needs;
    let settings =
        format!("{name} {requirements:?} {constraints:?} {scripts:?} {}", interpreter.describe().await);
    let wanted = inputs::hash(&settings, &needs.local)?;
    if !tools::is_current(&to, &wanted) {
        tools::begin(&to)?;
        fs::create_dir(&packages).map_err(|why| cannot_write(&packages, &why))?;
        if !requirements.is_empty() {
            let added = missing.map(|server| format!(", and {server}")).unwrap_or_default();
            note(&format!("installing the dependencies in {}{added}", needs.file));
            interpreter.install(dir, &needs, &packages).await?;
        }
        site::complete(&packages, scripts).map_err(|why| cannot_write(&packages, &why))?;
        bytecode::compile_folder(&to, name, interpreter).await;
        tools::finish(&to, &wanted)?;
    }

    let given = spec.env.get("PYTHONPATH").into_iter().flat_map(|path| path.split(':'));
    let mut path: Vec<&str> = given.collect();
    for folder in needs.has_src_layout.then_some("src").into_iter().chain([name]) {
        if !path.contains(&folder) {
            path.push(folder);
        }
    }
    let path = path.join(":");
    spec.env.insert("PYTHONPATH".to_owned(), path);
    built.python_path = Some(packages.clone());
    built.add_dependencies(name, packages, wanted);
    built.programs.push((name, "bin"));
    Ok(())
}

/// How installers take a local path in any place.
fn file_url(path: &Path) -> Result<String, Failure> {
    let absolute = dunce::canonicalize(path)
        .map_err(|why| Failure::Usage(format!("cannot read {}: {why}", path.display())))?;
    let url = reqwest::Url::from_file_path(&absolute);
    url.map(String::from).map_err(|()| Failure::Usage(format!("{} is not a local path", path.display())))
}
