//! Short summaries of runs, and their totals.

use std::collections::BTreeMap;
use std::fmt::Write;

use serde::{Deserialize, Serialize};

use super::evidence::Evidence;
use super::figures::{self, FaultStats};
use super::op;
use super::report::Report;

/// How many violations of a run are kept.
const KEPT_MAX: usize = 20;

/// The summary of one run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Summary {
    pub seed: u64,
    pub command: String,
    /// The verdict of the report, or [`FAILED`] if the run failed.
    pub verdict: String,
    pub nodes: u64,
    /// The duration of the workload.
    pub ms: u64,
    pub faults: BTreeMap<String, FaultStats>,
    pub operations: u64,
    pub acknowledged: u64,
    pub facts: u64,
    /// The longest gap between writes, for each fault that hit the leader.
    pub failovers_ms: Vec<u64>,
    /// The violations, or why the run is inconclusive.
    pub problems: Vec<String>,
}

/// The verdict of a run that failed.
pub const FAILED: &str = "FAILED";

impl Summary {
    pub fn of(run: &Evidence, report: &Report) -> Self {
        let violated = report.findings.iter().flat_map(|checked| {
            checked.finding.violations.iter().map(|violation| format!("{}: {violation}", checked.name))
        });
        let problems = violated.chain(report.too_little.iter().cloned()).take(KEPT_MAX).collect();
        let done = |verdicts: BTreeMap<op::Verdict, u64>| verdicts.get(&op::Verdict::Done).copied();
        let failovers = figures::failovers(run);
        Summary {
            seed: run.plan.seed,
            command: run.plan.command(),
            verdict: report.verdict().to_owned(),
            nodes: run.plan.nodes,
            ms: run.busy_until_us / 1_000,
            faults: figures::faults(run),
            operations: run.entries.len() as u64,
            acknowledged: figures::operations(run).into_values().filter_map(done).sum(),
            facts: report.findings.iter().map(|checked| checked.finding.examined).sum(),
            failovers_ms: failovers.iter().map(|failover| failover.gap_us / 1_000).collect(),
            problems,
        }
    }
}

/// The totals of many runs.
#[derive(Clone, Debug, Default)]
pub struct Total {
    /// The number of runs by verdict.
    pub runs: BTreeMap<String, u64>,
    pub ms: u64,
    /// By fault, with the number of runs in which it had an effect.
    pub faults: BTreeMap<String, (u64, FaultStats)>,
    pub operations: u64,
    pub acknowledged: u64,
    pub facts: u64,
    pub failovers_ms: Vec<u64>,
}

impl Total {
    pub fn of(runs: &[Summary]) -> Self {
        let mut total = Total::default();
        for run in runs {
            *total.runs.entry(run.verdict.clone()).or_default() += 1;
            total.ms += run.ms;
            total.operations += run.operations;
            total.acknowledged += run.acknowledged;
            total.facts += run.facts;
            total.failovers_ms.extend(&run.failovers_ms);
            for (fault, of) in &run.faults {
                let (runs, sum) = total.faults.entry(fault.clone()).or_default();
                *runs += u64::from(of.affected > 0);
                sum.planned += of.planned;
                sum.injections += of.injections;
                sum.nodes += of.nodes;
                sum.affected += of.affected;
                sum.ms += of.ms;
            }
        }
        total.failovers_ms.sort_unstable();
        total
    }

    pub fn count(&self, verdict: &str) -> u64 {
        self.runs.get(verdict).copied().unwrap_or(0)
    }

    pub fn all(&self) -> u64 {
        self.runs.values().sum()
    }

    /// A run that failed counts as a violation. Without a run that passed, nothing was shown.
    pub fn verdict(&self) -> Verdict {
        match (self.count("VIOLATED") + self.count(FAILED), self.count("PASSED")) {
            (0, 0) => Verdict::Inconclusive,
            (0, _) => Verdict::Passed,
            _ => Verdict::Violated,
        }
    }

    /// The summary as Markdown tables.
    pub fn text(&self) -> String {
        let mut text = String::new();
        self.write(&mut text).expect("writing to a String cannot fail");
        text
    }

