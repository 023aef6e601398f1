//! The programs under test. `MUSTER_BIN_DIR` names a folder that has them. Otherwise they are in the folder of the
//! running program, and are built only if one is missing or older than the sources.

use std::env;
use std::fs::{self, File};
use std::io::{Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};

/// The programs of a cluster and the functions that tests deploy.
pub(crate) const PROGRAMS: [&str; 6] = ["muster-node", "muster", "muster-adapter", "alpha", "beta", "faulty"];
pub(crate) const FAULTDISK: &str = "muster-faultdisk";
/// Where their sources are, in the repository.
const SOURCES: [&str; 6] = ["Cargo.lock", "Cargo.toml", "client", "deploy", "node", "runtime"];
/// The image of `faulty` for Docker tests. Its tag differs from that of a user's image.
const IMAGE: &str = "muster/faulty:test";

/// The folder with the programs. The first process of a test run that asks builds them, if needed.
///
/// # Panics
/// If they cannot be built: every test needs them.
pub fn built() -> &'static Path {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    BUILT.get_or_init(|| {
        build().unwrap_or_else(|error| panic!("cannot build the programs under test: {error:#}"))
    })
}

/// The tag of a container image of `faulty`, which the first process of a test run that asks builds.
///
/// # Panics
/// If the image cannot be built, for example because no Docker Engine responds.
pub fn image() -> &'static str {
    once_per_run("image", build_image).unwrap_or_else(|error| panic!("cannot build {IMAGE}: {error:#}"));
    IMAGE
}

/// The program that serves a disk that can fail.
///
/// # Errors
/// If it cannot be built.
pub fn faultdisk() -> Result<PathBuf> {
    extra(FAULTDISK)
}

/// The library that gives a node a clock that can be wrong. It is preloaded, so it works only with programs that link
/// the C library dynamically, as a plain build does.
///
/// # Errors
/// If it cannot be built.
pub fn clock() -> Result<PathBuf> {
    extra("libmuster_clock.so")
}

/// The repository's root.
pub fn repository() -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.parent().expect("the package is a folder of the repository").to_owned()
}

/// A folder for locks that the processes of a test run share.
pub(super) fn shared_dir() -> Result<PathBuf> {
    let dir = Build::find()?.target_dir.join("muster-chaos");
    fs::create_dir_all(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
    Ok(dir)
}

fn build() -> Result<PathBuf> {
    let dir = program_dir(&PROGRAMS)?;
    for program in PROGRAMS {
        ensure!(dir.join(program).is_file(), "{} has no program {program}", dir.display());
    }
    Ok(dir)
}

/// What only some clusters need lies beside the programs.
fn extra(file: &str) -> Result<PathBuf> {
    let path = program_dir(&[file])?.join(file);
    ensure!(path.is_file(), "{} is missing", path.display());
    Ok(path)
}

/// The folder that has these files, which are built if needed.
fn program_dir(files: &[&str]) -> Result<PathBuf> {
    if let Some(dir) = env::var_os("MUSTER_BIN_DIR") {
        return fs::canonicalize(&dir).with_context(|| format!("MUSTER_BIN_DIR is {}", dir.display()));
    }
    let build = Build::find()?;
    if !are_built(&build.program_dir, files) {
        once_per_run("programs", || build.run())?;
    }
    Ok(build.program_dir)
}

/// Whether the files are there and newer than all sources. Where this is wrong for a program that does not depend on
/// the newest source, cargo finds that out.
fn are_built(dir: &Path, files: &[&str]) -> bool {
    let oldest = files.iter().map(|file| modified(&dir.join(file))).min().flatten();
    let sources = repository();
    oldest.is_some_and(|oldest| SOURCES.iter().all(|name| is_older(&sources.join(name), oldest)))
}

/// Whether a file, or all Rust sources in a folder, were changed before that time.
fn is_older(path: &Path, than: SystemTime) -> bool {
    let Ok(entries) = fs::read_dir(path) else {
        return modified(path).is_some_and(|modified| modified < than);
    };
    let mut paths = entries.filter_map(|entry| entry.ok().map(|entry| entry.path()));
    paths.all(|path| {
        let is_source = path.is_dir() || path.extension().is_some_and(|end| end == "rs" || end == "toml");
        !is_source || is_older(&path, than)
    })
}

fn modified(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).and_then(|metadata| metadata.modified()).ok()
}

