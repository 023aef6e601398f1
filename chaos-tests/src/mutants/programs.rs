//! Builds the programs with seeded bugs in a separate target folder, so that they are never used by accident.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::cluster::programs::repository;

/// The packages whose tests must catch bugs. They are always built together: cargo would compile the dependencies of each
/// one again, with other features.
const TESTED: [&str; 4] = ["muster-consensus", "muster-core", "muster-gateway", "muster-storage"];
const FEATURES: &str = "muster-gateway/mutants,muster-node/mutants,muster-simulation/mutants";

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
    done(cargo("build").args(["--workspace", "--features", FEATURES, "--target-dir"]).arg(target_dir()))?;
    let program = chaos()?;
    let release = program.components().any(|part| part.as_os_str() == "release");
    let mut runner = cargo("build");
    done(runner.args(["--workspace", "--bin", "muster-chaos"]).args(release.then_some("--release")))
}

/// `cargo test` with the feature.
pub fn tests() -> Command {
    let mut command = cargo("test");
    command.args(TESTED.map(|package| format!("--package={package}")));
    command.args(["--tests", "--features", "mutants", "--target-dir"]).arg(target_dir());
    command
}

/// `cargo test` for the cluster tests, built without the feature.
pub fn cluster_tests() -> Command {
    let mut command = cargo("test");
    command.args(["--workspace", "--test", "clusters"]);
    command
}

fn cargo(command: &str) -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.arg(command).current_dir(repository()).stdin(Stdio::null());
    cargo
}

pub(super) fn done(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(status.success(), "{command:?} ended with {status}");
    Ok(())
}