    fn write(&self, to: &mut String) -> std::fmt::Result {
        let median = self.failovers_ms.get(self.failovers_ms.len() / 2).copied().unwrap_or(0);
        let longest = self.failovers_ms.last().copied().unwrap_or(0);
        writeln!(to, "| figure | value |\n|---|---|")?;
        for (name, value) in [
            ("runs", self.all().to_string()),
            ("passed", self.count("PASSED").to_string()),
            ("violated", self.count("VIOLATED").to_string()),
            ("inconclusive", self.count("INCONCLUSIVE").to_string()),
            ("failed", self.count(FAILED).to_string()),
            ("under load and faults", format!("{} h {} min", self.ms / 3_600_000, self.ms / 60_000 % 60)),
            (
                "effects of faults on nodes",
                self.faults.values().map(|(_, of)| of.affected).sum::<u64>().to_string(),
            ),
            ("operations", self.operations.to_string()),
            ("acknowledged", self.acknowledged.to_string()),
            ("facts checked", self.facts.to_string()),
            ("failover of writes", format!("median {median} ms, longest {longest} ms")),
        ] {
            writeln!(to, "| {name} | {value} |")?;
        }
        writeln!(
            to,
            "\n| fault | breaks | runs | injected | nodes targeted | with an effect | node minutes |\n|---|---|---|---|---|---|---|"
        )?;
        for (fault, (runs, of)) in &self.faults {
            let layer =
                figures::layer(fault).map_or_else(String::new, |layer| format!("{layer:?}").to_lowercase());
            let minutes = format!("{}.{}", of.ms / 60_000, of.ms / 6_000 % 10);
            let FaultStats { injections, nodes, affected, .. } = of;
            writeln!(to, "| {fault} | {layer} | {runs} | {injections} | {nodes} | {affected} | {minutes} |")?;
        }
        Ok(())
    }
}

/// The result of one run or of many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Passed,
    Violated,
    Inconclusive,
}

impl Verdict {
    pub fn of(report: &Report) -> Self {
        match (report.passed(), report.violated()) {
            (true, _) => Verdict::Passed,
            (_, true) => Verdict::Violated,
            _ => Verdict::Inconclusive,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::evidence::tests::*;
    use super::*;

    #[test]
    fn many_runs_pass_only_if_one_has_passed() {
        for (verdicts, expected) in [
            (&["PASSED", "INCONCLUSIVE"][..], Verdict::Passed),
            (&[], Verdict::Inconclusive),
            (&["INCONCLUSIVE"], Verdict::Inconclusive),
            (&["PASSED", "VIOLATED"], Verdict::Violated),
            (&["PASSED", FAILED], Verdict::Violated),
        ] {
            let run = |verdict: &&str| Summary { verdict: (*verdict).into(), ..Summary::default() };
            let runs: Vec<Summary> = verdicts.iter().map(run).collect();
            assert_eq!(Total::of(&runs).verdict(), expected, "{verdicts:?}");
        }
    }

    #[test]
    fn runs_add_up() {
        let mut run = evidence();
        run.busy_until_us = 90_000_000;
        run.windows = vec![window(&[1, 2], 0, 60_000)];
        push(&mut run, 0, Some((1, done())), put("f", 1));
        push(&mut run, 0, Some((1, unknown())), put("f", 2));
        let one = Summary::of(&run, &Report::new(&run));
        assert_eq!((one.operations, one.acknowledged, one.ms), (2, 1, 90_000));
        let failed = Summary { verdict: FAILED.into(), ..Summary::default() };
        let total = Total::of(&[one.clone(), one, failed]);
        assert_eq!(
            (total.all(), total.count("VIOLATED"), total.count(FAILED)),
            (3, 2, 1),
            "{:?}",
            total.runs
        );
        assert_eq!(total.faults["kill"].1.affected, 4);
        let text = total.text();
        assert!(text.contains("| kill | process | 2 | 2 | 4 | 4 | 4.0 |"), "{text}");
        assert!(text.contains("| under load and faults | 0 h 3 min |"), "{text}");
    }
}
