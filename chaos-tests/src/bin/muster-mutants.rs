//! `muster-mutants`: checks that the tests and chaos runs find seeded bugs.

use std::io::Write;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use muster_chaos::mutants::campaign::{self, Verdict};
use muster_chaos::mutants::table::{MUTANTS, Mutant};

/// Run each proof without a bug and with each bug, and print a table. Exit status: 0 all bugs were caught; 1 one was not, or a
/// proof fails without a bug; 2 wrong usage
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// Comma-separated names of mutants [default: all]
    #[arg(long, value_delimiter = ',', value_parser = mutant)]
    only: Vec<String>,
    /// How long faults are started in each chaos run [default: as in the table]
    #[arg(long, value_parser = clap::value_parser!(u64).range(5..=3_600))]
    seconds: Option<u64>,
    /// How many proofs run at a time
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
}

fn mutant(name: &str) -> Result<String, String> {
    let known: Vec<&str> = MUTANTS.iter().map(|mutant| mutant.name).collect();
    if known.contains(&name) { Ok(name.to_owned()) } else { Err(format!("expected {}", known.join(", "))) }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match prove(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("muster-mutants: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn prove(arguments: &Arguments) -> Result<()> {
    let wanted =
        |mutant: &&Mutant| arguments.only.is_empty() || arguments.only.iter().any(|name| name == mutant.name);
    let mutants: Vec<Mutant> = MUTANTS.iter().filter(wanted).copied().collect();
    let runtime = tokio::runtime::Runtime::new().context("cannot start the async runtime")?;
    let verdicts = runtime.block_on(campaign::run(&mutants, arguments.seconds, arguments.jobs.into()))?;
    std::io::stdout().write_all(campaign::table(&verdicts).as_bytes()).context("cannot print the results")?;
    let survivors: Vec<&str> =
        verdicts.iter().filter(|verdict| Verdict::survived(verdict)).map(|v| v.mutant.name).collect();
    ensure!(survivors.is_empty(), "not caught: {}", survivors.join(", "));
    Ok(())
}