/// How the running program was built. The others are built in the same way, to share dependencies.
struct Build {
    target_dir: PathBuf,
    /// `Some` under `cargo --target`.
    target: Option<String>,
    profile: String,
    program_dir: PathBuf,
}

impl Build {
    /// From where this program lies: `TARGET_DIR[/TRIPLE]/PROFILE[/build/PACKAGE/HASH/out]/PROGRAM`.
    fn find() -> Result<Self> {
        let program = env::current_exe().context("cannot tell where this program is")?;
        let mut dir = program.parent().context("this program is nowhere")?;
        if dir.ends_with("out") {
            dir = dir.ancestors().nth(4).context("`out` is not within a profile's folder")?;
        }
        let name = |path: &Path| path.file_name().map(|name| name.to_string_lossy().into_owned());
        let above = dir.parent().context("the profile's folder is in no folder")?;
        // Cargo marks `TARGET_DIR`, and `TARGET_DIR/TRIPLE` too.
        let triple = above.parent().filter(|up| up.join("CACHEDIR.TAG").is_file());
        let folder = name(dir).context("the profile's folder has no name")?;
        Ok(Build {
            target_dir: triple.unwrap_or(above).to_owned(),
            target: triple.and_then(|_| name(above)),
            profile: if folder == "debug" { "dev".to_owned() } else { folder },
            program_dir: dir.to_owned(),
        })
    }

    /// Selects the whole workspace: for some packages alone, cargo would compile their dependencies again with fewer
    /// features. After `cargo test` has built its targets, only the small clock library is left to compile.
    fn run(&self) -> Result<()> {
        let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        cargo.arg("build").arg("--profile").arg(&self.profile).arg("--target-dir").arg(&self.target_dir);
        if let Some(target) = &self.target {
            cargo.arg("--target").arg(target);
        }
        cargo.args(["--workspace", "--lib"]);
        cargo.args(PROGRAMS.iter().chain([&FAULTDISK]).flat_map(|binary| ["--bin", binary]));
        eprintln!("building the programs under test; a first build takes some minutes");
        run(cargo.current_dir(repository()))
    }
}

/// Packs the binary that the other tests use, with its libraries.
fn build_image() -> Result<()> {
    let mut script = Command::new(repository().join("runtime/images/build.sh"));
    run(script.arg("--binary").arg(built().join("faulty")).args(["--tag", IMAGE]))
}

/// Does something once in a test run: its other processes wait until the first has done it.
fn once_per_run(what: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let path = shared_dir()?.join(format!("{what}.lock"));
    let open = File::options().create(true).truncate(false).read(true).write(true).open(&path);
    let mut lock = open.with_context(|| format!("cannot open {}", path.display()))?;
    lock.lock().with_context(|| format!("cannot lock {}", path.display()))?;
    let mut done_for = String::new();
    lock.read_to_string(&mut done_for).with_context(|| format!("cannot read {}", path.display()))?;
    let run = TestRun::current().id;
    if done_for == run {
        return Ok(());
    }
    work()?;
    let mut note = || -> std::io::Result<()> {
        lock.set_len(0)?;
        lock.rewind()?;
        lock.write_all(run.as_bytes())
    };
    note().with_context(|| format!("cannot write {}", path.display()))
}

/// nextest and `muster-testing` give each run an id, and start its tests. Any other process is a run of its own.
pub(super) struct TestRun {
    pub(super) id: String,
    /// The process that lives as long as the run.
    pub(super) pid: u32,
}

impl TestRun {
    pub(super) fn current() -> Self {
        match env::var("NEXTEST_RUN_ID").or_else(|_| env::var("MUSTER_TEST_RUN_ID")) {
            Ok(id) => TestRun { id, pid: std::os::unix::process::parent_id() },
            Err(_) => TestRun { id: format!("{}-alone", std::process::id()), pid: std::process::id() },
        }
    }
}

/// Its stderr is this program's, so that the progress of a build is seen.
fn run(command: &mut Command) -> Result<()> {
    // What cargo tells a test about its package would make the build scripts of some dependencies run again.
    for (name, _) in env::vars_os() {
        if name
            .to_str()
            .is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_"))
        {
            command.env_remove(name);
        }
    }
    let status = command.stdin(Stdio::null()).stdout(Stdio::null()).status();
    let status = status.with_context(|| format!("cannot run {command:?}"))?;
    ensure!(status.success(), "{command:?} ended with {status}");
    Ok(())
}
