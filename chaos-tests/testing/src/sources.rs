//! Finds tests that this harness cannot see. Without the standard harness, the compiler drops them without a warning.

use std::fs;
use std::path::Path;

use libtest_mimic::Failed;

const DROPPED: &str = "#[tokio::test";

pub(crate) fn check(path: &Path) -> Result<(), Failed> {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| check(&entry?.path()));
    }
    let is_rust = path.extension().is_some_and(|extension| extension == "rs");
    if !path.exists() {
        return Err(format!("{} does not exist", path.display()).into());
    }
    if is_rust && fs::read_to_string(path)?.lines().any(|line| line.trim_start().starts_with(DROPPED)) {
        return Err(format!("{} has a `{DROPPED}]` that never runs: write `#[test]`", path.display()).into());
    }
    Ok(())
}
