//! The verdict and its reasons, as text.

use std::collections::BTreeMap;
use std::fmt::Write;

use serde::Serialize;

use super::collect;
use super::evidence::Evidence;
use super::faults::{self, Layer};
use super::figures::{self, percentile, slices};
use super::history::Entry;
use super::invariants::{self, Finding};
use super::op::Verdict;

/// With fewer acknowledged operations per second, the run is inconclusive.
const DONE_PER_SECOND_MIN: u64 = 5;
/// With a smaller part of the planned faults injected, in percent, the run is inconclusive.
const INJECTED_PERCENT_MIN: usize = 50;

/// The most changes of leadership in the text.
const LEADERS_MAX: usize = 40;
/// The layers, as shown in the report.
const LAYERS: [(Layer, &str); 7] = [
    (Layer::Process, "processes that are killed or paused"),
    (Layer::Network, "networks that partition, lose or delay packets"),
    (Layer::Disk, "disks that are full, slow, failing or lost, and power cuts"),
    (Layer::Clock, "clocks that jump or drift"),
    (Layer::Engine, "failing engines and instances"),
    (Layer::Load, "clients that overload nodes, are slow or disconnect"),
    (Layer::Members, "nodes that join and are removed"),
];

/// The result of a run.
#[derive(Debug, Serialize)]
pub struct Report {
    pub findings: Vec<CheckResult>,
    /// Why the run is inconclusive, if it is.
    pub too_little: Vec<String>,
    pub untested: Vec<String>,
    /// The latency of acknowledged operations: p50 and p99.
    pub took_us: (u64, u64),
}

#[derive(Debug, Serialize)]
pub struct CheckResult {
    pub name: &'static str,
    pub statement: &'static str,
    pub finding: Finding,
}

impl Report {
    pub fn new(run: &Evidence) -> Self {
        let judge = |invariant: Box<dyn invariants::Invariant>| CheckResult {
            name: invariant.name(),
            statement: invariant.statement(),
            finding: invariant.check(run),
        };
        let cut_short = run.final_state.cut_short.as_ref();
        let mut able = invariants::all();
        able.retain(|invariant| cut_short.is_none() || invariant.judges_cut_short());
        let findings: Vec<CheckResult> = able.into_iter().map(judge).collect();
        let mut too_little = too_little(run);
        too_little.extend(cut_short.map(|why| format!("the run was stopped early: {why}")));
        for checked in findings.iter().filter(|checked| !checked.finding.saw_enough()) {
            let name = checked.name;
            let seen = checked.finding.examined;
            let least = checked.finding.least;
            too_little.push(format!("{name} examined {seen} facts, fewer than {least}"));
        }
        let mut untested: Vec<String> =
            findings.iter().flat_map(|checked| checked.finding.untested.iter().cloned()).collect();
        untested.extend(self::untested(run));
        Report { findings, too_little, untested, took_us: took_us(run) }
    }

    pub fn passed(&self) -> bool {
        self.too_little.is_empty() && !self.violated()
    }

    pub fn violated(&self) -> bool {
        self.findings.iter().any(|checked| !checked.finding.holds())
    }

    pub fn verdict(&self) -> &'static str {
        match (!self.violated(), self.too_little.is_empty()) {
            (false, _) => "VIOLATED",
            (true, false) => "INCONCLUSIVE",
            (true, true) => "PASSED",
        }
    }

    /// The CSS class of the verdict on the page.
    pub fn verdict_class(&self) -> &'static str {
        match self.verdict() {
            "PASSED" => "good",
            "VIOLATED" => "bad",
            _ => "doubt",
        }
    }

    pub fn text(&self, run: &Evidence) -> String {
        let mut text = String::new();
        self.write(&mut text, run).expect("writing to a String cannot fail");
        text
    }

    fn write(&self, to: &mut String, run: &Evidence) -> std::fmt::Result {
        let plan = &run.plan;
        writeln!(
            to,
            "{}  seed {}, {} s, {} nodes, muster {}",
            self.verdict(),
            plan.seed,
            plan.seconds,
            plan.nodes,
            run.version
        )?;
        writeln!(to, "repeat: {}", plan.command())?;
        writeln!(to, "bounds: {}\n", collect::describe(&run.bounds))?;
        for checked in &self.findings {
            let finding = &checked.finding;
            let mark = if finding.holds() { "ok  " } else { "FAIL" };
            writeln!(to, "{mark} {}: {} ({} facts)", checked.name, checked.statement, finding.examined)?;
            for violation in &finding.violations {
                writeln!(to, "     ! {violation}")?;
            }
            if finding.more > 0 {
                writeln!(to, "     ! and {} more", finding.more)?;
            }
            for note in &finding.notes {
                writeln!(to, "     - {note}")?;
            }
        }
        section(to, "inconclusive because", &self.too_little)?;
        section(to, "faults", &faults(run))?;
        section(to, "operations", &operations(run))?;
        section(to, "over time", &over_time(run))?;
        section(to, "failover", &failovers(run))?;
        section(to, "leaders", &leaders(run))?;
        section(to, "not tested", &self.untested)
    }
}

