//! Checks that the commands and the HTTP API of each release in `tests/golden` are still there.

mod commands;
mod openapi;

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;

/// Cargo runs a test in the directory of its package.
const GOLDEN: &str = "tests/golden";
/// `chaos-tests/releases/record.py` sets it to a directory, to which the tests then write the present interfaces.
const FREEZE_VARIABLE: &str = "MUSTER_FREEZE";

/// Calls `breaks` with each release's file of this name, and with `present`.
fn check(name: &str, present: &str, breaks: fn(&str, &str) -> Vec<String>) {
    if let Some(dir) = std::env::var_os(FREEZE_VARIABLE).map(PathBuf::from) {
        fs::create_dir_all(&dir).unwrap();
        let mut file = File::create_new(dir.join(name)).expect("golden files are never rewritten");
        file.write_all(present.as_bytes()).unwrap();
    }
    for release in fs::read_dir(GOLDEN).unwrap() {
        let file = release.unwrap().path().join(name);
        let found = breaks(&fs::read_to_string(&file).unwrap(), present);
        assert!(found.is_empty(), "incompatible with {}:\n{}", file.display(), found.join("\n"));
    }
}
