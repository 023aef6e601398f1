//! Installs the dependencies of a `package.json` with npm, Yarn or pnpm.

mod foreign;
mod local;
mod member;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tokio::process::Command;

pub(super) use member::workspace;

use super::commands::Words;
use super::credentials;
use super::inputs::{self, NpmInputs};
use super::interpreters::{self, Language};
use super::platform::{self, Target};
use super::tools::{self, Built, cannot_write, check};
use super::walk;
use crate::failure::Failure;
use crate::function_file::FunctionFile;
use crate::ignored::made::Stamp;
use crate::ignored::{Ignored, Kept};
use crate::terminal::note;

const PACKAGE: &str = "package.json";
const MODULES: &str = "node_modules";
/// The value of `interpreters.node` for a project whose `package.json` only serves its developers.
pub(crate) const UNUSED: &str = "none";
/// A project's own scripts that run during an installation.
pub(crate) const LIFECYCLE: [&str; 4] = ["preinstall", "install", "postinstall", "prepare"];
/// The ends of the names of other files that decide what is installed.
const MANIFESTS: [&str; 6] =
    [PACKAGE, "yarn.lock", "pnpm-lock.yaml", "pnpm-workspace.yaml", foreign::YARN_SETTINGS, ".patch"];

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

/// A package manager, run by the Node that will run the function.
struct Installer<'a> {
    manager: Manager,
    target: &'a Target,
    /// The major version of that Node, if it is known.
    major: Option<u64>,
    /// That of this machine's Node, for which native modules are built unless a Node is packed.
    local_major: Option<u64>,
    variables: Vec<(String, String)>,
}

