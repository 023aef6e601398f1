//! Builds the programs with seeded bugs. They get a separate target folder, so that they are never used by accident. The
//! dependencies are shared with the ordinary build.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::cluster::programs::repository;

const FEATURES: &str = "muster-consensus/mutants,muster-gateway/mutants,muster-node/mutants,\
                        muster-simulation/mutants,muster-storage/mutants";
/// The test targets that may have to catch a bug.
const TEST_TARGETS: [&str; 4] = ["--lib", "--test=cluster", "--test=gateway", "--test=state"];

/// A test program, as cargo's JSON messages describe it.
#[derive(Clone, Debug, Deserialize)]
pub struct TestProgram {
    package_id: String,
    manifest_path: PathBuf,
    executable: PathBuf,
}

impl TestProgram {
    pub fn belongs_to(&self, package: &str) -> bool {
        self.package_id.contains(&format!("#{package}@"))
    }

    /// Runs it in its package's folder, as cargo does.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.executable);
        command.current_dir(self.manifest_path.with_file_name("")).stdin(Stdio::null());
        command
    }
}

/// The target folder for builds with the feature.
pub fn target_dir() -> PathBuf {
    repository().join("target/mutants")
}

/// The folder with the programs for `MUSTER_BIN_DIR`.
pub fn program_dir() -> PathBuf {
    target_dir().join("debug")
}

/// The path of `muster-chaos`, which is built without the feature.
pub fn chaos() -> Result<PathBuf> {
    let this = std::env::current_exe().context("cannot find the path of this program")?;
    Ok(this.with_file_name("muster-chaos"))
}

/// Builds everything that a chaos run needs.
///
/// # Errors
/// If something does not compile.
pub fn build() -> Result<()> {
    done(&mut cargo_with_mutants("build"))?;
    let program = chaos()?;
    let release = program.components().any(|part| part.as_os_str() == "release");
    let mut runner = cargo("build");
    done(runner.args(["--workspace", "--bin", "muster-chaos"]).args(release.then_some("--release")))
}

/// Builds the tests of single packages, with the feature.
///
/// # Errors
/// If something does not compile.
pub fn package_tests() -> Result<Vec<TestProgram>> {
    build_tests(cargo_with_mutants("test").args(TEST_TARGETS))
}

/// Builds the cluster tests, without the feature.
///
/// # Errors
/// If something does not compile.
pub fn cluster_tests() -> Result<Vec<TestProgram>> {
    build_tests(cargo("test").args(["--workspace", "--test=clusters"]))
}

fn build_tests(cargo: &mut Command) -> Result<Vec<TestProgram>> {
    cargo.args(["--no-run", "--message-format=json-render-diagnostics"]).stderr(Stdio::inherit());
    let output = cargo.output().context("cannot run cargo")?;
    ensure!(output.status.success(), "{cargo:?} ended with {}", output.status);
    let messages = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<serde_json::Value>();
    let tests = messages.flatten().filter(|message| message["profile"]["test"] == true);
    tests.map(|test| serde_json::from_value(test).context("cargo did not name a test program")).collect()
}

/// Selects the whole workspace: for some packages alone, cargo would compile the dependencies again with fewer features.
fn cargo_with_mutants(command: &str) -> Command {
    let ordinary = std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    let mut cargo = cargo(command);
    cargo.args(["--workspace", "--features", FEATURES, "--target-dir"]).arg(target_dir());
    cargo.env("CARGO_BUILD_BUILD_DIR", repository().join(ordinary));
    cargo
}

fn cargo(command: &str) -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.arg(command).current_dir(repository()).stdin(Stdio::null());
    cargo
}

fn done(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(status.success(), "{command:?} ended with {status}");
    Ok(())
}
