//! Installs the dependencies of a `package.json` with npm, Yarn or pnpm.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tokio::process::Command;

use super::super::failure::Failure;
use super::super::output::note;
use super::inputs::{self, NpmInputs};
use super::platform::{self, Target};
use super::tools::{self, Built, cannot_write, check};
use super::walk;

const PACKAGE: &str = "package.json";
const MODULES: &str = "node_modules";
/// A project's own scripts that run during an installation.
const LIFECYCLE: [&str; 4] = ["preinstall", "install", "postinstall", "prepare"];
/// The ends of the names of other files that decide what is installed.
const MANIFESTS: [&str; 6] =
    [PACKAGE, "yarn.lock", "pnpm-lock.yaml", "pnpm-workspace.yaml", ".yarnrc.yml", ".patch"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Manager {
    /// `is_locked`: whether it installs exactly the lock file.
    Npm {
        is_locked: bool,
    },
    Pnpm,
    Yarn1,
    /// Yarn 2 and later.
    YarnBerry,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    All,
    Production,
    /// Removes the development dependencies after [`Step::All`], and runs no scripts.
    Prune,
}

impl Manager {
    /// Also the lock file that npm cannot follow, if its own manager cannot be used.
    fn of(dir: &Path, npm: &NpmInputs) -> (Manager, Option<&'static str>) {
        let fallback = Manager::Npm { is_locked: npm.has_lock && !npm.has_local };
        let is_berry =
            || tools::read(&dir.join("yarn.lock")).is_ok_and(|text| text.contains("\n__metadata:"));
        let (manager, lock) = match ["pnpm-lock.yaml", "yarn.lock"]
            .into_iter()
            .find(|lock| dir.join(lock).is_file())
        {
            _ if npm.has_lock => return (fallback, None),
            None => return (fallback, None),
            Some(lock @ "yarn.lock") => (if is_berry() { Manager::YarnBerry } else { Manager::Yarn1 }, lock),
            Some(lock) => (Manager::Pnpm, lock),
        };
        // Only npm is told where local dependencies are, seen from the copy of the project.
        match platform::is_installed(&manager.program()) && !npm.has_local {
            true => (manager, None),
            false => (fallback, Some(lock)),
        }
    }

    fn program(self) -> String {
        platform::node_tool(match self {
            Manager::Npm { .. } => "npm",
            Manager::Pnpm => "pnpm",
            Manager::Yarn1 | Manager::YarnBerry => "yarn",
        })
    }

    fn command(self, step: Step, dir: &Path) -> Command {
        use {Manager as M, Step as S};
        let words = match (self, step) {
            (M::Npm { is_locked: true }, S::All) => "ci --include=dev",
            (M::Npm { is_locked: true }, S::Production) => "ci --omit=dev",
            (M::Npm { .. }, S::All) => "install --no-save --include=dev",
            (M::Npm { .. }, S::Production) => "install --no-save --omit=dev",
            (M::Npm { .. }, S::Prune) => "prune --no-save --omit=dev --ignore-scripts",
            (M::Pnpm, S::All) => "install --frozen-lockfile --prod=false",
            (M::Pnpm, S::Production) => "install --frozen-lockfile --prod",
            (M::Pnpm, S::Prune) => "prune --prod --ignore-scripts",
            (M::Yarn1, S::All) => "install --frozen-lockfile --production=false",
            (M::Yarn1, S::Production) => "install --frozen-lockfile --production",
            (M::Yarn1, S::Prune) => "install --frozen-lockfile --production --ignore-scripts",
            (M::YarnBerry, S::All) => "install --immutable",
            (M::YarnBerry, S::Production | S::Prune) => "workspaces focus --all --production",
        };
        let mut command = Command::new(self.program());
        command.args(words.split(' ')).current_dir(dir);
        if matches!(self, M::Npm { .. }) {
            command.args(["--no-audit", "--no-fund", "--loglevel=error"]);
        }
        // Husky would install Git hooks.
        command.env("HUSKY", "0");
        command
    }
}

/// `has_build`: whether a `build` command follows, which needs the development dependencies in the function's folder.
pub(super) async fn install(
    dir: &Path,
    target: &Target,
    has_build: bool,
    built: &mut Built,
) -> Result<(), Failure> {
    if !dir.join(PACKAGE).is_file() {
        return Ok(());
    }
    let build = built.lock(dir).await?;
    let mut npm = NpmInputs::read(dir)?;
    let (manager, unused_lock) = Manager::of(dir, &npm);
    if let Some(lock) = unused_lock {
        let why = if npm.has_local {
            "the project has local dependencies"
        } else {
            "its package manager is not installed"
        };
        note(&format!("warning: npm may choose other versions than {lock}; it is used because {why}"));
    }
    let sources = walk::sources(dir, &[MODULES])?;
    let is_manifest = |path: &&PathBuf| MANIFESTS.iter().any(|end| path.to_string_lossy().ends_with(end));
    npm.inputs.extend(sources.iter().filter(is_manifest).map(|path| dir.join(path)));
    if has_build {
        install_for_build(dir, &build.join("node-dev"), manager, &npm).await?;
    }

    let package = read_package(dir)?;
    let has_scripts = LIFECYCLE.iter().any(|name| package["scripts"].get(name).is_some());
    // Scripts may read any file.
    npm.inputs.extend(has_scripts.then(|| dir.to_owned()));
    let is_plain = matches!(manager, Manager::Npm { .. })
        && unused_lock.is_none()
        && package.get("workspaces").is_none();
    let sources = if is_plain && !has_scripts { Vec::new() } else { sources };
    let to = build.join("node");
    let copy = to.join("project");
    let wanted = inputs::hash(&format!("{manager:?} {}", target.architecture), &npm.inputs)?;
    if !tools::is_current(&to, &wanted) {
        tools::begin(&to)?;
        note("installing the dependencies in package.json");
        let cannot = |why| cannot_write(&copy, &why);
        fs::create_dir(&copy).map_err(cannot)?;
        sources
            .iter()
            .try_for_each(|path| platform::copy(&dir.join(path), &copy.join(path)))
            .map_err(cannot)?;
        npm.write(&copy).map_err(cannot)?;
        let steps: &[Step] = if has_scripts { &[Step::All, Step::Prune] } else { &[Step::Production] };
        for step in steps {
            check(for_package(manager.command(*step, &copy), manager, &npm, target), PACKAGE).await?;
        }
        // Without dependencies, the managers create no folder.
        fs::create_dir_all(copy.join(MODULES)).map_err(cannot)?;
        remove_unchanged(dir, &copy, &sources).map_err(cannot)?;
        tools::finish(&to, &wanted)?;
    }
    if has_scripts {
        let managers_own = [MODULES, PACKAGE, "package-lock.json", "yarn.lock", ".npmrc", ".yarn"];
        let generated =
            walk::files(&copy, |path, _| !managers_own.iter().any(|name| path == Path::new(name)))?;
        built.files.extend(generated.into_iter().map(|path| (path.clone(), copy.join(path))));
    }
    built.add_dependencies(MODULES, copy.join(MODULES), wanted);
    built.programs.push((MODULES, ".bin"));
    Ok(())
}

pub(super) fn read_package(dir: &Path) -> Result<Value, Failure> {
    let path = dir.join(PACKAGE);
    serde_json::from_str(&tools::read(&path)?)
        .map_err(|why| Failure::Usage(format!("in {}: {why}", path.display())))
}

/// Makes a manager write plain folders with the nodes' binaries. Links would lead out of the package.
fn for_package(mut command: Command, manager: Manager, npm: &NpmInputs, target: &Target) -> Command {
    match manager {
        Manager::Npm { .. } => {
            let cpu = format!("--cpu={}", target.architecture_as(["x64", "arm64"]));
            let foreign = ["--os=linux", "--libc=glibc", &cpu].into_iter().filter(|_| !target.is_native());
            command.args(foreign).args(npm.has_local.then_some("--install-links"))
        }
        Manager::Pnpm => {
            command.args(["--config.node-linker=hoisted", "--config.confirm-modules-purge=false"])
        }
        Manager::Yarn1 => command.arg("--non-interactive"),
        Manager::YarnBerry => command.env("YARN_NODE_LINKER", "node-modules"),
    };
    command
}

/// Installs in the function's own folder, as its developer would.
async fn install_for_build(
    dir: &Path,
    stamps: &Path,
    manager: Manager,
    npm: &NpmInputs,
) -> Result<(), Failure> {
    let wanted = inputs::hash("", &npm.inputs)?;
    if tools::is_current(stamps, &wanted) && dir.join(MODULES).is_dir() {
        return Ok(());
    }
    tools::begin(stamps)?;
    note("installing the development dependencies in package.json");
    // `npm ci` would delete the developer's folder first.
    let manager =
        if matches!(manager, Manager::Npm { .. }) { Manager::Npm { is_locked: false } } else { manager };
    check(manager.command(Step::All, dir), PACKAGE).await?;
    tools::finish(stamps, &wanted)
}

/// Leaves only what scripts have written in the copy of a project.
fn remove_unchanged(dir: &Path, copy: &Path, sources: &[PathBuf]) -> io::Result<()> {
    let is_same = |path: &&PathBuf| {
        copy.join(path).symlink_metadata().is_ok()
            && fs::read(dir.join(path)).ok() == fs::read(copy.join(path)).ok()
    };
    sources.iter().filter(is_same).try_for_each(|path| fs::remove_file(copy.join(path)))
}