impl Step {
    fn all(has_scripts: bool) -> &'static [Step] {
        if has_scripts { &[Step::All, Step::Prune] } else { &[Step::Production] }
    }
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
        if platform::is_installed(&manager.program()) && !npm.has_local {
            (manager, None)
        } else {
            (fallback, Some(lock))
        }
    }

    fn name(self) -> &'static str {
        match self {
            Manager::Npm { .. } => "npm",
            Manager::Pnpm => "pnpm",
            Manager::Yarn1 | Manager::YarnBerry => "yarn",
        }
    }

    fn program(self) -> String {
        platform::node_tool(self.name())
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

/// An installation that waits for the `build` command, which may build the local dependencies that it copies.
pub(super) struct AfterBuild {
    major: Option<u64>,
}

impl AfterBuild {
    pub(super) async fn install(self, dir: &Path, target: &Target, built: &mut Built) -> Result<(), Failure> {
        install_modules(dir, target, self.major, false, built).await.map(drop)
    }
}

pub(super) async fn install(
    dir: &Path,
    file: &FunctionFile,
    words: &Words,
    target: &Target,
    built: &mut Built,
) -> Result<Option<AfterBuild>, Failure> {
    let has_package = dir.join(PACKAGE).is_file();
    let setting = file.interpreters.node.as_deref();
    if setting == Some(UNUSED) || !has_package && setting.is_none() && !words.has("node") {
        return Ok(None);
    }
    let chosen = interpreters::choose(Language::Node, dir, setting, target).await?;
    match &chosen.packed {
        Some(packed) => {
            packed.pack(dir, target, built, async |_| ()).await?;
            built.programs.push((packed.packed_as(), "bin"));
            let here = target.is_native().then(|| built.folders[packed.packed_as()].join("bin"));
            built.for_build.paths.entry("PATH".to_owned()).or_default().extend(here);
        }
        None => {
            let used = ["node", "npm", "npx"].into_iter().filter(|name| *name == "node" || words.has(name));
            built.environment.host_programs.extend(used.map(str::to_owned));
        }
    }
    if has_package {
        install_modules(dir, target, chosen.version.first().copied(), file.build.is_some(), built).await
    } else {
        Ok(None)
    }
}

/// `has_build`: whether a `build` command follows, which needs the development dependencies in the function's folder.
async fn install_modules(
    dir: &Path,
    target: &Target,
    major: Option<u64>,
    has_build: bool,
    built: &mut Built,
) -> Result<Option<AfterBuild>, Failure> {
    let build = built.lock(dir).await?;
    let workspace = workspace(dir)?;
    let root = &workspace.root;
    let mut npm = NpmInputs::read(root)?;
    let (manager, unused_lock) = Manager::of(root, &npm);
    let local_version = interpreters::ask_version(Path::new("node")).await.unwrap_or_default();
    let installer = Installer {
        manager,
        target,
        major,
        local_major: local_version.first().copied(),
        variables: built.for_build.variables(|name| std::env::var(name).ok()),
    };
    let mut sources = walk::sources(root, &[MODULES])?;
    let nested: Vec<_> = workspace
        .members
        .iter()
        .filter_map(|member| Some(member.strip_prefix(root).ok()?.join(MODULES)))
        .collect();
    sources.retain(|path| !nested.iter().any(|modules| path.starts_with(modules)));
    npm.inputs.extend(sources.iter().filter(|path| is_manifest(path)).map(|path| root.join(path)));
    if has_build {
        installer.install_for_build(root, &build.join("node-dev"), &npm).await?;
        if npm.has_local && root == dir {
            return Ok(Some(AfterBuild { major }));
        }
    }
    if let Some(lock) = unused_lock {
        let why = if npm.has_local {
            "the project has local dependencies"
        } else {
            "its package manager is not installed"
        };
        note(&format!("warning: npm may choose other versions than {lock}; it is used because {why}"));
    }
    let libraries =
        npm.inputs.iter().filter(|input| input.is_dir()).filter_map(|it| dunce::canonicalize(it).ok());
    for library in libraries.collect::<Vec<_>>() {
        let (files, _) = local::packed_files(root, &library)?;
        npm.inputs.extend(files.iter().map(|file| library.join(file)).filter(|file| file.is_file()));
    }
    built.programs.push((MODULES, ".bin"));
    if root != dir {
        let programs = [dir, root].map(|level| level.join(MODULES).join(".bin"));
        built.for_build.paths.entry("PATH".to_owned()).or_default().extend(programs);
        return member::install(dir, &workspace, &installer, &npm, built).await.map(|()| None);
    }
    built.left_out.extend(nested);
    let is_packed = |member: &&PathBuf| sources.iter().any(|path| root.join(path) == member.join(PACKAGE));
    for packed in workspace.members.iter().filter(|member| *member != root).filter(is_packed) {
        member::named_paths(packed, root)?;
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
    let wanted = inputs::hash(&installer.describe(), &npm.inputs)?;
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
        let ignored = stamps_of_ignored(dir, &copy, &sources);
        foreign::configure(manager, target, &copy)?;
        // The managers would ask their registry even about the development dependencies that they leave out.
        let has_work = has_scripts
            || workspace.members.len() > 1
            || ["dependencies", "optionalDependencies", "peerDependencies"]
                .iter()
                .any(|list| package[list].as_object().is_some_and(|all| !all.is_empty()));
        if has_work {
            for step in Step::all(has_scripts).iter() {
                check(installer.for_package(*step, &copy, &npm), PACKAGE).await?;
            }
        }
        local::clean_copies(dir, &copy)?;
        remove_logins(&copy.join(MODULES))?;
        // Without dependencies, the managers create no folder.
        fs::create_dir_all(copy.join(MODULES)).map_err(cannot)?;
        remove_unchanged(dir, &copy, &sources, &ignored).map_err(cannot)?;
        tools::finish(&to, &wanted)?;
    }
    // Members have their own folders for the versions that differ from the root's.
    if has_scripts || workspace.members.len() > 1 {
        let managers_own = [
            MODULES,
            "npm-shrinkwrap.json",
            PACKAGE,
            "package-lock.json",
            "yarn.lock",
            ".npmrc",
            ".yarn",
            foreign::YARN_SETTINGS,
        ];
        let generated =
            walk::files(&copy, |path, _| !managers_own.iter().any(|name| path == Path::new(name)))?;
        built.files.extend(generated.into_iter().map(|path| (path.clone(), copy.join(path))));
    }
    built.add_dependencies(MODULES, copy.join(MODULES));
    Ok(None)
}

/// The package manager that installs a project's dependencies. Another one may not find them.
pub(super) fn manager_of(dir: &Path) -> &'static str {
    let of_root = |root: &Path| Some(Manager::of(root, &NpmInputs::read(root).ok()?).0.name());
    workspace(dir).ok().and_then(|workspace| of_root(&workspace.root)).unwrap_or("npm")
}