fn took_us(run: &Evidence) -> (u64, u64) {
    let done = |entry: &Entry| {
        let (end_us, outcome) = entry.end.as_ref()?;
        (outcome.verdict == Verdict::Done).then_some(end_us - entry.begin_us)
    };
    let mut took: Vec<u64> = run.entries.iter().filter_map(done).collect();
    took.sort_unstable();
    (percentile(&took, 50), percentile(&took, 99))
}

fn section(to: &mut String, title: &str, lines: &[String]) -> std::fmt::Result {
    if lines.is_empty() {
        return Ok(());
    }
    writeln!(to, "\n{title}")?;
    lines.iter().try_for_each(|line| writeln!(to, "  {line}"))
}

fn too_little(run: &Evidence) -> Vec<String> {
    let mut problems = Vec::new();
    for fault in &run.plan.faults {
        let windows = || run.windows.iter().filter(|window| window.fault == *fault);
        if windows().next().is_none() {
            problems.push(format!("the fault {fault} was never injected"));
        }
        for window in windows().filter(|window| window.affected.len() < window.nodes.len()) {
            let at = window.begin_us / 1_000;
            problems.push(format!(
                "{fault} at {at} ms on {:?} only affected {:?}",
                window.nodes, window.affected
            ));
        }
    }
    let planned = run.plan.schedule.len();
    let injected = run.windows.len();
    if injected * 100 < planned * INJECTED_PERCENT_MIN {
        problems.push(format!("only {injected} of {planned} planned faults were injected"));
    }
    let done =
        run.entries.iter().filter(|e| e.outcome().is_some_and(|o| o.verdict == Verdict::Done)).count() as u64;
    if done < DONE_PER_SECOND_MIN * run.plan.seconds {
        problems.push(format!("only {done} operations were acknowledged in {} s", run.plan.seconds));
    }
    problems
}

fn faults(run: &Evidence) -> Vec<String> {
    let line = |(fault, of): (&String, &figures::FaultStats)| {
        format!("{fault}: planned {}, injected on {} nodes, affected {}", of.planned, of.nodes, of.affected)
    };
    let figures = figures::faults(run);
    figures.iter().map(line).chain(run.missed.iter().cloned()).collect()
}

fn operations(run: &Evidence) -> Vec<String> {
    let line = |(kind, verdicts): (&str, BTreeMap<Verdict, u64>)| {
        let each: Vec<String> = verdicts.iter().map(|(v, n)| format!("{v:?} {n}").to_lowercase()).collect();
        format!("{kind:<16}{}", each.join(", "))
    };
    figures::operations(run).into_iter().map(line).collect()
}

fn over_time(run: &Evidence) -> Vec<String> {
    let slice_s = (run.plan.seconds / 12).max(1);
    let line = |s: figures::Slice| {
        format!(
            "from {:>4} s: {:>5} acknowledged, {:>4} not; p50 {:>7.1} ms, p99 {:>7.1} ms",
            s.from_s, s.done, s.other, s.p50_ms, s.p99_ms
        )
    };
    slices(run, slice_s).into_iter().map(line).collect()
}

