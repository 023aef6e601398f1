//! Runs this binary with the tests in `samples`, and reads its report.

#![expect(clippy::unwrap_used, reason = "test code may panic")]

#[macro_use]
extern crate muster_testing;

use std::process::{Command, ExitCode};
use std::{env, fs};

/// Set in the process that runs the samples.
const SAMPLES: &str = "MUSTER_TEST_SAMPLES";

fn main() -> ExitCode {
    muster_testing::run("tests")
}

mod samples {
    use muster_testing::Need;

    const INNER: Need = Need::new("samples", || {
        std::env::var_os(super::SAMPLES).is_none().then(|| "started by another test".to_owned())
    });

    #[test(needs(INNER, Need::program("sh")))]
    fn passes() {
        println!("output of a pass");
    }

    #[test(needs(INNER))]
    fn fails() {
        println!("output of a failure");
        panic!("on purpose");
    }

    #[test(slow, needs(INNER, Need::program("absent")))]
    fn unmet() {}

    #[test(needs(INNER))]
    #[ignore = "on request"]
    fn manual() {}

    #[test(needs(INNER, Need::program("absent")))]
    #[ignore = "on request"]
    fn with_two_reasons() {}
}

fn command(arguments: &str) -> Command {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(arguments.split(' ')).arg("--test-threads=1").env(SAMPLES, "yes");
    command
}

#[test]
fn each_outcome_is_reported() {
    for (arguments, required, succeeds, shown, hidden) in [
        ("samples::passes", "", true, "samples::passes ... ok", "output of"),
        ("samples::passes --nocapture", "", true, "output of a pass", "FAILED"),
        ("samples::fails", "", false, "output of a failure", "... ok"),
        ("samples::passes samples::manual --exact", "", true, "1 passed; 0 failed; 1 ignored", "output of"),
        ("samples::pass samples::manual --exact", "", true, "0 passed; 0 failed; 1 ignored", "passes"),
        ("samples::unmet", "sh", true, "needs absent: it is not installed", "... ok"),
        ("samples::unmet", "sh,absent", false, "MUSTER_TEST_REQUIRE lists it", "... ignored"),
        ("samples::unmet --ignored", "", false, "needs absent", "... ok"),
        ("all_required_needs_exist", "sh, docker", true, "... ok", "FAILED"),
        ("all_required_needs_exist", "sh,dokcer", false, "lists `dokcer`", "... ok"),
        ("samples::manual", "", true, "on request", "... ok"),
        ("samples::with_two", "", true, "ignored (needs absent: it is not installed; on request)", "... ok"),
        ("samples::manual --exact --ignored", "", true, "samples::manual ... ok", "on request"),
        ("samples:: --list", "", true, "samples::unmet: test\nsamples::fails: test", "..."),
        ("samples:: --list --ignored", "", true, "samples::unmet: test\nsamples::manual: test", "passes"),
        ("samples:: --list --ignored", "absent", true, "samples::manual: test", "unmet"),
    ] {
        let ran = command(arguments).env("MUSTER_TEST_REQUIRE", required).output().unwrap();
        let report = String::from_utf8(ran.stdout).unwrap();
        assert_eq!(ran.status.success(), succeeds, "{arguments}: {report}");
        assert!(report.contains(shown) && !report.contains(hidden), "{arguments}: {report}");
    }
}

#[test]
fn a_test_for_the_standard_harness_is_noticed() {
    let package = tempfile::tempdir().unwrap();
    fs::create_dir_all(package.path().join("tests/deep")).unwrap();
    for (source, succeeds) in [("#[test]", true), ("    #[tokio::test]", false)] {
        fs::write(package.path().join("tests/deep/a.rs"), source).unwrap();
        let ran = command("all_tests_are_registered").current_dir(package.path()).output().unwrap();
        assert_eq!(ran.status.success(), succeeds, "{source}: {ran:?}");
    }
}