pub(super) fn read_package(dir: &Path) -> Result<Value, Failure> {
    let path = dir.join(PACKAGE);
    serde_json::from_str(&tools::read(&path)?)
        .map_err(|why| Failure::Usage(format!("in {}: {why}", path.display())))
}

fn is_manifest(path: &Path) -> bool {
    MANIFESTS.iter().any(|end| path.to_string_lossy().ends_with(end))
}

/// The managers note the URLs from which they have installed.
fn remove_logins(modules: &Path) -> Result<(), Failure> {
    let notes =
        [".modules.yaml", ".package-lock.json", ".pnpm/lock.yaml", ".yarn-integrity", ".yarn-state.yml"];
    notes.iter().try_for_each(|name| credentials::remove_from(&modules.join(name)))
}

impl Installer<'_> {
    /// Differs whenever an installation would.
    fn describe(&self) -> String {
        format!("{:?} {} {:?} {:?}", self.manager, self.target.architecture, self.major, self.local_major)
    }

    /// Makes a manager write plain folders with the nodes' binaries. Links would lead out of the package.
    fn for_package(&self, step: Step, dir: &Path, npm: &NpmInputs) -> Command {
        let Installer { manager, target, .. } = self;
        let mut command = manager.command(step, dir);
        command.envs(self.variables.clone());
        match manager {
            Manager::Npm { .. } => {
                let cpu = format!("--cpu={}", target.architecture_as(["x64", "arm64"]));
                let foreign =
                    ["--os=linux", "--libc=glibc", &cpu].into_iter().filter(|_| !target.is_native());
                command.args(foreign).args(npm.has_local.then_some("--install-links"))
            }
            Manager::Pnpm => {
                command.args(["--config.node-linker=hoisted", "--config.confirm-modules-purge=false"])
            }
            // It cannot be told of another platform, but it can install the binaries for all.
            Manager::Yarn1 => {
                command.arg("--non-interactive").args((!target.is_native()).then_some("--ignore-platform"))
            }
            Manager::YarnBerry => command.env("YARN_NODE_LINKER", "node-modules"),
        };
        command
    }

    /// Installs in the function's own folder, as its developer would.
    async fn install_for_build(&self, dir: &Path, stamps: &Path, npm: &NpmInputs) -> Result<(), Failure> {
        let manager = self.manager;
        let wanted = inputs::hash(&self.describe(), &npm.inputs)?;
        if tools::is_current(stamps, &wanted) && dir.join(MODULES).is_dir() {
            return Ok(());
        }
        tools::begin(stamps)?;
        note("installing the development dependencies in package.json");
        // `npm ci` would delete the developer's folder first.
        let manager =
            if matches!(manager, Manager::Npm { .. }) { Manager::Npm { is_locked: false } } else { manager };
        let mut command = manager.command(Step::All, dir);
        command.envs(self.variables.clone());
        check(command, PACKAGE).await?;
        tools::finish(stamps, &wanted)
    }
}

/// Of the copies of the files that Git ignores.
fn stamps_of_ignored(dir: &Path, copy: &Path, sources: &[PathBuf]) -> BTreeMap<PathBuf, Stamp> {
    let ignored = Ignored::take_from(dir, &mut sources.to_vec(), &Kept::default());
    ignored
        .files
        .into_iter()
        .filter_map(|path| Stamp::of(&copy.join(&path)).map(|stamp| (path, stamp)))
        .collect()
}

/// Leaves only what scripts have written in the copy of a project. If they write an `ignored` file again, the package gets it from
/// the copy, even if the project has the same.
fn remove_unchanged(
    dir: &Path,
    copy: &Path,
    sources: &[PathBuf],
    ignored: &BTreeMap<PathBuf, Stamp>,
) -> io::Result<()> {
    let is_same = |path: &&PathBuf| {
        let Some(stamp) = Stamp::of(&copy.join(path)) else { return false };
        ignored.get(*path).is_none_or(|copied| *copied == stamp)
            && fs::read(dir.join(path)).ok() == fs::read(copy.join(path)).ok()
    };
    sources.iter().filter(is_same).try_for_each(|path| fs::remove_file(copy.join(path)))
}