/// The leaders, as reported by themselves.
fn leaders(run: &Evidence) -> Vec<String> {
    let line = |leadership: &figures::Leadership| {
        format!("{:>8} ms: node {} in term {}", leadership.from_us / 1_000, leadership.node, leadership.term)
    };
    let leaderships = figures::leaderships(run);
    let more = leaderships.len().saturating_sub(LEADERS_MAX);
    let more = (more > 0).then(|| format!("and {more} more"));
    leaderships.iter().take(LEADERS_MAX).map(line).chain(more).collect()
}

/// The longest gaps between writes when a fault hit the leader.
fn failovers(run: &Evidence) -> Vec<String> {
    let mut gaps: Vec<u64> = figures::failovers(run).iter().map(|failover| failover.gap_us).collect();
    gaps.sort_unstable();
    let Some(half) = gaps.get(gaps.len() / 2) else { return Vec::new() };
    let Some(most) = gaps.last() else { return Vec::new() };
    vec![format!(
        "{} faults of a leader: median {} ms without an acknowledged write, longest {} ms",
        gaps.len(),
        half / 1_000,
        most / 1_000
    )]
}

/// What the run did not test, and what no run tests.
fn untested(run: &Evidence) -> Vec<String> {
    let affected =
        |fault: &str| run.windows.iter().any(|window| window.fault == fault && !window.affected.is_empty());
    let mut untested = Vec::new();
    for (layer, what) in LAYERS {
        let of_layer: Vec<&str> =
            faults::all().iter().filter(|f| f.info().layer == layer).map(|fault| fault.info().name).collect();
        let left: Vec<&str> = of_layer.iter().copied().filter(|fault| !affected(fault)).collect();
        if left.len() == of_layer.len() {
            untested.push(format!("{what}: no such fault"));
        } else if !left.is_empty() {
            untested.push(format!("{what}: without {}", left.join(", ")));
        }
    }
    untested.push("upgrades to a new version, and hardware that flips single bits".into());
    untested
}

#[cfg(test)]
mod tests {
    use super::super::evidence::FinalState;
    use super::super::evidence::tests::*;
    use super::*;

    #[test]
    fn a_run_without_operations_is_inconclusive() {
        let run = evidence();
        let report = Report::new(&run);
        assert!(!report.passed());
        assert!(report.text(&run).contains(&run.plan.command()));
    }

    #[test]
    fn after_a_panic_the_missing_final_state_is_not_checked() {
        let mut run = evidence();
        run.liveness.clear();
        run.final_state =
            FinalState { cut_short: Some("node 2 does not run".into()), ..FinalState::default() };
        assert_eq!(Report::new(&run).verdict(), "INCONCLUSIVE");
        run.final_state.panics.push((2, "thread 'main' panicked at src/x.rs".into()));
        let report = Report::new(&run);
        assert_eq!(report.verdict(), "VIOLATED");
        let broken = report.findings.iter().filter(|checked| !checked.finding.holds());
        assert_eq!(broken.map(|checked| checked.name).collect::<Vec<_>>(), ["panics"]);
        assert!(report.text(&run).contains("the run was stopped early: node 2 does not run"));
    }

    #[test]
    fn what_tenants_have_seen_counts_even_if_the_run_was_stopped_early() {
        use super::super::tenants::history::tests::{history, read};
        for (rows, verdict) in [([6, 11], "INCONCLUSIVE"), ([6, 7], "VIOLATED")] {
            let mut run = evidence();
            run.final_state = FinalState {
                tenants: Some(history(vec![read(1, &rows, 10)])),
                cut_short: Some("a step did not end".into()),
                ..FinalState::default()
            };
            assert_eq!(Report::new(&run).verdict(), verdict, "{rows:?}");
        }
    }

    #[test]
    fn a_fault_without_effect_makes_the_run_inconclusive() {
        let mut run = evidence();
        run.plan.faults = vec!["kill".into()];
        run.windows = vec![window(&[1], 0, 10)];
        let complaints = |run: &Evidence| too_little(run).iter().filter(|text| text.contains("kill")).count();
        assert_eq!(complaints(&run), 0);
        run.windows[0].affected.clear();
        assert_eq!(complaints(&run), 1);
        run.windows.clear();
        assert_eq!(complaints(&run), 1);
    }
}
