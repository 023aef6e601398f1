//! Runs all proofs: first without a bug, then with each bug.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use anyhow::{Result, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::programs::{self, TestProgram};
use super::table::{Mutant, Proof};
use super::trial::{self, Findings};

/// The result of one mutant.
#[derive(Clone, Debug)]
pub struct Verdict {
    pub mutant: Mutant,
    /// The checks that caught it; if empty, it survived.
    pub caught_by: Vec<String>,
    pub runs: usize,
}

impl Verdict {
    pub fn survived(&self) -> bool {
        self.caught_by.is_empty()
    }
}

/// Runs the proofs of these mutants, `jobs` at a time. `seconds` replaces the durations of the table. If a proof fails without a
/// bug, its mutants survive with no runs.
///
/// # Errors
/// If something cannot be built or run.
pub async fn run(mutants: &[Mutant], seconds: Option<u64>, jobs: usize) -> Result<Vec<Verdict>> {
    let proofs: BTreeSet<Proof> = mutants.iter().map(|mutant| with_seconds(mutant.proof, seconds)).collect();
    let tests = &programs::build(&proofs)?;
    let controls = stream::iter(proofs).map(|proof| async move {
        (proof, control(proof, tests).await.inspect_err(|error| eprintln!("{error:#}")).is_ok())
    });
    let is_sound: &BTreeMap<Proof, bool> = &controls.buffer_unordered(jobs).collect().await;

    let hunt = |mutant: Mutant| async move {
        let proof = with_seconds(mutant.proof, seconds);
        if is_sound[&proof] {
            try_one(mutant, proof, tests).await
        } else {
            Ok(Verdict { mutant, caught_by: Vec::new(), runs: 0 })
        }
    };
    let hunts = stream::iter(mutants.iter().copied()).map(hunt);
    let mut verdicts: Vec<Verdict> = hunts.buffer_unordered(jobs).try_collect().await?;
    verdicts.sort_by_key(|verdict| mutants.iter().position(|mutant| mutant.name == verdict.mutant.name));
    // A run that shares the CPUs does fewer operations, so a survivor is tried again alone.
    for verdict in verdicts.iter_mut().filter(|verdict| jobs > 1 && verdict.survived()) {
        let alone = hunt(verdict.mutant).await?;
        *verdict = Verdict { runs: verdict.runs + alone.runs, ..alone };
    }
    Ok(verdicts)
}

fn with_seconds(proof: Proof, wanted: Option<u64>) -> Proof {
    match proof {
        Proof::Chaos { faults, seconds, seeds } => {
            Proof::Chaos { faults, seconds: wanted.unwrap_or(seconds), seeds }
        }
        others @ (Proof::Tests { .. }
        | Proof::Simulation { .. }
        | Proof::BlobSimulation { .. }
        | Proof::TenantSimulation { .. }
        | Proof::Cluster { .. }) => others,
    }
}

/// The seeds with which a proof is tried. Only chaos runs need several.
fn seeds(proof: Proof) -> &'static [u64] {
    if let Proof::Chaos { seeds, .. } = proof { seeds } else { &[0] }
}

/// Runs the proof without a bug. It must find nothing.
async fn control(proof: Proof, tests: &[TestProgram]) -> Result<()> {
    let mut last = Findings::default();
    for seed in seeds(proof) {
        last = once(None, proof, *seed, tests).await?;
        ensure!(last.violated.is_empty(), "{proof:?} finds {:?} without a bug", last.violated);
        if last.is_green() {
            eprintln!("{proof:?} passes without a bug");
            return Ok(());
        }
    }
    ensure!(last.is_green(), "{proof:?} is inconclusive: {:?}", last.too_little);
    Ok(())
}

async fn try_one(mutant: Mutant, proof: Proof, tests: &[TestProgram]) -> Result<Verdict> {
    let mut runs = 0;
    for seed in seeds(proof) {
        runs += 1;
        let findings = once(Some(mutant.name), proof, *seed, tests).await?;
        // For tests, any failure counts.
        let counts = |name: &str| mutant.catchers.is_empty() || mutant.catchers.contains(&name);
        let all = findings.violated.iter().chain(&findings.unaffected);
        let (caught, others): (Vec<_>, Vec<_>) = all.partition(|(name, _)| counts(name));
        for (name, violation) in &others {
            eprintln!("{}: {name} is violated, but does not count: {violation}", mutant.name);
        }
        if !caught.is_empty() {
            for (name, violation) in &caught {
                eprintln!("{}: caught by {name}: {violation}", mutant.name);
            }
            let caught_by = caught.into_iter().map(|(name, _)| name.clone()).collect();
            return Ok(Verdict { mutant, caught_by, runs });
        }
        eprintln!("{}: nothing found with seed {seed}", mutant.name);
    }
    Ok(Verdict { mutant, caught_by: Vec::new(), runs })
}

async fn once(mutant: Option<&str>, proof: Proof, seed: u64, tests: &[TestProgram]) -> Result<Findings> {
    let of = |package| tests.iter().filter(move |program| program.belongs_to(package));
    match proof {
        Proof::Chaos { faults, seconds, .. } => {
            let (findings, dir) = trial::chaos(mutant, faults, seconds, seed).await?;
            eprintln!("{}: {}", mutant.unwrap_or("control"), dir.display());
            Ok(findings)
        }
        Proof::Tests { package, filter } => trial::tests(mutant, of(package), filter).await,
        Proof::Simulation { seconds, seeds } => trial::simulation(mutant, &[], seconds, seeds).await,
        Proof::BlobSimulation { seconds, seeds } => {
            trial::simulation(mutant, &["--blobs"], seconds, seeds).await
        }
        Proof::TenantSimulation { seconds, seeds } => {
            trial::simulation(mutant, &["--tenants"], seconds, seeds).await
        }
        Proof::Cluster { filter } => trial::tests(mutant, of(env!("CARGO_PKG_NAME")), filter).await,
    }
}

/// The results as a Markdown table.
pub fn table(verdicts: &[Verdict]) -> String {
    let mut text =
        String::from("| mutant | what is wrong | proof | caught by | runs |\n|---|---|---|---|---|\n");
    for Verdict { mutant, caught_by, runs } in verdicts {
        let proof = match mutant.proof {
            Proof::Chaos { faults, .. } => format!("chaos: {faults}"),
            Proof::Tests { package, .. } => format!("tests of {package}"),
            Proof::Simulation { seeds, .. } => format!("simulation: {seeds} seeds"),
            Proof::BlobSimulation { seeds, .. } => format!("simulation of blobs: {seeds} seeds"),
            Proof::TenantSimulation { seeds, .. } => format!("simulation of tenants: {seeds} seeds"),
            Proof::Cluster { .. } => "cluster tests".to_owned(),
        };
        let caught_by = match (runs, caught_by.is_empty()) {
            (0, _) => "**the proof fails without a bug**".to_owned(),
            (_, true) => "**nothing**".to_owned(),
            (_, false) => caught_by.join(", "),
        };
        writeln!(text, "| `{}` | {} | {proof} | {caught_by} | {runs} |", mutant.name, mutant.wrong)
            .expect("writing to a String cannot fail");
    }
    text
}
