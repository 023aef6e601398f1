//! The tools of each language: they install a function's dependencies and compile it. What they make is in a folder of its
//! own, so that they change nothing in the user's files.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde::Deserialize;
use tokio::process::Command;

use super::super::failure::Failure;
use super::super::output::note;
use super::files::BUILD_DIR;
use super::inputs::{self, NpmInputs};
use super::platform::{self, IS_LINUX};

/// Remembers for which input dependencies were installed.
const STAMP: &str = "installed";

/// Waits until no other command uses the build output. `None` if the function needs no tools.
pub(super) async fn lock(dir: &Path) -> Result<Option<File>, Failure> {
    let files = ["requirements.txt", "package.json", "Cargo.toml", "go.mod"];
    if !files.iter().any(|name| dir.join(name).is_file()) {
        return Ok(None);
    }
    let path = dir.join(BUILD_DIR).join("lock");
    let cannot = |why| cannot_write(&path, &why);
    let file =
        std::fs::create_dir_all(dir.join(BUILD_DIR)).and_then(|()| File::create(&path)).map_err(cannot)?;
    if file.try_lock().is_err() {
        note("another command prepares this function: waiting for it");
    }
    let locking = tokio::task::spawn_blocking(move || file.lock().map(|()| file));
    locking.await.unwrap_or_else(|panicked| Err(io::Error::other(panicked))).map(Some).map_err(cannot)
}

/// Runs the tools that a function needs. Returns the folders that they have made, by their names in the package.
pub(super) async fn run(
    dir: &Path,
    env: &mut BTreeMap<String, String>,
) -> Result<Vec<(&'static str, PathBuf)>, Failure> {
    let mut made = Vec::new();
    let build = dir.join(BUILD_DIR);
    let has = |name: &str| dir.join(name).is_file();
    if has("requirements.txt") {
        let to = build.join("python");
        let mut pip = Command::new(platform::PYTHON);
        pip.args([
            "-m",
            "pip",
            "install",
            "--disable-pip-version-check",
            "--no-compile",
            "--quiet",
            "--target",
        ]);
        // Paths in the file are relative to the folder.
        pip.env("PIP_ROOT_USER_ACTION", "ignore").current_dir(dir);
        pip.arg(to.join("packages")).arg("--requirement").arg(dir.join("requirements.txt"));
        pip.args(platform::pip_options());
        let wanted = inputs::hash(&inputs::of_python(dir))?;
        if !is_installed(&to, &wanted) {
            begin(&to, "requirements.txt")?;
            check(pip, "requirements.txt").await?;
            compile_python(&to).await;
            finish(&to, "packages", &wanted)?;
        }
        made.push(("packages", to.join("packages")));
        env.entry("PYTHONPATH".to_owned()).or_insert_with(|| "packages".to_owned());
    }
    if has("package.json") {
        let to = build.join("node");
        let files = NpmInputs::read(dir)?;
        let wanted = inputs::hash(&files.inputs)?;
        if !is_installed(&to, &wanted) {
            begin(&to, "package.json")?;
            files.write(&to).map_err(|why| cannot_write(&to, &why))?;
            let mut npm = Command::new(platform::NPM);
            npm.arg(if files.has_lock && !files.has_local { "ci" } else { "install" });
            // Otherwise local dependencies become links, which lead out of the package.
            npm.args(files.has_local.then_some("--install-links"));
            npm.args((!IS_LINUX).then_some("--os=linux"));
            npm.args(["--omit=dev", "--no-audit", "--no-fund", "--loglevel=error"]).current_dir(&to);
            check(npm, "package.json").await?;
            finish(&to, "node_modules", &wanted)?;
        }
        made.push(("node_modules", to.join("node_modules")));
    }
    if has("Cargo.toml") {
        made.push(("bin", cargo(dir, &build).await?));
    }
    if has("go.mod") {
        let to = build.join("go");
        prepare(&to).map_err(|why| cannot_write(&to, &why))?;
        let mut go = Command::new("go");
        go.args(["build", "-trimpath", "-o"]).arg(&to).arg(".").env("CGO_ENABLED", "0").current_dir(dir);
        go.envs((!IS_LINUX).then_some(("GOOS", "linux")));
        check(go, "go").await?;
        made.push(("bin", to));
    }
    Ok(made)
}

