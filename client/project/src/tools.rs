//! Runs the tools that install and compile. Their output is in a folder of its own, so that they change nothing in the user's
//! files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use muster_files::environment::{self, Environment, Layout};
use tempfile::TempDir;
use tokio::process::Command;

use super::walk::BUILD_DIR;
use crate::failure::Failure;
use crate::function_file::FunctionFile;
use crate::ignored::Kept;
use crate::terminal::note;

/// Remembers for which input dependencies were installed.
const STAMP: &str = "installed";
const PROGRESS_EVERY: Duration = Duration::from_secs(10);

/// What the tools add to a package.
#[derive(Debug, Default)]
pub(super) struct Built {
    /// By their names in the package.
    pub(super) folders: BTreeMap<&'static str, PathBuf>,
    /// Those of `folders` that have installed dependencies.
    pub(super) dependencies: BTreeSet<&'static str>,
    /// By their paths in the package.
    pub(super) files: BTreeMap<PathBuf, PathBuf>,
    /// The folders in which dependencies have programs: one of `folders`, and a name in it.
    pub(super) programs: Vec<(&'static str, &'static str)>,
    /// What the nodes prepare for the package's programs.
    pub(super) environment: Environment,
    /// The same for the tools that run on this machine.
    pub(super) for_build: Layout,
    /// The platform of the images that the `build` command makes, unless it names another.
    pub(super) docker_platform: Option<String>,
    /// Folders of the project that are packed in another form.
    pub(super) left_out: Vec<PathBuf>,
    /// What the function needs of the project, even if Git ignores it.
    pub(super) kept: Kept,
    /// They hold some of `files`.
    pub(super) temporary: Vec<TempDir>,
    /// Keeps other commands from changing the output.
    lock: Option<File>,
}

impl Built {
    pub(super) fn add_dependencies(&mut self, name: &'static str, folder: PathBuf) {
        self.folders.insert(name, folder);
        self.dependencies.insert(name);
    }

    /// Adds a file to the package, in place of the project's own.
    pub(super) fn add_file(&mut self, path: &Path, content: &[u8]) -> Result<(), Failure> {
        let folder = TempDir::new().map_err(|why| cannot_write(&std::env::temp_dir(), &why))?;
        let file = folder.path().join("file");
        fs::write(&file, content).map_err(|why| cannot_write(&file, &why))?;
        self.files.insert(path.to_owned(), file);
        self.temporary.push(folder);
        Ok(())
    }

    /// Adds the description of the environment to the package.
    pub(super) fn describe_environment(&mut self) -> Result<(), Failure> {
        for (folder, bin) in &self.programs {
            self.environment.add_path("PATH", &format!("{folder}/{bin}"));
        }
        match self.environment.to_string() {
            text if text.is_empty() => Ok(()),
            text => self.add_file(Path::new(environment::FILE), text.as_bytes()),
        }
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
}

/// Runs the `build` command of a function file.
pub(super) async fn run_build(dir: &Path, file: &FunctionFile, built: &Built) -> Result<(), Failure> {
    let Some(line) = file.build.as_deref() else { return Ok(()) };
    note(&format!("building: {line}"));
    let [shell, option] = if cfg!(windows) { ["cmd", "/C"] } else { ["sh", "-c"] };
    let mut command = Command::new(shell);
    command.args([option, line]).current_dir(dir);
    // Settings that the project reads when it is imported must be there. This machine's values, such as HOME, stay.
    command.envs(file.spec.env.iter().filter(|(name, _)| std::env::var_os(name).is_none()));
    command.envs(built.docker_platform.iter().map(|platform| ("DOCKER_DEFAULT_PLATFORM", platform)));
    let mut layout = built.for_build.clone();
    layout.paths.entry("PATH".to_owned()).or_default().push(dir.join("node_modules/.bin"));
    command.envs(layout.variables(|name| std::env::var(name).ok()));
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
    let began = Instant::now();
    let mut work = std::pin::pin!(work);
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

/// Reads a file with any kind of line ends, whose comments may be in any encoding.
pub(super) fn read_lines(path: &Path) -> Result<String, Failure> {
    let text = read(path).or_else(|failure| {
        let bytes = fs::read(path).ok().filter(|bytes| !bytes.contains(&0)).ok_or(failure)?;
        Ok::<_, Failure>(String::from_utf8_lossy(&bytes).replace("\r\n", "\n"))
    })?;
    Ok(text.replace('\r', "\n"))
}

/// The ASCII characters of a file in any encoding, or in several.
pub(super) fn ascii_of(path: &Path) -> Option<String> {
    let bytes = fs::read(path).ok()?.into_iter().filter(|byte| (1..0x80).contains(byte));
    Some(bytes.map(char::from).collect::<String>().replace("\r\n", "\n").replace('\r', "\n"))
}

/// A temporary folder for files with credentials.
pub(super) fn private_dir(parent: &Path) -> io::Result<TempDir> {
    let dir = TempDir::new_in(parent)?;
    #[cfg(unix)]
    fs::set_permissions(dir.path(), std::os::unix::fs::PermissionsExt::from_mode(0o700))?;
    Ok(dir)
}

/// What a program prints, if anything. It runs outside of the project, whose files would steer a version manager.
pub(super) async fn output_of(command: &mut Command) -> Option<String> {
    let output = command.current_dir("/").stdin(Stdio::null()).kill_on_drop(true).output().await.ok()?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned()).filter(|text| !text.is_empty())
}

/// An empty table if there is no such file.
pub(super) fn read_toml(path: &Path) -> Result<toml::Table, Failure> {
    let text = if path.is_file() { read(path)? } else { String::new() };
    text.parse().map_err(|why| Failure::Usage(format!("in {}: {why}", path.display())))
}

/// Creates the output folder of a tool. Version control ignores the folder above it.
pub fn prepare(to: &Path) -> io::Result<()> {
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
    if status.success() {
        Ok(())
    } else {
        Err(Failure::failed(format!("`{program}` failed for {what}: {status}")))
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
