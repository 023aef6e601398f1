//! Runs the tools that install and compile. Their output is in a folder of its own, so that they change nothing in the user's
//! files.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tokio::process::Command;

use super::super::failure::Failure;
use super::super::output::note;
use super::walk::BUILD_DIR;

/// Remembers for which input dependencies were installed.
const STAMP: &str = "installed";
const PROGRESS_EVERY: Duration = Duration::from_secs(10);

/// What the tools add to a package.
#[derive(Debug, Default)]
pub(super) struct Built {
    /// By their names in the package.
    pub(super) folders: BTreeMap<&'static str, PathBuf>,
    /// Those of `folders` that have installed dependencies, each with a hash of what they were installed from.
    pub(super) dependencies: BTreeMap<&'static str, Vec<u8>>,
    /// By their paths in the package.
    pub(super) files: BTreeMap<PathBuf, PathBuf>,
    /// The folders in which dependencies have programs: one of `folders`, and a name in it.
    pub(super) programs: Vec<(&'static str, &'static str)>,
    /// Where the `build` command finds the installed Python packages.
    pub(super) python_path: Option<PathBuf>,
    /// Holds some of `files`.
    pub(super) temporary: Option<TempDir>,
    /// Keeps other commands from changing the output.
    lock: Option<File>,
}

impl Built {
    pub(super) fn add_dependencies(&mut self, name: &'static str, folder: PathBuf, hash: Vec<u8>) {
        self.folders.insert(name, folder);
        self.dependencies.insert(name, hash);
    }

    /// Waits until no other command uses the folder for build output, and returns its path.
    pub(super) async fn lock(&mut self, dir: &Path) -> Result<PathBuf, Failure> {
        let build = dir.join(BUILD_DIR);
        if self.lock.is_none() {
            let path = build.join("lock");
            let cannot = |why| cannot_write(&path, &why);
            let file = fs::create_dir_all(&build).and_then(|()| File::create(&path)).map_err(cannot)?;
            if file.try_lock().is_err() {
                note("another command prepares this function: waiting for it");
            }
            let locking = tokio::task::spawn_blocking(move || file.lock().map(|()| file));
            self.lock = Some(
                locking.await.unwrap_or_else(|panicked| Err(io::Error::other(panicked))).map_err(cannot)?,
            );
        }
        Ok(build)
    }