/// Whether the folder has the dependencies for these inputs.
fn is_installed(to: &Path, wanted: &[u8]) -> bool {
    std::fs::read(to.join(STAMP)).is_ok_and(|found| found == wanted)
}

/// Makes an empty folder for dependencies. `file`: lists them.
fn begin(to: &Path, file: &str) -> Result<(), Failure> {
    let removed = if to.exists() { std::fs::remove_dir_all(to) } else { Ok(()) };
    removed.and_then(|()| prepare(to)).map_err(|why| cannot_write(to, &why))?;
    note(&format!("installing the dependencies in {file}"));
    Ok(())
}

/// Remembers what was installed in the folder `name` in `to`.
fn finish(to: &Path, name: &str, wanted: &[u8]) -> Result<(), Failure> {
    // Without dependencies, the tools create no folder.
    let write = || {
        std::fs::create_dir_all(to.join(name))?;
        std::fs::write(to.join(STAMP), wanted)
    };
    write().map_err(|why| cannot_write(to, &why))
}

/// Compiles the installed packages, because instances cannot write to their package and would compile them at each start. The
/// compiled files are valid for any modification time of their source.
async fn compile_python(to: &Path) {
    let mut python = Command::new(platform::PYTHON);
    python.args([
        "-m",
        "compileall",
        "-qq",
        "--invalidation-mode",
        "unchecked-hash",
        "-d",
        "packages",
        "packages",
    ]);
    // Some packages have files for other versions of Python, which cannot be compiled.
    let _status = python.current_dir(to).stdin(Stdio::null()).stdout(io::stderr()).status().await;
}

/// Compiles a Rust program, statically, so that it runs on every node. Returns the folder that has it.
async fn cargo(dir: &Path, build: &Path) -> Result<PathBuf, Failure> {
    #[derive(Deserialize)]
    struct Message {
        executable: Option<PathBuf>,
    }
    let to = build.join("rust");
    prepare(&to).map_err(|why| cannot_write(&to, &why))?;
    let version = Command::new("rustc").arg("-vV").output().await.map_err(|why| cannot_run("rustc", &why))?;
    let version = String::from_utf8_lossy(&version.stdout).into_owned();
    let host = version.lines().find_map(|line| line.strip_prefix("host: ")).unwrap_or_default();
    let (target, flags) = platform::rust_target(host);
    let mut cargo = Command::new("cargo");
    cargo.args([
        "build",
        "--release",
        "--quiet",
        "--message-format=json-render-diagnostics",
        "--target",
        &target,
    ]);
    cargo.env("RUSTFLAGS", flags).current_dir(dir);
    let output = cargo.stdin(Stdio::null()).stderr(Stdio::inherit()).output().await;
    let output = output.map_err(|why| cannot_run("cargo", &why))?;
    if !output.status.success() {
        return Err(Failure::failed("cargo could not compile the function"));
    }
    let messages = output.stdout.split(|byte| *byte == b'\n');
    for program in messages.filter_map(|line| serde_json::from_slice::<Message>(line).ok()?.executable) {
        let copy = to.join(program.file_name().unwrap_or_default());
        std::fs::copy(&program, &copy).map_err(|why| cannot_write(&copy, &why))?;
    }
    Ok(to)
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
    std::fs::create_dir_all(to)?;
    match to.parent() {
        Some(build) => std::fs::write(build.join(".gitignore"), "*\n"),
        None => Ok(()),
    }
}

/// Runs a tool. Everything that it prints goes to standard error.
async fn check(mut command: Command, what: &str) -> Result<(), Failure> {
    let program = command.as_std().get_program().to_string_lossy().into_owned();
    command.stdin(Stdio::null()).stdout(io::stderr()).kill_on_drop(true);
    let status = command.status().await.map_err(|why| cannot_run(&program, &why))?;
    match status.success() {
        true => Ok(()),
        false => Err(Failure::failed(format!("`{program}` failed for {what}: {status}"))),
    }
}

fn cannot_run(program: &str, why: &io::Error) -> Failure {
    Failure::failed(match why.kind() {
        io::ErrorKind::NotFound => format!("the function needs `{program}`, which is not installed here"),
        _ => format!("cannot run `{program}`: {why}"),
    })
}

fn cannot_write(path: &Path, why: &io::Error) -> Failure {
    Failure::failed(format!("cannot write {}: {why}", path.display()))
}
