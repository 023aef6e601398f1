//! Runs seeds, each in its own process. `MUSTER_SIMULATION_SEEDS` and `MUSTER_SIMULATION_FIRST` select other seeds.

use std::process::{Command, Output};

/// Virtual seconds of faults in each run.
const SECONDS: &str = "10";

fn simulate(arguments: &[&str]) -> Output {
    let program = env!("CARGO_BIN_EXE_muster-simulation");
    Command::new(program).args(arguments).output().expect("the simulation can be started")
}

fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

fn setting(name: &str, default: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| default.to_owned())
}

#[test]
fn seeds_pass() {
    let first = setting("MUSTER_SIMULATION_FIRST", "1");
    let seeds = setting("MUSTER_SIMULATION_SEEDS", "10");
    let output = simulate(&["--seed", &first, "--seeds", &seeds, "--seconds", SECONDS]);
    println!("{}", text(&output));
    assert!(output.status.success(), "see the seeds above");
}

#[test]
fn lying_disks_are_detected() {
    let output =
        simulate(&["--seed", "1", "--seeds", "6", "--seconds", SECONDS, "--lying-disks", "--fail-fast"]);
    assert!(!output.status.success(), "lost writes were not detected");
}

#[test]
fn a_seed_is_repeated_exactly() {
    for seed in ["3", "4"] {
        let [one, other] = [(); 2].map(|()| text(&simulate(&["--seed", seed, "--seconds", "5"])));
        assert!(one.contains("fingerprint"), "{one}");
        assert_eq!(one, other);
    }
    let fingerprint = |seed: &str| {
        let text = text(&simulate(&["--seed", seed, "--seconds", "1"]));
        text.split("fingerprint ").nth(1).map(str::to_owned).expect("every run ends with it")
    };
    assert_ne!(fingerprint("3"), fingerprint("4"), "a fingerprint that never differs proves nothing");
}