    /// Makes a command find the programs of dependencies, such as `gunicorn`. A script is run through its interpreter, because
    /// a node provides the runtime of the command's first word.
    pub(super) fn resolve_program(&self, dir: &Path, command: &mut Vec<String>) {
        let Some(name) =
            command.first().filter(|name| !name.contains('/') && !dir.join(name).is_file()).cloned()
        else {
            return;
        };
        let folders = self
            .programs
            .iter()
            .map(|(folder, bin)| (format!("{folder}/{bin}"), self.folders[folder].join(bin)));
        let folders: Vec<(String, PathBuf)> = folders.filter(|(_, here)| here.is_dir()).collect();
        if let Some((packed, here)) = folders.iter().find(|(_, here)| here.join(&name).is_file()) {
            let head = muster_files::program::head(&here.join(&name)).unwrap_or_default();
            let runs_with =
                |interpreter: &&str| head.starts_with(format!("#!/usr/bin/env {interpreter}").as_bytes());
            let interpreter = ["python3", "node"].into_iter().find(runs_with).map(str::to_owned);
            command.splice(..1, interpreter.into_iter().chain([format!("{packed}/{name}")]));
        } else if matches!(name.as_str(), "sh" | "bash") && !folders.is_empty() {
            let path: String = folders.iter().map(|(packed, _)| format!("$PWD/{packed}:")).collect();
            let script = format!(r#"PATH="{path}$PATH" exec "$0" "$@""#);
            command.splice(..0, ["sh".to_owned(), "-c".to_owned(), script]);
        }
    }
}

/// Runs the `build` command of a function file.
pub(super) async fn run_build(dir: &Path, line: Option<&str>, built: &Built) -> Result<(), Failure> {
    let Some(line) = line else { return Ok(()) };
    note(&format!("building: {line}"));
    let [shell, option] = if cfg!(windows) { ["cmd", "/C"] } else { ["sh", "-c"] };
    let mut command = Command::new(shell);
    command.args([option, line]).current_dir(dir);
    let python_programs = built.python_path.iter().map(|packages| packages.join("bin"));
    let programs = python_programs.chain([dir.join("node_modules/.bin")]).collect();
    for (variable, first) in [("PATH", programs), ("PYTHONPATH", Vec::from_iter(built.python_path.clone()))] {
        let rest = std::env::var_os(variable);
        let all = first.into_iter().chain(rest.iter().flat_map(std::env::split_paths));
        command.envs(std::env::join_paths(all).ok().map(|all| (variable, all)));
    }
    check(command, "the `build` command").await
}

/// Whether the folder has the dependencies for these inputs.
pub(super) fn is_current(to: &Path, wanted: &[u8]) -> bool {
    fs::read(to.join(STAMP)).is_ok_and(|found| found == wanted)
}

/// Makes an empty folder for dependencies.
pub(super) fn begin(to: &Path) -> Result<(), Failure> {
    let removed = if to.exists() { fs::remove_dir_all(to) } else { Ok(()) };
    removed.and_then(|()| prepare(to)).map_err(|why| cannot_write(to, &why))
}

/// Remembers what was installed in `to`.
pub(super) fn finish(to: &Path, wanted: &[u8]) -> Result<(), Failure> {
    fs::write(to.join(STAMP), wanted).map_err(|why| cannot_write(to, &why))
}

/// Says regularly that a program still runs.
pub(super) async fn with_progress<T>(program: &str, work: impl Future<Output = T>) -> T {
    let (began, mut work) = (Instant::now(), std::pin::pin!(work));
    loop {
        match tokio::time::timeout(PROGRESS_EVERY, &mut work).await {
            Ok(done) => return done,
            Err(_) => note(&format!("`{program}` has run for {} s", began.elapsed().as_secs())),
        }
    }
}

pub(super) fn read(path: &Path) -> Result<String, Failure> {
    muster_files::text::read(path)
        .map_err(|why| Failure::Usage(format!("cannot read {}: {why}", path.display())))
}

/// An empty table if there is no such file.
pub(super) fn read_toml(path: &Path) -> Result<toml::Table, Failure> {
    let text = if path.is_file() { read(path)? } else { String::new() };
    text.parse().map_err(|why| Failure::Usage(format!("in {}: {why}", path.display())))
}

/// Builds a container image from the folder's `Dockerfile`.
pub(super) async fn build_image(dir: &Path, image: &str) -> Result<(), Failure> {
    note(&format!("building the image `{image}`"));
    let mut docker = Command::new("docker");
    docker.args(["build", "--quiet", "--tag", image]).arg(dir);
    check(docker, "Dockerfile").await
}

/// Creates the output folder of a tool. Version control ignores the folder above it.
pub(in super::super) fn prepare(to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    match to.parent() {
        Some(build) => fs::write(build.join(".gitignore"), "*\n"),
        None => Ok(()),
    }
}

/// Runs a tool. Everything that it prints goes to standard error.
pub(super) async fn check(mut command: Command, what: &str) -> Result<(), Failure> {
    let program = command.as_std().get_program().to_string_lossy().into_owned();
    command.stdin(Stdio::null()).stdout(io::stderr()).kill_on_drop(true);
    let status = with_progress(&program, command.status()).await.map_err(|why| cannot_run(&program, &why))?;
    match status.success() {
        true => Ok(()),
        false => Err(Failure::failed(format!("`{program}` failed for {what}: {status}"))),
    }
}

pub(super) fn cannot_run(program: &str, why: &io::Error) -> Failure {
    Failure::failed(match why.kind() {
        io::ErrorKind::NotFound => format!("the function needs `{program}`, which is not installed here"),
        _ => format!("cannot run `{program}`: {why}"),
    })
}

pub(super) fn cannot_write(path: &Path, why: &io::Error) -> Failure {
    Failure::failed(format!("cannot write {}: {why}", path.display()))
}
