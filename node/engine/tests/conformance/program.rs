//! Compiles the fixture to a static binary, which runs in an empty image and on the host.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/conformance/fixture/program.rs");

/// The binary. The first test that finds it missing or older than its source compiles it, which takes a second.
pub(crate) fn path() -> PathBuf {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("engine-fixture");
    let lock = File::create(path.with_extension("lock")).unwrap();
    lock.lock().unwrap();
    let modified = |path: &Path| fs::metadata(path).and_then(|metadata| metadata.modified()).ok();
    if modified(&path) <= modified(SOURCE.as_ref()) {
        compile(&path);
    }
    path
}

fn compile(path: &Path) {
    let made = path.with_extension("new");
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let status = Command::new(rustc)
        .args(["--edition=2024", "-Ctarget-feature=+crt-static", "-Copt-level=s", "-Cstrip=symbols"])
        .args(["-Cpanic=abort", "--crate-type=bin", SOURCE, "-o"])
        .arg(&made)
        .status()
        .expect("rustc runs where cargo test runs");
    assert!(status.success(), "the fixture does not compile");
    // Renamed, since another test run may be executing the existing file.
    fs::rename(&made, path).expect("one file system");
}
